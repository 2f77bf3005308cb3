//! What the cluster keeps about a kubeconfig: a ClusterRole without rules, which no tenant can write, and the bindings
//! of the file's group. All have the name of that group.

use admin_client::AdminClient;
use api::{
    cluster_api::Certificate,
    json::items,
    meta::{self, time},
};
use reporting::Result;
use reqwest::{Method, header::CONTENT_TYPE};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Grant, Issued, State, if_found};

pub const RBAC_PATH: &str = "/apis/rbac.authorization.k8s.io/v1";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const RBAC_VERSION: &str = "rbac.authorization.k8s.io/v1";
/// The label with the file's ID, and the annotation with its record.
const KEY: &str = "minik8s.io/kubeconfig";
/// A record that is still incomplete after this long is that of a command which was killed.
const ISSUE_SECONDS: i64 = 3600;
/// How long a file stays listed after its expiry.
const RETENTION_SECONDS: i64 = 30 * 24 * 3600;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub id: String,
    pub user: String,
    role: String,
    namespaces: Vec<String>,
    /// Unix seconds.
    pub created: i64,
    /// `None` until the certificate is signed.
    pub expires: Option<String>,
    /// Whether it was revoked by name. The servers forget that with the certificate.
    pub revoked: bool,
    /// Whether its bindings are deleted.
    unbound: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Cleanup {
    Unbind,
    Delete,
}

pub async fn list(admin: &AdminClient) -> Result<Vec<Record>> {
    let path = format!("{RBAC_PATH}/clusterroles?labelSelector={KEY}");
    let roles: Value = admin.request_json(Method::GET, &path, "list the kubeconfigs").await?;
    let parse = |role: &Value| {
        let record: Record = serde_json::from_str(meta::annotation(role, KEY)?).ok()?;
        (record.group() == meta::name(role)).then_some(record)
    };
    Ok(items(&roles, "items").iter().filter_map(parse).collect())
}

impl Record {
    pub fn new(id: String, grant: &Grant, now: i64) -> Record {
        let Grant { user, role, namespaces, .. } = grant.clone();
        Record { id, user, role, namespaces, created: now, ..Record::default() }
    }

    pub fn group(&self) -> String {
        format!("minik8s:kubeconfig:{}", self.id)
    }

