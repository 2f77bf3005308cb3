//! Client-side failover between API servers.
//!
//! Requests go to one server until it is suspected to have failed. Then all servers, including that one, are probed for
//! readiness in parallel, and the first ready one is selected. Requests and watches on the previous server are
//! cancelled, because a paused or partitioned server would hold them forever.
//!
//! Invariant: only one search runs at a time. Requests wait for its result instead of probing on their own.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use http::StatusCode;
use parking_lot::RwLock;
use rustls::CertificateError;
use tokio::{sync::watch, task::JoinSet, time::sleep};
use utils::Backoff;

use crate::transport::BoxError;

/// A live server responds to the readiness probe within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout doubles up to this while no server responds at all. An overloaded server is better than none.
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// How much slower than the fastest server the previous or preferred server may respond and still be selected.
const HEAD_START: Duration = Duration::from_millis(250);
/// Backoff between probe rounds in which no server was ready.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// How long a request waits for a server to be selected. The caller retries.
const SELECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a failed probe's response body is read.
const MAX_PROBE_BODY_BYTES: usize = 4 << 10;
/// Checks only that the store has a leader. A server with a stalled component fails `/readyz` but still serves
/// requests.
const PROBE_PATH: &str = "/readyz/etcd";

pub(crate) type Connections = Arc<RwLock<Pools>>;

/// HTTP clients that use the same client certificate.
pub(crate) struct Pools {
    /// Multiplexes all requests over one connection per server.
    pub shared: reqwest::Client,
    /// Opens a connection per request.
    pub dedicated: reqwest::Client,
}

/// The known API servers and the selected one. Clones share state.
#[derive(Clone)]
pub struct ApiServers(Arc<Inner>);

struct Inner {
    state: watch::Sender<State>,
    connections: Connections,
}

#[derive(Default)]
struct State {
    /// Unique URLs of the form `https://host:port`.
    known: Vec<Arc<str>>,
    /// Addresses that a search probes too, until the list of servers is replaced.
    candidates: Vec<Arc<str>>,
    /// The selected server. During a search, the previous one.
    current: Option<Arc<str>>,
    /// The server to select first, if it is ready.
    preferred: Option<Arc<str>>,
    searching: bool,
    /// The last logged reason why no server is ready. Empty once one is selected.
    last_error: String,
}

/// A server that is suspected to have failed.
struct Suspect {
    server: Arc<str>,
    cause: String,
}

impl ApiServers {
    /// `preferred` is ignored unless it is in `known`.
    pub(crate) fn new(known: &[String], preferred: Option<&str>, connections: Connections) -> ApiServers {
        let known = normalize(known);
        let preferred = preferred.map(trim_url).and_then(|url| known.iter().find(|k| ***k == *url).cloned());
        let state = State { known, preferred, ..State::default() };
        ApiServers(Arc::new(Inner { state: watch::Sender::new(state), connections }))
    }

    /// Replaces the server list. Keeps the selected server if it is still listed.
    pub fn set_servers(&self, servers: &[String]) {
        let known = normalize(servers);
        if known.is_empty() {
            return;
        }
        let mut removed = None;
        self.0.state.send_if_modified(|state| {
            removed = state.current.clone().filter(|current| !known.contains(current));
            let changed = state.known != known;
            state.known = known;
            state.candidates.clear();
            changed
        });
        if let Some(server) = removed {
            self.suspect(&server, "it is no longer a member of the cluster".to_owned());
        }
    }

    /// Replaces the addresses that are probed besides the server list. TLS verifies them like any server.
    pub fn set_candidates(&self, candidates: &[String]) {
        self.0.state.send_modify(|state| state.candidates = normalize(candidates));
    }

    /// Whether a search has found no ready server, and goes on.
    pub fn is_lost(&self) -> bool {
        !self.0.state.borrow().last_error.is_empty()
    }

    pub async fn wait_until_lost(&self) {
        // `self` owns the sender, so the wait cannot fail.
        drop(self.0.state.subscribe().wait_for(|state| !state.last_error.is_empty()).await);
    }

