//! Settings that restrict a cluster, and requests that show whether one server enforces them.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    api::NAMESPACE,
    control_plane::{CLOSED_PORT_URL, DEADLINE, Server},
    wait::wait,
};

/// The ServiceAccount in `default` to which [`Restriction::Authorization`] denies everything.
pub const DENIED_ACCOUNT: &str = "deployer";

const ADMISSION: &str = "apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: baseline}
";
const AUDIT_POLICY: &str = "apiVersion: audit.k8s.io/v1
kind: Policy
rules: [{level: Metadata, verbs: [create], resources: [{group: '', resources: [configmaps]}]}]
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Privileged pods are refused.
    Admission,
    /// Anonymous requests are refused.
    Authentication,
    /// A webhook that is down decides on [`DENIED_ACCOUNT`]. The setting's file names another file.
    Authorization,
    /// The creation of ConfigMaps is logged.
    Audit,
    /// ConfigMaps are encrypted at rest.
    Encryption,
}

impl Restriction {
    pub const ALL: [Restriction; 5] =
        [Self::Admission, Self::Authentication, Self::Authorization, Self::Audit, Self::Encryption];

    pub fn setting(self) -> &'static str {
        match self {
            Self::Admission => "admission-control-config-file",
            Self::Authentication => "anonymous-auth",
            Self::Authorization => "authorization-config",
            Self::Audit => "audit-policy-file",
            Self::Encryption => "encrypt",
        }
    }

    /// `dir` is where [`write_files`] has written.
    pub fn value(self, dir: &Path) -> String {
        match self {
            Self::Authentication => "false".to_owned(),
            Self::Encryption => "configmaps,secrets".to_owned(),
            Self::Admission | Self::Authorization | Self::Audit => self.file(dir).display().to_string(),
        }
    }

    fn file(self, dir: &Path) -> PathBuf {
        dir.join(self.setting())
    }

    /// An error means that the server gave no clear answer. For auditing, no record is no answer: the log is queued.
    fn probe(self, server: &Server) -> Result<bool> {
        match self {
            Self::Admission => refuses_privileged_pod(server),
            Self::Authentication => refuses_anonymous_request(server),
            Self::Authorization => denies_account(server),
            Self::Audit => logs_request(server),
            Self::Encryption => encrypts_config_map(server),
        }
    }
}

pub fn write_files(dir: &Path) -> Result<()> {
    let webhook_file = dir.join("authorization-webhook");
    let webhook = json!({
        "timeout": "1s", "failurePolicy": "Deny",
        "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": webhook_file},
        "matchConditions": [{"expression": format!("request.user == '{}'", denied_user())}],
    });
    let authorization = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [
            {"type": "Webhook", "name": "outside", "webhook": webhook},
            {"type": "Node", "name": "node"},
            {"type": "RBAC", "name": "rbac"},
        ],
    });
    fs::write(&webhook_file, webhook_kubeconfig())?;
    fs::write(Restriction::Authorization.file(dir), authorization.to_string())?;
    fs::write(Restriction::Admission.file(dir), ADMISSION)?;
    Ok(fs::write(Restriction::Audit.file(dir), AUDIT_POLICY)?)
}

/// The kubeconfig of a webhook that is down.
pub fn webhook_kubeconfig() -> String {
    let config = json!({
        "current-context": "webhook",
        "contexts": [{"name": "webhook", "context": {"cluster": "webhook", "user": "server"}}],
        "clusters": [{"name": "webhook", "cluster": {"server": CLOSED_PORT_URL, "insecure-skip-tls-verify": true}}],
        "users": [{"name": "server", "user": {"token": "webhook-token"}}],
    });
    config.to_string()
}

/// Formats the lines of a config file.
pub fn config(restrictions: &[Restriction], dir: &Path) -> String {
    String::from_iter(restrictions.iter().map(|it| format!("{}: {}\n", it.setting(), it.value(dir))))
}

/// Formats the command that gives the restrictions to a cluster.
pub fn set_command(restrictions: &[Restriction], dir: &Path) -> String {
    let pairs = Vec::from_iter(restrictions.iter().map(|it| format!("{}={}", it.setting(), it.value(dir))));
    format!("settings set {}", pairs.join(" "))
}