    pub fn certificate<'a>(&self, known: &'a [Certificate]) -> Option<&'a Certificate> {
        known.iter().find(|it| it.user == self.user && it.groups.contains(&self.group()))
    }

    /// `known` are the unexpired certificates of the trusted CAs. Returns `None` if no file was handed out.
    pub fn describe(&self, known: &[Certificate], now: i64) -> Option<Issued> {
        let Record { id, user, role, namespaces, expires, .. } = self.clone();
        let expires = expires?;
        let state = match self.certificate(known) {
            Some(certificate) if certificate.revoked => State::Revoked,
            Some(_) => State::Valid,
            None if self.revoked => State::Revoked,
            None if expires <= time::rfc3339(now) => State::Expired,
            None => State::Ended,
        };
        Some(Issued { id, user, role, namespaces, expires, state })
    }

    /// Whatever `now` is, a file that works needs none.
    pub fn cleanup(&self, known: &[Certificate], now: i64) -> Option<Cleanup> {
        match self.describe(known, now) {
            None => (now - self.created > ISSUE_SECONDS).then_some(Cleanup::Delete),
            Some(file) if file.state == State::Valid => None,
            Some(file) if file.expires < time::rfc3339(now - RETENTION_SECONDS) => Some(Cleanup::Delete),
            Some(_) => (!self.unbound).then_some(Cleanup::Unbind),
        }
    }

    /// Creates the record, and then the bindings to the role of this kind.
    pub async fn create(&self, admin: &AdminClient, role_kind: &str) -> Result<()> {
        let labels = json!({KEY: self.id});
        let metadata = json!({"name": self.group(), "labels": labels, "annotations": self.annotations()?});
        let role = json!({"apiVersion": RBAC_VERSION, "kind": "ClusterRole", "metadata": metadata});
        admin.post::<Value>(&format!("{RBAC_PATH}/clusterroles"), role, "record the kubeconfig").await?;
        for collection in self.binding_collections() {
            let kind = if self.namespaces.is_empty() { "ClusterRoleBinding" } else { "RoleBinding" };
            let binding = json!({
                "apiVersion": RBAC_VERSION,
                "kind": kind,
                "metadata": {"name": self.group(), "labels": labels},
                "roleRef": {"apiGroup": RBAC_GROUP, "kind": role_kind, "name": self.role},
                "subjects": [{"apiGroup": RBAC_GROUP, "kind": "Group", "name": self.group()}],
            });
            admin.post::<Value>(&collection, binding, "bind the role").await?;
        }
        Ok(())
    }

    pub async fn save(&self, admin: &AdminClient) -> Result<()> {
        let patch = json!({"metadata": {"annotations": self.annotations()?}});
        let request = admin.request(Method::PATCH, &self.path()).header(CONTENT_TYPE, "application/merge-patch+json");
        request.body(patch.to_string()).fetch("record the kubeconfig").await.map(drop)
    }

    pub async fn unbind(&mut self, admin: &AdminClient) -> Result<()> {
        self.delete_bindings(admin).await?;
        self.unbound = true;
        self.save(admin).await
    }

    /// The record goes last, so that a later command finds what is left.
    pub async fn delete(&self, admin: &AdminClient) -> Result<()> {
        self.delete_bindings(admin).await?;
        if_found(admin.fetch(Method::DELETE, &self.path(), "delete the kubeconfig's record").await).map(drop)
    }

    async fn delete_bindings(&self, admin: &AdminClient) -> Result<()> {
        for collection in self.binding_collections() {
            let path = format!("{collection}/{}", self.group());
            if_found(admin.fetch(Method::DELETE, &path, "delete the kubeconfig's binding").await)?;
        }
        Ok(())
    }

    fn binding_collections(&self) -> Vec<String> {
        if self.namespaces.is_empty() {
            return vec![format!("{RBAC_PATH}/clusterrolebindings")];
        }
        self.namespaces.iter().map(|namespace| format!("{RBAC_PATH}/namespaces/{namespace}/rolebindings")).collect()
    }

    fn path(&self) -> String {
        format!("{RBAC_PATH}/clusterroles/{}", self.group())
    }

    fn annotations(&self) -> Result<Value> {
        let record = serde_json::to_string(self)?;
        Ok(json!({KEY: record}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_and_cleanup_follow_the_certificate() {
        const EXPIRY: i64 = 100_000;
        const LATE: i64 = EXPIRY + RETENTION_SECONDS + 1;
        let pending = Record { id: "1".into(), user: "ann".into(), ..Record::default() };
        let issued = Record { expires: Some(time::rfc3339(EXPIRY)), ..pending.clone() };
        let revoked = Record { revoked: true, unbound: true, ..issued.clone() };
        let known = |id: &str, revoked: bool| {
            let groups = vec![format!("minik8s:kubeconfig:{id}")];
            [Certificate { user: "ann".into(), groups, revoked, ..Certificate::default() }]
        };
        for (case, record, certificates, now, state, cleanup) in [
            ("in use", &issued, known("1", false), 0, Some(State::Valid), None),
            ("a wrong clock", &issued, known("1", false), LATE, Some(State::Valid), None),
            ("revoked by serial", &issued, known("1", true), 0, Some(State::Revoked), Some(Cleanup::Unbind)),
            ("an interrupted revocation", &revoked, known("1", false), 0, Some(State::Valid), None),
            ("revoked, and a new CA", &revoked, known("2", false), 0, Some(State::Revoked), None),
            ("a new CA", &issued, known("2", false), 0, Some(State::Ended), Some(Cleanup::Unbind)),
            ("expired", &issued, known("2", false), EXPIRY, Some(State::Expired), Some(Cleanup::Unbind)),
            ("long expired", &issued, known("2", false), LATE, Some(State::Expired), Some(Cleanup::Delete)),
            ("being issued", &pending, known("1", false), 0, None, None),
            ("never handed out", &pending, known("1", false), EXPIRY, None, Some(Cleanup::Delete)),
        ] {
            assert_eq!(record.describe(&certificates, now).map(|file| file.state), state, "{case}");
            assert_eq!(record.cleanup(&certificates, now), cleanup, "{case}");
        }
    }
}