    pub fn known_servers(&self) -> Vec<String> {
        self.0.state.borrow().known.iter().map(|server| server.to_string()).collect()
    }

    /// Waits until the server list differs from `previous`, and returns it.
    pub async fn wait_for_change(&self, previous: &[String]) -> Vec<String> {
        let differs = |state: &State| !state.known.iter().map(|server| &**server).eq(previous);
        // `self` owns the sender, so the wait cannot fail.
        drop(self.0.state.subscribe().wait_for(differs).await);
        self.known_servers()
    }

    /// Returns a client that opens a dedicated connection per request, with the current certificate. Such a connection
    /// can be upgraded and costs nothing while idle.
    pub fn dedicated(&self) -> reqwest::Client {
        self.0.connections.read().dedicated.clone()
    }

    /// Returns the selected server, or `None` before the first selection.
    pub fn current(&self) -> Option<String> {
        self.0.state.borrow().current.as_deref().map(str::to_owned)
    }

    /// Waits until a server is selected, and returns it.
    pub(crate) async fn pick(&self) -> Result<Arc<str>, BoxError> {
        self.search(None);
        let mut state = self.0.state.subscribe();
        let found = tokio::time::timeout(SELECT_TIMEOUT, state.wait_for(|state| !state.searching)).await;
        if let Ok(Ok(state)) = found
            && let Some(server) = &state.current
        {
            return Ok(Arc::clone(server));
        }
        let last_error = self.0.state.borrow().last_error.clone();
        Err(if last_error.is_empty() { "no API server has responded yet".into() } else { last_error.into() })
    }

    /// Starts a search if `server` is the selected server.
    pub(crate) fn suspect(&self, server: &Arc<str>, cause: String) {
        self.search(Some(Suspect { server: Arc::clone(server), cause }));
    }

