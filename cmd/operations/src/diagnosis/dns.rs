//! Parses the ConfigMap `coredns-custom` as the nodes do.

use api::well_known::CUSTOM_DNS;
use doctor::{Cluster, Skipped};
use k8s_openapi::api::core::v1::ConfigMap;
use reporting::Result;

use super::reader::{JSON, Reader, reason};

pub async fn collect(reader: &Reader, cluster: &mut Cluster) -> Option<Skipped> {
    if !cluster.has_custom_dns() {
        return None;
    }
    match read(reader).await {
        Ok(map) => {
            let files = map.data.unwrap_or_default();
            cluster.ignored_dns_directives = netdata::dns::ignored_directives(&files);
            cluster.closed_dns_zones = netdata::dns::closed_zones(&files);
            None
        }
        Err(error) => Some(Skipped { check: "custom DNS configuration".to_owned(), reason: reason(&error) }),
    }
}

async fn read(reader: &Reader) -> Result<ConfigMap> {
    let (namespace, name) = CUSTOM_DNS;
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
    Ok(serde_json::from_slice(&reader.get(&path, JSON, "read the DNS configuration").await?)?)
}
