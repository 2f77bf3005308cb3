//! The requests to the trash of the servers and of the nodes.

use std::{collections::BTreeMap, time::Duration};

use admin_client::{RETRY_PERIOD, Transport, retry};
use api::{
    cluster_api::{
        paths,
        trash::{DeletedObject, Selection, Trash},
    },
    conditions, meta,
    util::hollow::HOLLOW_AGENT_LABEL,
};
use futures_util::{StreamExt, stream};
use node::volumes::trash::protocol::{self, Entry, Request, Response};
use reporting::{Cause, Context, Error, Reporter, Result, bail, ensure, one_line};
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::{
    contents::{Contents, TrashedVolume},
    helm, reports,
    target::{id_of, is_kind},
};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    cluster::{Cluster, reference},
};

/// An object can have 1.5 MiB, and a server buffers its response. Each read scans the server's log.
const OBJECTS_PER_READ: usize = 64;
const UIDS_PER_PURGE: usize = 1000;
const CONCURRENT_NODES: usize = 16;
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// Removing a volume can take long, and a node that hangs must not hold the command forever.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// For a node that is Ready, and may be restarting.
const NODE_RETRY_PERIOD: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
pub struct TrashClient<'a> {
    pub cluster: &'a Cluster,
    pub reporter: &'a Reporter,
}