    /// Resolves when a server other than `server` is selected.
    pub(crate) fn failed_over_from(&self, server: &Arc<str>) -> impl Future<Output = ()> + Send + use<> {
        let (mut state, server) = (self.0.state.subscribe(), Arc::clone(server));
        async move {
            // The client was dropped, so no failover will happen.
            if state.wait_for(|state| state.current.as_ref() != Some(&server)).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Starts a search if one is needed and none is running.
    fn search(&self, suspect: Option<Suspect>) {
        let started = self.0.state.send_if_modified(|state| {
            let needed = match (&suspect, &state.current) {
                (_, None) => true,
                (Some(suspected), Some(current)) => suspected.server == *current,
                (None, Some(_)) => false,
            };
            let start = needed && !state.searching;
            state.searching |= start;
            start
        });
        if started {
            tokio::spawn(search(Arc::downgrade(&self.0), suspect));
        }
    }
}

/// Trims the URLs and removes duplicates.
fn normalize(servers: &[String]) -> Vec<Arc<str>> {
    let mut known: Vec<Arc<str>> = Vec::new();
    for server in servers.iter().map(|server| trim_url(server)).filter(|server| !server.is_empty()) {
        if !known.iter().any(|k| **k == *server) {
            known.push(server.into());
        }
    }
    known
}

fn trim_url(server: &str) -> &str {
    server.trim().trim_end_matches('/')
}

/// Probes until a server is ready or the client is dropped.
async fn search(inner: Weak<Inner>, mut suspect: Option<Suspect>) {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut timeout = PROBE_TIMEOUT;
    loop {
        let Some((known, first_choice, client)) = inner.upgrade().map(|inner| {
            let state = inner.state.borrow();
            let first_choice = state.current.clone().or_else(|| state.preferred.clone());
            let client = inner.connections.read().shared.clone();
            let mut known = state.known.clone();
            known.extend(state.candidates.iter().filter(|url| !state.known.contains(url)).cloned());
            let first_choice = first_choice.filter(|f| known.contains(f));
            (known, first_choice, client)
        }) else {
            return;
        };
        let outcome = probe_all(&client, &known, first_choice, timeout).await;
        let Some(inner) = inner.upgrade() else { return };
        let logged_error = inner.state.borrow().last_error.clone();
        match outcome {
            Ok(server) => {
                let previous = inner.state.borrow().current.clone();
                if let Some(Suspect { server: lost, cause }) =
                    suspect.take().filter(|suspected| suspected.server != server)
                {
                    tracing::warn!("lost connection to API server {lost}: {cause}");
                }
                match previous {
                    Some(previous) if previous != server => tracing::warn!("failed over to API server {server}"),
                    _ if !logged_error.is_empty() => tracing::warn!("connected to API server {server}"),
                    Some(_) | None => {}
                }
                inner.state.send_modify(|state| {
                    state.current = Some(server);
                    state.searching = false;
                    state.last_error.clear();
                });
                return;
            }
            Err(NotReady { reason: last_error, is_timeout }) => {
                timeout = if is_timeout { MAX_PROBE_TIMEOUT.min(2 * timeout) } else { PROBE_TIMEOUT };
                if let Some(Suspect { server: lost, cause }) = suspect.take() {
                    tracing::warn!("lost connection to API server {lost}: {cause}");
                }
                if last_error != logged_error {
                    tracing::warn!("failed to reach any API server; retrying: {last_error}");
                    inner.state.send_modify(|state| state.last_error = last_error);
                }
            }
        }
        drop(inner);
        backoff.sleep().await;
    }
}

/// Why a server is not ready, or why none is.
struct NotReady {
    reason: String,
    /// No response came in time.
    is_timeout: bool,
}

/// Probes all servers in parallel. Selects `first_choice` if it is ready within `HEAD_START` of the fastest server.
/// If none is ready, returns the reason for each.
async fn probe_all(
    client: &reqwest::Client,
    known: &[Arc<str>],
    mut first_choice: Option<Arc<str>>,
    timeout: Duration,
) -> Result<Arc<str>, NotReady> {
    let mut probes = JoinSet::new();
    for server in known {
        let (client, server) = (client.clone(), Arc::clone(server));
        probes.spawn(async move {
            let result = probe(&client, &server, timeout).await;
            (server, result)
        });
    }
    let mut fastest = None;
    let mut reasons: HashMap<Arc<str>, NotReady> = HashMap::new();
    // Not polled until a server is ready, when it is set to `HEAD_START`. The initial duration does not matter.
    let mut head_start = std::pin::pin!(sleep(PROBE_TIMEOUT));
    loop {
        let finished = tokio::select! {
            finished = probes.join_next() => finished,
            () = &mut head_start, if fastest.is_some() => break,
        };
        match finished {
            None => break,
            Some(Ok((server, Ok(())))) if first_choice.as_ref().is_none_or(|f| *f == server) => return Ok(server),
            Some(Ok((server, Ok(())))) if fastest.is_none() => {
                fastest = Some(server);
                head_start.set(sleep(HEAD_START));
            }
            Some(Ok((_, Ok(())))) => {}
            Some(Ok((server, Err(cause)))) => {
                first_choice.take_if(|f| *f == server);
                reasons.insert(server, cause);
                if first_choice.is_none() && fastest.is_some() {
                    break;
                }
            }
            // The probe task failed. Treat it as no response.
            Some(Err(_)) => {}
        }
    }
    fastest.ok_or_else(|| {
        let cause = |server: &Arc<str>| reasons.get(server).map_or("no response", |it| it.reason.as_str());
        let reason = known.iter().map(|server| format!("{server} ({})", cause(server))).collect::<Vec<_>>().join(", ");
        NotReady { reason, is_timeout: reasons.values().all(|it| it.is_timeout) }
    })
}

/// Probes a server's readiness.
async fn probe(client: &reqwest::Client, server: &str, timeout: Duration) -> Result<(), NotReady> {
    let response = client.get(format!("{server}{PROBE_PATH}")).timeout(timeout).send().await.map_err(|error| {
        let mut reason = failure_reason(&error);
        if is_other_cluster(&error) {
            reason += ": check that server's data directory, or join its cluster by restarting with a new --token, \
                       which replaces this node's pods and keeps its volume directories";
        }
        NotReady { reason, is_timeout: error.is_timeout() }
    })?;
    match response.status() {
        status if status.is_server_error() => {
            Err(NotReady { reason: failure_message(response, status).await, is_timeout: false })
        }
        // Any other status counts as ready, even 404: a server of another version may lack this endpoint but still be
        // serving.
        _ => Ok(()),
    }
}

async fn failure_message(mut response: reqwest::Response, status: StatusCode) -> String {
    let mut text = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await
        && text.len() < MAX_PROBE_BODY_BYTES
    {
        text.extend_from_slice(&chunk);
    }
    let message: Option<serde_json::Value> = serde_json::from_slice(&text).ok();
    let message = message.as_ref().and_then(|status| status["message"].as_str());
    message.map_or_else(|| status.to_string(), str::to_owned)
}

/// Describes the root cause of a request error.
pub fn failure_reason(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "no response".to_owned();
    }
    if let Some(cause) = certificate_error(error).and_then(certificate_hint) {
        return cause.to_owned();
    }
    let text = root_cause(error).to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// Whether the server's certificate was signed by another cluster's CA.
fn is_other_cluster(error: &reqwest::Error) -> bool {
    certificate_error(error).is_some_and(is_from_other_ca)
}

fn is_from_other_ca(error: &CertificateError) -> bool {
    matches!(error, CertificateError::BadSignature | CertificateError::UnknownIssuer)
}

/// Explains the certificate errors that an operator can fix.
fn certificate_hint(error: &CertificateError) -> Option<&'static str> {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet, NotValidYetContext,
    };
    match error {
        NotValidForName | NotValidForNameContext { .. } => {
            Some("its certificate is not valid for this name or address: add it with --tls-san on that server")
        }
        _ if is_from_other_ca(error) => Some("another cluster is at this address now"),
        Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
            Some("its certificate is not valid now: it has expired, or one of the two machines' clocks is wrong")
        }
        _ => None,
    }
}

