//! Issues a kubeconfig through the CertificateSigningRequest API.
//!
//! Invariant: the key exists only in this process until the last step, so whatever ends an earlier one leaves nothing
//! that can be used.

use std::collections::HashSet;

use admin_client::AdminClient;
use api::{
    cluster_api::{CaStatus, Certificate, ClusterStatus, RevokeRequest, paths},
    json::{items, str_field},
    meta,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use reporting::{Context, Error, Reporter, Result, bail, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    Grant, Issued, clean_up,
    file::{self, Credentials},
    if_found,
    record::{RBAC_PATH, Record},
};
use crate::status::fetch_status;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

pub struct File {
    pub issued: Issued,
    /// The kubeconfig, with its key.
    pub yaml: String,
    pub server: String,
    record: Record,
    serial: String,
}

/// Checks everything before the first change. `server` overrides the URL in the file.
pub async fn issue(admin: &AdminClient, mut grant: Grant, server: Option<String>, reporter: &Reporter) -> Result<File> {
    let mut seen = HashSet::new();
    grant.namespaces.retain(|namespace| seen.insert(namespace.clone()));
    grant.check()?;
    let status: ClusterStatus = fetch_status(admin).await?;
    let now = status.time.unwrap_or_else(|| Timestamp::now().as_second());
    let ca: CaStatus = admin.request_json(Method::GET, paths::CA, "read the certificate status").await?;
    grant.check_ca(&ca, now)?;
    check_namespaces(admin, &grant).await?;
    let role_kind = role_kind(admin, &grant).await?;
    let server = server.unwrap_or_else(|| default_server(admin, &status, reporter));

    clean_up(admin, reporter).await;
    let record = Record::new(format!("{:012x}", fastrand::u64(..1 << 48)), &grant, now);
    let created = create(admin, record.clone(), &grant, role_kind, server).await;
    if created.is_err()
        && let Err(error) = record.delete(admin).await
    {
        reporter.warning(format!("the next kubeconfig command deletes what this one has left: {error:#}"));
    }
    created
}

impl File {
    /// Ends a file that could not be handed over. Other files of its user stay.
    pub async fn withdraw(self, admin: &AdminClient) -> Result<()> {
        let request = serde_json::to_value(RevokeRequest { ids: vec![self.serial], ..RevokeRequest::default() })?;
        admin.post::<Value>(paths::CERTIFICATES, request, "revoke the certificate").await?;
        self.record.delete(admin).await
    }
}

async fn create(
    admin: &AdminClient,
    mut record: Record,
    grant: &Grant,
    role_kind: &str,
    server: String,
) -> Result<File> {
    let (key, request) = new_key(&record).map_err(Error::library).context("cannot generate a key")?;
    record.create(admin, role_kind).await?;
    let name = format!("minik8s-kubeconfig-{}", record.id);
    let signed = sign(admin, &name, &request, grant).await;
    let deleted = admin.fetch(Method::DELETE, &format!("{REQUESTS}/{name}"), "delete the signing request").await;
    let certificate = signed?;
    if_found(deleted)?;

    let ca = admin.fetch(Method::GET, "/cacerts", "read the cluster's CA").await?;
    let known: Vec<Certificate> = admin.request_json(Method::GET, paths::CERTIFICATES, "list the certificates").await?;
    let Certificate { serial, expires, .. } =
        record.certificate(&known).context("the cluster has not recorded the certificate")?.clone();
    record.expires = Some(expires);
    let issued = record.describe(&known, record.created).context("the certificate has no expiry")?;
    let credentials = Credentials { ca: &ca, certificate: &certificate, key: key.as_bytes() };
    let yaml = machine::kubeconfig::yaml(&file::content(&issued, &server, &credentials))?;
    record.save(admin).await?;
    Ok(File { issued, yaml, server, record, serial })
}

/// Returns a key and its certificate signing request, as PEM.
fn new_key(record: &Record) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, record.group());
    params.distinguished_name.push(DnType::CommonName, record.user.as_str());
    Ok((key.serialize_pem(), params.serialize_request(&key)?.pem()?))
}

/// Returns the certificate as PEM. The server signs a request as it is approved.
async fn sign(admin: &AdminClient, name: &str, request: &str, grant: &Grant) -> Result<Vec<u8>> {
    let spec = json!({
        "request": BASE64_STANDARD.encode(request),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth", "digital signature"],
        "expirationSeconds": grant.ttl.as_secs(),
    });
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": name},
        "spec": spec,
    });
    let mut object: Value = admin.post(REQUESTS, object, "request the certificate").await?;
    object["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "Minik8sKubeconfig"}]});
    let approval = admin.request(Method::PUT, &format!("{REQUESTS}/{name}/approval")).json(&object);
    let approved: Value = approval.fetch_json("approve the certificate").await?;
    let certificate = BASE64_STANDARD.decode(str_field(&approved["status"], "certificate")).unwrap_or_default();
    if certificate.is_empty() {
        let failure = items(&approved["status"], "conditions").iter().find(|it| it["type"] == "Failed");
        let reason = failure.map_or("it has no signer", |it| str_field(it, "message"));
        bail!("the server has not signed the certificate: {reason}");
    }
    Ok(certificate)
}

async fn check_namespaces(admin: &AdminClient, grant: &Grant) -> Result<()> {
    for name in &grant.namespaces {
        let namespace = get(admin, &format!("/api/v1/namespaces/{name}"), "read the namespace").await?;
        let namespace = namespace.with_context(|| format!("there is no namespace {name}"))?;
        ensure!(meta::deletion_timestamp(&namespace).is_none(), "namespace {name} is being deleted");
    }
    Ok(())
}

/// A ClusterRole comes first, so that no tenant can put a Role in the place of `view`.
async fn role_kind(admin: &AdminClient, grant: &Grant) -> Result<&'static str> {
    let role = &grant.role;
    if get(admin, &format!("{RBAC_PATH}/clusterroles/{role}"), "read the role").await?.is_some() {
        return Ok("ClusterRole");
    }
    ensure!(!grant.namespaces.is_empty(), "there is no ClusterRole {role:?}: see `kubectl get clusterroles`");
    for namespace in &grant.namespaces {
        let found = get(admin, &format!("{RBAC_PATH}/namespaces/{namespace}/roles/{role}"), "read the role").await?;
        ensure!(found.is_some(), "there is no ClusterRole {role:?}, and no such Role in namespace {namespace}");
    }
    Ok("Role")
}

async fn get(admin: &AdminClient, path: &str, action: &str) -> Result<Option<Value>> {
    if_found(admin.request_json(Method::GET, path, action).await)
}

fn default_server(admin: &AdminClient, status: &ClusterStatus, reporter: &Reporter) -> String {
    let context = admin.kube_context();
    let is_plain = context.tls_server_name.is_none() && context.proxy_url.is_none();
    file::server_url(is_plain.then(|| admin.server()), status).unwrap_or_else(|| {
        reporter.warning(format!("the cluster has no address for other machines, so the file has {}", admin.server()));
        admin.server().to_owned()
    })
}