impl TrashClient<'_> {
    /// A node that fails is only recorded as unreached.
    pub async fn contents(&self) -> Result<Contents> {
        self.contents_at(paths::TRASH).await
    }

    /// Like [`Self::contents`], with the expired objects that the servers have not removed yet.
    pub async fn contents_with_expired(&self) -> Result<Contents> {
        self.contents_at(&format!("{}?includeExpired=true", paths::TRASH)).await
    }

    async fn contents_at(&self, path: &str) -> Result<Contents> {
        let list = || self.cluster.admin.request_json::<Trash>(Method::GET, path, "list the deleted objects");
        let trash = retry(RETRY_PERIOD, self.reporter, list).await.map_err(explain_old_server)?;
        let Trash { objects, disabled, warnings } = trash;
        let mut contents = Contents { objects, is_disabled: disabled, warnings, ..Contents::default() };
        self.add_uninstalls(&mut contents).await?;
        self.add_release_namespaces(&mut contents).await?;
        self.add_volumes(&mut contents).await?;
        contents.add_missing_claims();
        Ok(contents)
    }

    /// Returns the objects as they were before their deletion, in the same order.
    pub async fn read(&self, objects: &[&DeletedObject]) -> Result<Vec<Value>> {
        let mut read = Vec::new();
        for batch in objects.chunks(OBJECTS_PER_READ) {
            let mut found = self.read_batch(batch).await?;
            for object in batch {
                // A claim that only a node knows has its content already.
                let known = object.object.clone().filter(|_| object.kind == CLAIM);
                let gone = || format!("{} has left the trash meanwhile: run this again", id_of(object));
                read.push(found.remove(&object.uid).or(known).with_context(gone)?);
            }
        }
        Ok(read)
    }

    /// Fails unless every server has removed them.
    pub async fn purge_objects(&self, uids: &[String]) -> Result<()> {
        for batch in uids.chunks(UIDS_PER_PURGE) {
            let body = serde_json::to_value(Selection { uids: batch.to_vec() })?;
            let request = self.cluster.admin.request(Method::POST, paths::TRASH_PURGE).json(&body);
            let response = request.fetch("purge the deleted objects").await?;
            let warnings = serde_json::from_slice::<Trash>(&response).unwrap_or_default().warnings;
            ensure!(warnings.is_empty(), "{}", warnings.join("; "));
        }
        Ok(())
    }

    /// Returns the entries in the node's response.
    pub async fn call(&self, node: &str, request: &Request) -> Result<Vec<Entry>> {
        let path = format!("/api/v1/nodes/{node}/proxy{}", protocol::PATH);
        let timeout = if *request == Request::List { LIST_TIMEOUT } else { CHANGE_TIMEOUT };
        let admin = self.cluster.admin.with_transport(Transport::Streams);
        let request = admin.request(Method::POST, &path).json(&serde_json::to_value(request)?).timeout(timeout);
        let action = format!("reach node {node}");
        match request.fetch_json(&action).await.map_err(|error| explain_old_node(error, node))? {
            Response::Entries(entries) => Ok(entries),
            Response::Restored => Ok(Vec::new()),
            Response::Error(message) => bail!("node {node}: {message}"),
        }
    }

    async fn read_batch(&self, objects: &[&DeletedObject]) -> Result<BTreeMap<String, Value>> {
        let body = serde_json::to_value(Selection { uids: objects.iter().map(|it| it.uid.clone()).collect() })?;
        let read = || self.cluster.admin.post::<Trash>(paths::TRASH_READ, body.clone(), "read the deleted objects");
        let mut found = BTreeMap::new();
        for DeletedObject { uid, object, .. } in retry(RETRY_PERIOD, self.reporter, read).await?.objects {
            if let Some(mut object) = object {
                meta::unset(&mut object, "deletionTimestamp");
                found.insert(uid, object);
            }
        }
        Ok(found)
    }

    async fn add_uninstalls(&self, contents: &mut Contents) -> Result<()> {
        let is_record =
            |it: &&DeletedObject| it.deleted_with.is_empty() && helm::parse_name(&it.kind, &it.name).is_some();
        for batch in Vec::from_iter(contents.objects.iter().filter(is_record)).chunks(OBJECTS_PER_READ) {
            for (uid, record) in self.read_batch(batch).await?.into_iter().filter(|(_, it)| helm::is_uninstalled(it)) {
                match helm::parts(&record) {
                    Ok(parts) => drop(contents.uninstalls.insert(uid, parts)),
                    Err(error) => contents.unreadable_releases.push(format!(
                        "the objects of a release in the namespace {} are listed one by one: {}",
                        meta::namespace(&record),
                        one_line(&error)
                    )),
                }
            }
        }
        Ok(())
    }

    async fn add_release_namespaces(&self, contents: &mut Contents) -> Result<()> {
        let is_part = |it: &&DeletedObject| {
            it.deleted_with.is_empty() && !it.helm_release.is_empty() && helm::parse_name(&it.kind, &it.name).is_none()
        };
        for batch in Vec::from_iter(contents.objects.iter().filter(is_part)).chunks(OBJECTS_PER_READ) {
            for (uid, object) in self.read_batch(batch).await? {
                if let Some(namespace) = meta::annotation(&object, helm::RELEASE_NAMESPACE_ANNOTATION) {
                    contents.release_namespaces.insert(uid, namespace.to_owned());
                }
            }
        }
        Ok(())
    }

    /// Returns the deleted PersistentVolumes in their order, then the existing ones.
    async fn volume_records(&self, objects: &[DeletedObject]) -> Result<Vec<Value>> {
        let mut records = Vec::new();
        for batch in Vec::from_iter(objects.iter().filter(|it| is_kind(it, VOLUME))).chunks(OBJECTS_PER_READ) {
            let mut found = self.read_batch(batch).await?;
            records.extend(batch.iter().filter_map(|object| found.remove(&object.uid)));
        }
        let resource = self.cluster.resource(&reference(VOLUME, "", ""))?;
        records.extend(retry(RETRY_PERIOD, self.reporter, || self.cluster.list(resource, "")).await?);
        Ok(records)
    }

    async fn add_volumes(&self, contents: &mut Contents) -> Result<()> {
        let resource = self.cluster.resource(&reference("Node", "", ""))?;
        let nodes = retry(RETRY_PERIOD, self.reporter, || self.cluster.list(resource, "")).await?;
        let real = nodes.iter().filter(|node| meta::label(node, HOLLOW_AGENT_LABEL).is_none());
        let lists = stream::iter(real).map(|node| async move {
            let period = if conditions::is_ready(node) { NODE_RETRY_PERIOD } else { Duration::ZERO };
            let name = meta::name(node);
            (name, retry(period, self.reporter, || self.call(name, &Request::List)).await)
        });
        let mut reported = Vec::new();
        for (node, result) in lists.buffered(CONCURRENT_NODES).collect::<Vec<_>>().await {
            match result {
                Ok(entries) => {
                    let volumes = entries.into_iter().map(|entry| TrashedVolume { node: node.to_owned(), entry });
                    reported.extend(volumes);
                }
                Err(error) => drop(contents.unreached.insert(node.to_owned(), one_line(&error))),
            }
        }
        if !reported.is_empty() {
            let records = self.volume_records(&contents.objects).await?;
            reports::accept(contents, reported, &records);
        }
        Ok(())
    }
}

fn explain_old_server(error: Error) -> Error {
    if error.status() != Some(StatusCode::NOT_FOUND) {
        return error;
    }
    let message = "this server runs 0.3.0 or earlier, which keeps no deleted objects: restore them with `minik8s \
                   backup restore`, and upgrade the cluster";
    Cause::Refused(message.to_owned()).into()
}

fn explain_old_node(error: Error, node: &str) -> Error {
    let Cause::Status { code, message, .. } = error.kind() else { return error };
    // The proxy of 0.3.0 passes on the node's status only in its message.
    let is_unknown = |status: &StatusCode| code == status || message.ends_with(&status.to_string());
    if ![StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].iter().any(is_unknown) {
        return error;
    }
    Cause::Refused(format!("node {node} runs 0.3.0 or earlier, which keeps no deleted volumes: upgrade it")).into()
}
