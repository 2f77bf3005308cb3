//! What a rotation of all credentials leaves to the user.

use std::collections::BTreeMap;

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::{
    cluster_api::{
        ClusterStatus, CredentialStatus,
        cluster_settings::{SettingsStatus, ShownValue},
    },
    json::items,
    meta,
    well_known::LEGACY_TOKEN_TYPE,
};
use apiserver::SnapshotKeys;
use cluster_settings::table::{BACKUP_PASSPHRASE, SNAPSHOT_PASSPHRASE};
use reporting::{Reporter, Result};
use reqwest::{Method, header::ACCEPT};
use serde_json::Value;
use utils::text::escape;

use crate::{
    kubeconfig::{self, State},
    settings,
    snapshot::{KEEP_NEW_TOKEN, keep_token_notice},
    status::fetch_status,
};

const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const TLS_TYPE: &str = "kubernetes.io/tls";
const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
const ACME_ACCOUNT_PREFIX: &str = "minik8s-acme-";
/// Keeps a line readable in a large cluster.
const MAX_NAMES: usize = 20;

/// Objects by namespace and name.
type Names = Vec<(String, String)>;

#[derive(Default)]
struct Facts {
    keep_token: String,
    application_secrets: Names,
    tls_secrets: Names,
    token_secrets: Names,
    settings: SettingsStatus,
    has_external_etcd: bool,
    /// The commands that issue the users' kubeconfigs again.
    kubeconfig_commands: Vec<String>,
    /// The users who got their certificates in another way.
    other_users: Vec<String>,
    token_flags: Vec<String>,
    skipped_nodes: Vec<String>,
}

/// Returns one sentence for each thing to do.
pub async fn list(
    admin: &AdminClient,
    status: &CredentialStatus,
    skip_nodes: &[String],
    reporter: &Reporter,
) -> Result<Vec<String>> {
    let facts = retry(RETRY_PERIOD, reporter, || collect(admin, status, skip_nodes)).await?;
    Ok(describe(&facts))
}

/// Warns of the passphrases that the user should change before a rotation.
pub async fn warn_of_passphrases(admin: &AdminClient, reporter: &Reporter) -> Result<()> {
    let settings = settings::fetch_if_readable(admin).await?.unwrap_or_default();
    for step in passphrase_steps(&settings) {
        reporter
            .warning(format!("do this first if the passphrase has leaked, since it will open the new keys: {step}"));
    }
    Ok(())
}

async fn collect(admin: &AdminClient, status: &CredentialStatus, skip_nodes: &[String]) -> Result<Facts> {
    let cluster: ClusterStatus = fetch_status(admin).await?;
    let mut issued = kubeconfig::list(admin).await?;
    issued.retain(|it| it.state != State::Expired && status.users.contains(&it.user));
    let mut kubeconfig_commands: Vec<String> = issued.iter().map(|it| it.command()).collect();
    kubeconfig_commands.sort();
    kubeconfig_commands.dedup();
    let other_users = status
        .users
        .iter()
        .filter(|user| user.as_str() != SnapshotKeys::RESTORE_USER && issued.iter().all(|it| it.user != **user));
    let other_types = [TLS_TYPE, LEGACY_TOKEN_TYPE, BOOTSTRAP_TOKEN_TYPE].map(|it| format!("type!={it}")).join(",");
    Ok(Facts {
        keep_token: admin
            .kube_context()
            .data_dir
            .as_deref()
            .map_or_else(|| KEEP_NEW_TOKEN.to_owned(), keep_token_notice),
        other_users: other_users.cloned().collect(),
        application_secrets: secrets(admin, &other_types).await?,
        tls_secrets: secrets(admin, &format!("type={TLS_TYPE}")).await?,
        token_secrets: secrets(admin, &format!("type={LEGACY_TOKEN_TYPE}")).await?,
        settings: settings::fetch_if_readable(admin).await?.unwrap_or_default(),
        has_external_etcd: cluster.datastore.is_some(),
        kubeconfig_commands,
        token_flags: status.token_flags.clone(),
        skipped_nodes: skip_nodes.to_vec(),
    })
}

async fn secrets(admin: &AdminClient, field_selector: &str) -> Result<Names> {
    let query = form_urlencoded::Serializer::new(String::new()).append_pair("fieldSelector", field_selector).finish();
    let request = admin.request(Method::GET, &format!("/api/v1/secrets?{query}")).header(ACCEPT, METADATA_LIST);
    let list: Value = request.fetch_json("list the Secrets").await?;
    Ok(items(&list, "items").iter().map(|it| (meta::namespace(it).to_owned(), meta::name(it).to_owned())).collect())
}

