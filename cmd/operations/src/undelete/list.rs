//! Lists what can be restored.

use std::collections::{BTreeMap, BTreeSet};

use admin_client::AdminClient;
use api::{
    cluster_api::trash::{MAX_AGE_ANNOTATION, max_age},
    json::items,
    meta,
};
use client::{ApiReader, dynamic::resource_path};
use reporting::{Reporter, Result};
use serde::Serialize;
use serde_json::json;

use super::{
    client::TrashClient,
    contents::{Contents, Deletion},
    target::is_kind,
};
use crate::{
    backup::manifest::CLAIM,
    cluster::{Cluster, reference},
};

const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    /// Oldest first.
    pub deletions: Vec<Listed>,
    pub disabled: bool,
    /// Why something may be missing.
    pub warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    pub id: String,
    /// That of an object, or `release`.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// Empty if it is unknown.
    pub deleted_by: String,
    pub deleted_at: String,
    pub expires_at: String,
    pub objects: usize,
    pub claims: usize,
    /// The claims whose data is in the trash.
    pub volumes: usize,
    /// The disk usage of those; none until their nodes have measured it.
    pub bytes: Option<u64>,
    /// Why volumes among those cannot be restored.
    pub unavailable: Vec<String>,
    /// Whether the name is in use again, as after a restore.
    pub exists: bool,
}

/// Lists the deletions in one namespace and of it, or all.
pub async fn list(admin: AdminClient, namespace: Option<&str>, reporter: &Reporter) -> Result<Listing> {
    let cluster = &Cluster::connect(admin).await?;
    let contents = TrashClient { cluster, reporter }.contents().await?;
    let settings = cluster.get(&reference("Namespace", "", "kube-system")).await?.unwrap_or_default();
    let max_age = i64::try_from(max_age(meta::annotation(&settings, MAX_AGE_ANNOTATION)).as_secs())?;
    let mut names_by_kind = BTreeMap::new();
    let mut deletions = Vec::new();
    for deletion in contents.deletions() {
        let root = deletion.root;
        let own_namespace = if is_kind(root, "Namespace") { &root.name } else { &root.namespace };
        if namespace.is_some_and(|namespace| namespace != own_namespace) {
            continue;
        }
        let kind = (&root.api_version, &root.kind);
        let names = match names_by_kind.remove(&kind) {
            Some(names) => names,
            None => existing_names(cluster, &root.api_version, &root.kind).await,
        };
        let exists = names.contains(&(root.namespace.clone(), root.name.clone()));
        names_by_kind.insert(kind, names);
        deletions.push(describe(&contents, &deletion, max_age, exists));
    }
    let unreached = contents.unreached.values().map(|reason| format!("volumes may be missing: {reason}"));
    let warnings = contents.warnings.iter().chain(&contents.unreadable_releases).cloned().chain(unreached).collect();
    Ok(Listing { deletions, disabled: contents.is_disabled, warnings })
}

fn describe(contents: &Contents, deletion: &Deletion<'_>, max_age: i64, exists: bool) -> Listed {
    let Deletion { root, members, .. } = deletion;
    let volumes = Vec::from_iter(members.iter().filter_map(|member| contents.volume_of(&member.uid)));
    let first_time = members.iter().map(|member| member.time).min().unwrap_or(root.time);
    Listed {
        id: deletion.id().to_owned(),
        kind: deletion.kind().to_owned(),
        namespace: root.namespace.clone(),
        name: deletion.name().to_owned(),
        deleted_by: root.user.clone(),
        deleted_at: meta::time::rfc3339(root.time),
        expires_at: meta::time::rfc3339(first_time.saturating_add(max_age)),
        objects: members.len(),
        claims: members.iter().filter(|member| is_kind(member, CLAIM)).count(),
        volumes: volumes.len(),
        bytes: volumes.iter().map(|volume| volume.entry.bytes).sum(),
        unavailable: volumes.iter().filter_map(|volume| volume.obstacle()).collect(),
        exists,
    }
}

/// A kind that cannot be listed, such as that of a deleted CRD, has no objects.
async fn existing_names(cluster: &Cluster, api_version: &str, kind: &str) -> BTreeSet<(String, String)> {
    let Ok(resource) = cluster.resource(&json!({"apiVersion": api_version, "kind": kind})) else {
        return BTreeSet::new();
    };
    let path = resource_path(resource, "", "").to_string();
    let list = cluster.get_json(&path, METADATA_LIST, &format!("list {kind}")).await.unwrap_or_default();
    let existing = items(&list, "items").iter().filter(|object| meta::deletion_timestamp(object).is_none());
    existing.map(|object| (meta::namespace(object).to_owned(), meta::name(object).to_owned())).collect()
}
