//! Sets up the second namespace, and names what is requested from it.

use anyhow::Result;
use e2e::{Cluster, cluster::condition, wait::seconds};
use reqwest::Method;
use serde_json::{Value, json};

use crate::api::{Api, items};

pub const NAMESPACE: &str = "shop";
/// The value of `--ingress-default-certificate`.
pub const DEFAULT_CERTIFICATE: &str = "kube-system/wildcard";
pub const DEFAULT_CERTIFICATE_HOST: &str = "*.apps.test";

// These are in `neighbor.yaml`.
pub const IMAGE: &str = "thecraftman/docker-demo";
/// What the image serves.
pub const PAGE: &str = "hello from the demo";
pub const CLAIM: &str = "data";
pub const NODE_PORT: u16 = 30080;
pub const LOAD_BALANCER_PORT: u16 = 8080;
/// Those of its Gateway.
pub const LISTENER_PORTS: [u16; 2] = [2200, 32400];
/// That of the pod on the first node.
pub const HOST_PORT: u16 = 8090;
/// The Ingress routes that serve the page.
pub const PAGE_URLS: [&str; 8] = [
    "http://shop.apps.test/",
    "https://shop.apps.test/",
    "http://blog.apps.test/",
    "https://blog.apps.test/",
    "https://news.apps.test/",
    "http://api.apps.test/",
    "https://api.apps.test/",
    "http://db.apps.test/",
];
/// The routes that redirect or refuse a client without credentials.
pub const OTHER_URLS: [&str; 6] = [
    "http://shop.apps.test/legacy",
    "http://www.blog.apps.test/",
    "http://admin.apps.test/",
    "https://admin.apps.test/",
    "http://partner.apps.test/",
    "https://partner.apps.test/",
];

/// The pods that a NetworkPolicy isolates, and what leads to them.
pub mod isolated {
    /// One for each node.
    pub const PODS: [&str; 2] = ["ledger-a", "ledger-b"];
    /// What their files `/0` to `/99` contain.
    pub const CONTENT: &str = "balances";
    pub const HOST_PORT: u16 = 8071;
    /// A LoadBalancer Service, and the pods' label `app`.
    pub const SERVICE: &str = "ledger";
    pub const SERVICE_PORT: u16 = 8070;
    pub const NODE_PORT: u16 = 30070;
    pub const HEADLESS_SERVICE: &str = "ledgers";
    pub const INGRESS_HOST: &str = "ledger.apps.test";
}

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tenant/neighbor.yaml");

/// Creates the namespace's objects, and waits until they have their status.
pub fn set_up(cluster: &Cluster, admin: &Api) -> Result<()> {
    admin.call(Method::POST, "/api/v1/namespaces", &json!({"metadata": {"name": NAMESPACE}}))?;
    create_tls_secret(admin, "shop/shop", "shop.apps.test")?;
    cluster.kubectl(&["create", "-n", NAMESPACE, "-f", MANIFEST])?;
    let has_addresses = |it: &Value| items(&it["status"]["loadBalancer"]["ingress"]).len() == cluster.workers.len();
    cluster.wait("the neighbor's pods and addresses", seconds(180), || {
        let pods = admin.get(&format!("/api/v1/namespaces/{NAMESPACE}/pods"))?;
        let service = admin.get(&format!("/api/v1/namespaces/{NAMESPACE}/services/web"))?;
        let ingresses = admin.get(&format!("/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/ingresses"))?;
        let is_ready = items(&pods["items"]).iter().all(|pod| condition(pod, "Ready") == "True");
        Ok((is_ready && has_addresses(&service) && items(&ingresses["items"]).iter().all(has_addresses)).then_some(()))
    })?;
    cluster.kubectl(&["exec", "-n", NAMESPACE, "web-a", "--", "sh", "-c", "echo orders >/data/file"]).map(drop)
}

/// Creates the Secret `NAMESPACE/NAME`.
pub fn create_tls_secret(admin: &Api, key: &str, host: &str) -> Result<()> {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    let mut secret = json!({"metadata": {"name": name}, "type": "kubernetes.io/tls"});
    add_certificate(&mut secret, host)?;
    admin.call(Method::POST, &format!("/api/v1/namespaces/{namespace}/secrets"), &secret).map(drop)
}

/// Gives a Secret a self-signed certificate for DNS names that are separated by commas. It is also its own CA.
pub fn add_certificate(secret: &mut Value, names: &str) -> Result<()> {
    let signed = rcgen::generate_simple_self_signed(names.split(',').map(str::to_owned).collect::<Vec<_>>())?;
    let data = &mut secret["stringData"];
    data["tls.crt"] = signed.cert.pem().into();
    data["ca.crt"] = signed.cert.pem().into();
    data["tls.key"] = signed.signing_key.serialize_pem().into();
    Ok(())
}