/// Waits only until the server gives a clear answer, and fails if that first one shows a restriction to be missing.
pub fn check_enforced(server: &Server, restrictions: &[Restriction]) -> Result<()> {
    check(server, restrictions, true)
}

/// The opposite of [`check_enforced`], for any restriction but [`Restriction::Audit`].
pub fn check_not_enforced(server: &Server, restrictions: &[Restriction]) -> Result<()> {
    check(server, restrictions, false)
}

fn check(server: &Server, restrictions: &[Restriction], expected: bool) -> Result<()> {
    for restriction in restrictions {
        let description = format!("answer of {} about {restriction:?}", server.name);
        let is_enforced = wait(&description, DEADLINE, || restriction.probe(server).map(Some))?;
        let verb = if is_enforced { "enforces" } else { "does not enforce" };
        ensure!(is_enforced == expected, "{} {verb} {}", server.name, restriction.setting());
    }
    Ok(())
}

fn refuses_privileged_pod(server: &Server) -> Result<bool> {
    let container = json!({"name": "main", "image": "busybox", "securityContext": {"privileged": true}});
    let pod = json!({"metadata": {"name": "privileged"}, "spec": {"containers": [container]}});
    match create(server, &format!("{NAMESPACE}/pods?dryRun=All"), &pod) {
        Ok(_) => Ok(false),
        Err(error) if error.to_string().contains("violates PodSecurity") => Ok(true),
        Err(error) => Err(error),
    }
}

/// Asks for what RBAC allows anonymous clients, because a denied request gets 401 too. A health check would not do: a
/// starting server responds to it before it has the cluster's settings.
fn refuses_anonymous_request(server: &Server) -> Result<bool> {
    let curl = format!("curl -sSk -m 10 --noproxy '*' -o /dev/null -w '%{{http_code}}' {}/version", server.url());
    match server.host.sh(&curl)?.as_str() {
        "401" => Ok(true),
        "200" => Ok(false),
        code => bail!("an anonymous request gets {code}"),
    }
}

/// Asks about something that RBAC allows every user.
fn denies_account(server: &Server) -> Result<bool> {
    let attributes = json!({"verb": "create", "group": "authorization.k8s.io", "resource": "selfsubjectaccessreviews"});
    let spec = json!({"user": denied_user(), "groups": ["system:authenticated"], "resourceAttributes": attributes});
    let review = create(server, "/apis/authorization.k8s.io/v1/subjectaccessreviews", &json!({"spec": spec}))?;
    let is_allowed = review["status"]["allowed"].as_bool().with_context(|| format!("no decision in {review}"))?;
    Ok(!is_allowed)
}

fn logs_request(server: &Server) -> Result<bool> {
    let name = unique_marker();
    create(server, &format!("{NAMESPACE}/configmaps"), &json!({"metadata": {"name": name}}))?;
    wait("audit record", DEADLINE, || Ok(contains(server, "audit.log", &name)?.then_some(true)))
}

fn encrypts_config_map(server: &Server) -> Result<bool> {
    let content = unique_marker();
    let config_map = json!({"metadata": {"name": unique_marker()}, "data": {"key": content}});
    create(server, &format!("{NAMESPACE}/configmaps"), &config_map)?;
    // A later value in clear shows that the ConfigMap is on disk, and that the search would find it.
    let control = unique_marker();
    let account = json!({"metadata": {"name": unique_marker(), "annotations": {"key": control}}});
    create(server, &format!("{NAMESPACE}/serviceaccounts"), &account)?;
    wait("unencrypted value on disk", DEADLINE, || Ok(contains(server, "store", &control)?.then_some(())))?;
    Ok(!contains(server, "store", &content)?)
}

fn create(server: &Server, path: &str, object: &Value) -> Result<Value> {
    server.api()?.write(Method::POST, &server.url(), path, object)
}

/// Searches a file or a folder of the server's data directory.
fn contains(server: &Server, path: &str, marker: &str) -> Result<bool> {
    let grep = format!("grep -rlaF {marker} {} || test $? = 1", server.data_dir.join(path).display());
    Ok(!server.host.sh(&grep)?.is_empty())
}

fn denied_user() -> String {
    format!("system:serviceaccount:default:{DENIED_ACCOUNT}")
}

/// No marker is a prefix of another.
fn unique_marker() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("marker-{:06}", NEXT.fetch_add(1, Ordering::Relaxed))
}