/// Pure.
fn describe(facts: &Facts) -> Vec<String> {
    let is_account =
        |(namespace, name): &(String, String)| namespace == "kube-system" && name.starts_with(ACME_ACCOUNT_PREFIX);
    let (accounts, others): (Names, Names) = facts.application_secrets.iter().cloned().partition(is_account);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (namespace, _) in &others {
        *counts.entry(namespace.as_str()).or_default() += 1;
    }
    let qualified = |(namespace, name): &(String, String)| format!("{namespace}/{name}");
    let credentials = facts.settings.settings.iter().filter(|(name, value)| {
        **value == ShownValue::Credential && ![BACKUP_PASSPHRASE, SNAPSHOT_PASSPHRASE].contains(&name.as_str())
    });
    let lists: [(&str, Vec<String>); 9] = [
        (
            "change the passwords and keys in your Secrets",
            counts.iter().map(|(namespace, count)| format!("{count} in {namespace}")).collect(),
        ),
        (
            "replace these TLS keys, and revoke their certificates; the cluster orders a new ACME certificate once its \
             Secret is deleted",
            facts.tls_secrets.iter().map(qualified).collect(),
        ),
        ("delete these Secrets to register new ACME accounts", accounts.iter().map(qualified).collect()),
        (
            "give the new tokens in these Secrets to the clients that have a copy",
            facts.token_secrets.iter().map(qualified).collect(),
        ),
        (
            "replace the credentials in these settings at their issuers, then run `minik8s settings set NAME=VALUE`",
            credentials.map(|(name, _)| name.clone()).collect(),
        ),
        ("issue these kubeconfigs again", facts.kubeconfig_commands.clone()),
        ("issue new certificates to these users", facts.other_users.clone()),
        (
            "set new secrets if machines are to join with these flags' secrets, which are refused now",
            facts.token_flags.clone(),
        ),
        ("start the agents of these skipped nodes with a new `minik8s token`", facts.skipped_nodes.clone()),
    ];
    let mut steps = vec![facts.keep_token.clone()];
    for (action, names) in lists.iter().filter(|(_, names)| !names.is_empty()) {
        steps.push(format!("{action}: {}", join(names)));
    }
    steps.extend(passphrase_steps(&facts.settings));
    if ["oidc-issuer-url", "authentication-config"].iter().any(|name| facts.settings.settings.contains_key(*name)) {
        steps.push("end leaked OIDC logins at their issuer".to_owned());
    }
    if facts.has_external_etcd {
        steps.push("replace the external etcd's certificates, and those in --datastore-certfile".to_owned());
    }
    let always = [
        "run `sudo minik8s kubeconfig --merge` on the other servers, and replace all other copies of admin kubeconfigs, \
         join tokens and tokens from `kubectl create token`",
        "replace the registry credentials and S3 keys in the machines' own files",
        "make a new backup, then delete the earlier snapshots and backups: the leaked keys still open the Secrets in them",
        "if the leaked credential was used, review the RBAC bindings, webhooks, Nodes and workloads: `minik8s history` \
         shows who changed them",
    ];
    steps.extend(always.map(str::to_owned));
    steps
}

fn passphrase_steps(settings: &SettingsStatus) -> Vec<String> {
    let steps = [
        (
            BACKUP_PASSPHRASE,
            "run `minik8s backup change-passphrase --new-passphrase-file FILE`, and if the repository was readable too, \
             `minik8s settings set backup-repository=NEW`",
        ),
        (SNAPSHOT_PASSPHRASE, "run `minik8s settings set snapshot-passphrase-file=FILE` with a new passphrase"),
    ];
    steps
        .into_iter()
        .filter(|(name, _)| settings.settings.contains_key(*name))
        .map(|(_, step)| step.to_owned())
        .collect()
}

fn join(names: &[String]) -> String {
    let shown = escape(&names[..names.len().min(MAX_NAMES)].join(", "));
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_name_what_the_cluster_has() {
        let names = |names: &[(&str, &str)]| -> Names {
            names.iter().map(|(namespace, name)| ((*namespace).to_owned(), (*name).to_owned())).collect()
        };
        let settings = [BACKUP_PASSPHRASE, "registries"].map(|name| (name.to_owned(), ShownValue::Credential));
        let facts = Facts {
            application_secrets: names(&[("shop", "a"), ("shop", "b"), ("kube-system", "minik8s-acme-1")]),
            settings: SettingsStatus { settings: settings.into(), ..SettingsStatus::default() },
            skipped_nodes: vec!["off".to_owned()],
            ..Facts::default()
        };
        let text = describe(&facts).join("\n");
        for expected in [
            "Secrets: 2 in shop\n",
            "accounts: kube-system/minik8s-acme-1\n",
            "NAME=VALUE`: registries\n",
            "token`: off\n",
            "change-passphrase",
        ] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        assert!(!text.contains("TLS") && !text.contains("etcd") && !text.contains("snapshot-passphrase"), "{text}");
    }
}
