//! Publishes HTTP-01 challenges to the nodes.

use std::{net::SocketAddr, time::Duration};

use client::{Client, Patch};
use futures_util::future::join_all;
use http::header::HOST;
use ingress_config::acme::{
    CHALLENGE_PATH, CHALLENGE_PORT, CHALLENGES_ANNOTATION, Challenges, ENABLED_ANNOTATION, class_name, token,
};
use k8s_openapi::api::networking::v1::IngressClass;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Config, error::Error, transport::read_body};

/// The order continues after this long, because the CA may reach nodes that the server cannot.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Bounds the connections. The remaining nodes get the same watch event.
const MAX_PROBED_ADDRESSES: usize = 64;

pub struct Solver<'a> {
    pub client: &'a Client,
    pub config: &'a Config,
    pub node_addresses: Vec<String>,
}

impl Solver<'_> {
    /// Waits until the nodes answer, because the CA validates only once. Returns the address of one that does not.
    pub async fn present(&self, challenges: &Challenges) -> Result<Option<String>, Error> {
        let Some((host, key_authorization)) = challenges.first_key_value() else { return Ok(None) };
        annotate(self.client, true, Some(json!(challenges).to_string())).await?;
        let probe = Probe { http: self.config.http_client().no_proxy().build()?, host, key_authorization };
        let mut probes = Vec::new();
        for address in self.node_addresses.iter().take(MAX_PROBED_ADDRESSES) {
            probes.push(timeout(PROPAGATION_TIMEOUT, probe.until_answered(address)));
        }
        let silent = join_all(probes).await.iter().position(Result::is_err);
        Ok(silent.map(|index| self.node_addresses[index].clone()))
    }
}

/// Withdraws all challenges, and records whether the controller runs.
pub async fn reset(client: &Client, is_enabled: bool) -> client::Result<()> {
    match annotate(client, is_enabled, None).await {
        Err(error) if error.is_not_found() && !is_enabled => Ok(()),
        result => result,
    }
}

async fn annotate(client: &Client, is_enabled: bool, challenges: Option<String>) -> client::Result<()> {
    let annotations = json!({ENABLED_ANNOTATION: is_enabled.then_some("true"), CHALLENGES_ANNOTATION: challenges});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    client.patch::<IngressClass>("", &class_name(), &patch).await.map(drop)
}

struct Probe<'a> {
    http: reqwest::Client,
    host: &'a str,
    key_authorization: &'a str,
}

impl Probe<'_> {
    async fn until_answered(&self, address: &str) {
        while self.fetch(address).await.is_none_or(|body| body != self.key_authorization) {
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn fetch(&self, address: &str) -> Option<bytes::Bytes> {
        let node = SocketAddr::new(address.parse().ok()?, CHALLENGE_PORT);
        let url = format!("http://{node}{CHALLENGE_PATH}{}", token(self.key_authorization));
        let response = self.http.get(url).header(HOST, self.host).send().await.ok()?;
        read_body(response.into()).await.ok()
    }
}