fn certificate_error(error: &reqwest::Error) -> Option<&CertificateError> {
    let mut cause = root_cause(error);
    // A TLS error is wrapped in one or two I/O errors, which do not expose it as their `source`.
    while let Some(wrapped) = cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        cause = wrapped;
    }
    match cause.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(error)) => Some(error),
        _ => None,
    }
}

fn root_cause(error: &reqwest::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &(dyn std::error::Error + 'static) = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn probes_time_out_only_if_no_server_responds() {
        utils::tls::install_provider();
        let client = http_client::builder().no_proxy().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let silent: Arc<str> = format!("http://{}", listener.local_addr().unwrap()).into();
        for (known, is_timeout) in [(vec![silent.clone()], true), (vec![silent, "no URL".into()], false)] {
            let outcome = probe_all(&client, &known, None, Duration::from_millis(20)).await;
            assert_eq!(outcome.err().map(|not_ready| not_ready.is_timeout), Some(is_timeout), "{known:?}");
        }
    }

    #[test]
    fn fixable_certificate_errors_have_hints() {
        for (error, fragment) in [
            (CertificateError::UnknownIssuer, Some("another cluster")),
            (CertificateError::NotValidYet, Some("clocks")),
            (CertificateError::Expired, Some("has expired")),
            (CertificateError::NotValidForName, Some("--tls-san")),
            (CertificateError::Revoked, None),
        ] {
            let cause = certificate_hint(&error);
            assert_eq!(cause.is_some(), fragment.is_some(), "{error:?}");
            assert!(
                fragment.is_none_or(|fragment| cause.is_some_and(|cause| cause.contains(fragment))),
                "{error:?}: {cause:?}"
            );
        }
    }
}
