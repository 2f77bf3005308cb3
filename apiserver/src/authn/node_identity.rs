//! Binds a node name to one machine. The first machine to join under a name registers the digest of its node secret.
//! After that the join token alone cannot obtain a certificate for the name until the Node is deleted. Pure.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Agents generate 64 characters; a much shorter secret could be guessed from its digest.
const MIN_SECRET_LEN: usize = 32;
const MAX_SECRET_LEN: usize = 256;

/// How long a name stays reserved for a joined machine to create its Node.
const RESERVATION_SECONDS: i64 = 300;
/// A `since` value that frees the name as soon as its Node is gone.
pub const NOT_RESERVED: i64 = 0;

/// The stored owner of a node name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The digest of the node secret, in hexadecimal.
    pub secret: String,
    /// The kubelet address in its certificate.
    pub address: IpAddr,
    /// When the name's reservation began, in Unix seconds. The machine then has [`RESERVATION_SECONDS`] to create its
    /// Node.
    pub since: i64,
}

/// The credentials that a requester presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A join token.
    Token,
    /// A certificate for the requested name.
    Certificate,
    /// A join token and a certificate for the requested name.
    Both,
    /// The private token with which a server's embedded node joins. It is not the token with which servers join.
    Server,
}

/// Node liveness, as observed from its Lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Liveness {
    /// Not observed for long enough.
    #[default]
    Unknown,
    Alive,
    Gone,
}

/// The current state of a node name.
#[derive(Debug, Default)]
pub struct NameState {
    pub record: Option<Record>,
    pub node: Option<Value>,
    /// The node does not respond at its address, although it may be Ready until its Lease expires.
    pub unreachable: bool,
    /// Whether the name's current owner still renews its Lease. Consulted only for [`Credentials::Server`].
    pub liveness: Liveness,
}

/// A request for a node certificate.
#[derive(Debug)]
pub struct NameRequest<'a> {
    pub credentials: Credentials,
    pub secret: &'a str,
    pub address: IpAddr,
    /// The source address, if it came over the network.
    pub source_address: Option<IpAddr>,
    /// Seconds since the epoch.
    pub now: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum NameRejection {
    /// The secret is missing or has an invalid length.
    NoSecret,
    /// The name belongs to another machine.
    Taken,
    /// The previous owner may be gone; its Lease is still being observed.
    Observing,
    /// Another machine has joined under the name and may be about to create its Node.
    Reserved { seconds: i64 },
    /// A machine with the same credentials is alive at another address.
    Alive { address: IpAddr },
    /// A node may only move to the request's source address.
    AddressMismatch,
}

/// Decides a request. Returns the record to store, or `None` to keep the current one.
pub fn decide(state: &NameState, request: &NameRequest<'_>) -> Result<Option<Record>, NameRejection> {
    if !(MIN_SECRET_LEN..=MAX_SECRET_LEN).contains(&request.secret.len()) {
        return Err(NameRejection::NoSecret);
    }
    let requested = Record { secret: digest(request.secret), address: request.address, since: request.now };
    match request.credentials {
        Credentials::Token | Credentials::Both | Credentials::Server => by_token(state, request, requested),
        Credentials::Certificate => by_certificate(state, request, requested),
    }
}

fn by_token(state: &NameState, request: &NameRequest<'_>, requested: Record) -> Result<Option<Record>, NameRejection> {
    match (&state.record, &state.node) {
        (Some(record), _) if record.secret == requested.secret => {}
        // A stored Node may lack a record. Its certificate then identifies it.
        (None, Some(_)) if request.credentials == Credentials::Both => {}
        (_, Some(_)) if request.credentials == Credentials::Server => match state.liveness {
            Liveness::Gone => {}
            Liveness::Unknown => return Err(NameRejection::Observing),
            Liveness::Alive => return Err(NameRejection::Taken),
        },
        (_, Some(_)) => return Err(NameRejection::Taken),
        (Some(record), None) if (0..RESERVATION_SECONDS).contains(&(request.now - record.since)) => {
            return Err(NameRejection::Reserved { seconds: RESERVATION_SECONDS - (request.now - record.since) });
        }
        (_, None) => {}
    }
    check_not_alive_elsewhere(state, request)?;
    Ok(Some(requested))
}

fn by_certificate(
    state: &NameState,
    request: &NameRequest<'_>,
    requested: Record,
) -> Result<Option<Record>, NameRejection> {
    let Some(record) = &state.record else {
        // No record yet: create one only if the Node exists, so that a certificate alone cannot reserve a name.
        return Ok(state.node.is_some().then_some(requested));
    };
    if record.address == request.address {
        return Ok(None);
    }
    if request.source_address.is_some_and(|from| from.to_canonical() != request.address) {
        return Err(NameRejection::AddressMismatch);
    }
    check_not_alive_elsewhere(state, request)?;
    // Change only the address. A certificate can outlive its machine, so it is not enough to replace the secret.
    Ok(Some(Record { address: request.address, ..record.clone() }))
}

pub fn digest(secret: &str) -> String {
    hex::encode(Sha256::digest(secret.as_bytes()))
}

/// The error message for a name that is taken.
pub fn name_taken_message(name: &str) -> String {
    format!(
        "node {name:?} already exists, and this machine's node secret does not match it: if this is another \
         machine, choose another name with --node-name; if it was reinstalled or has lost agent/secret, first run \
         `kubectl delete node {name}`, which keeps the node's volumes"
    )
}

/// Rejects a clone: of two machines with the same credentials, only one can be the node.
fn check_not_alive_elsewhere(state: &NameState, request: &NameRequest<'_>) -> Result<(), NameRejection> {
    let Some(node) = state.node.as_ref().filter(|_| !state.unreachable) else { return Ok(()) };
    let terminating = api::meta::deletion_timestamp(node).is_some();
    match address(node) {
        Some(node_address) if is_ready(node) && !terminating && node_address != request.address => {
            Err(NameRejection::Alive { address: node_address })
        }
        _ => Ok(()),
    }
}

pub fn is_ready(node: &Value) -> bool {
    api::conditions::is_ready(node)
}

/// Returns the Node's InternalIP.
pub fn address(node: &Value) -> Option<IpAddr> {
    let mut addresses = node["status"]["addresses"].as_array()?.iter();
    addresses.find(|a| a["type"] == "InternalIP")?["address"].as_str()?.parse().ok()
}

/// Names that clients use for the API server or localhost.
const RESERVED_NAMES: &[&str] = &["kubernetes", "localhost"];
const RESERVED_SUFFIXES: &[&str] = &[".localhost", ".svc", ".cluster.local"];

/// Whether a node certificate for this name could impersonate another host.
pub fn is_reserved(name: &str, cluster_domain: &str) -> bool {
    RESERVED_NAMES.contains(&name)
        || name.starts_with("kubernetes.default")
        || RESERVED_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || name.ends_with(&format!(".svc.{cluster_domain}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const OWNER_SECRET: &str = "0123456789abcdef0123456789abcdef";
    const OTHER_SECRET: &str = "f123456789abcdef0123456789abcdef";

    fn node(ready: &str) -> Value {
        json!({"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": ready}],
            "addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}})
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn name_belongs_to_one_machine() {
        use Credentials::{Both, Certificate, Token};
        use NameRejection::{AddressMismatch, Alive, NoSecret, Reserved, Taken};
        const NOW: i64 = 1000;
        let new_record =
            |secret: &str, address: &str, since| Record { secret: digest(secret), address: ip(address), since };
        let record = || Some(new_record(OWNER_SECRET, "10.0.0.2", NOW - 10));
        let released = || Some(new_record(OWNER_SECRET, "10.0.0.2", NOT_RESERVED));
        let expired = || Some(new_record(OWNER_SECRET, "10.0.0.2", NOW - RESERVATION_SECONDS));
        let (ready, lost) = (|| Some(node("True")), || Some(node("Unknown")));
        let registered_at = |address: &str| Ok(Some(new_record(OWNER_SECRET, address, NOW)));
        // Columns: stored record, Node, credentials, secret, requested address, source address, decision.
        let table = [
            // A new name, and one whose Node has been deleted.
            (None, None, Token, OWNER_SECRET, "10.0.0.2", "10.0.0.2", registered_at("10.0.0.2")),
            (
                released(),
                None,
                Token,
                OTHER_SECRET,
                "10.0.0.9",
                "10.0.0.9",
                Ok(Some(new_record(OTHER_SECRET, "10.0.0.9", NOW))),
            ),
            // The machine has already re-created its Node.
            (released(), ready(), Token, OTHER_SECRET, "10.0.0.9", "10.0.0.9", Err(Taken)),
            (released(), ready(), Token, OWNER_SECRET, "10.0.0.2", "10.0.0.2", registered_at("10.0.0.2")),
            // The owner rejoins: at its address, at another, and before its Node exists.
            (record(), ready(), Token, OWNER_SECRET, "10.0.0.2", "10.0.0.2", registered_at("10.0.0.2")),
            (record(), lost(), Token, OWNER_SECRET, "10.0.0.3", "10.0.0.3", registered_at("10.0.0.3")),
            (record(), None, Token, OWNER_SECRET, "10.0.0.2", "10.0.0.2", registered_at("10.0.0.2")),
            // A clone of the owner.
            (record(), ready(), Token, OWNER_SECRET, "10.0.0.3", "10.0.0.3", Err(Alive { address: ip("10.0.0.2") })),
            // Another machine with the token, at its own address or the owner's.
            (record(), ready(), Token, OTHER_SECRET, "10.0.0.9", "10.0.0.9", Err(Taken)),
            (record(), ready(), Token, OTHER_SECRET, "10.0.0.2", "10.0.0.9", Err(Taken)),
            (record(), lost(), Token, OTHER_SECRET, "10.0.0.2", "10.0.0.9", Err(Taken)),
            (
                record(),
                None,
                Token,
                OTHER_SECRET,
                "10.0.0.9",
                "10.0.0.9",
                Err(Reserved { seconds: RESERVATION_SECONDS - 10 }),
            ),
            (
                expired(),
                None,
                Token,
                OTHER_SECRET,
                "10.0.0.9",
                "10.0.0.9",
                Ok(Some(new_record(OTHER_SECRET, "10.0.0.9", NOW))),
            ),
            // A Node without a record.
            (None, ready(), Token, OTHER_SECRET, "10.0.0.2", "10.0.0.9", Err(Taken)),
            (None, lost(), Token, OTHER_SECRET, "10.0.0.9", "10.0.0.9", Err(Taken)),
            (None, lost(), Both, OWNER_SECRET, "10.0.0.3", "10.0.0.3", registered_at("10.0.0.3")),
            (None, ready(), Both, OWNER_SECRET, "10.0.0.3", "10.0.0.3", Err(Alive { address: ip("10.0.0.2") })),
            (record(), lost(), Both, OTHER_SECRET, "10.0.0.3", "10.0.0.3", Err(Taken)),
            (None, ready(), Certificate, OWNER_SECRET, "10.0.0.2", "10.0.0.2", registered_at("10.0.0.2")),
            (None, None, Certificate, OWNER_SECRET, "10.0.0.2", "10.0.0.2", Ok(None)),
            // With a certificate, a node keeps its address or moves to the source address.
            (record(), ready(), Certificate, OWNER_SECRET, "10.0.0.2", "10.0.0.2", Ok(None)),
            (
                record(),
                lost(),
                Certificate,
                OTHER_SECRET,
                "10.0.0.3",
                "10.0.0.3",
                Ok(Some(new_record(OWNER_SECRET, "10.0.0.3", NOW - 10))),
            ),
            (
                record(),
                ready(),
                Certificate,
                OWNER_SECRET,
                "10.0.0.3",
                "10.0.0.3",
                Err(Alive { address: ip("10.0.0.2") }),
            ),
            (record(), ready(), Certificate, OWNER_SECRET, "10.0.0.1", "10.0.0.2", Err(AddressMismatch)),
            // No usable secret.
            (None, None, Token, "", "10.0.0.2", "10.0.0.2", Err(NoSecret)),
            (record(), ready(), Certificate, "short", "10.0.0.2", "10.0.0.2", Err(NoSecret)),
        ];
        for (record, node, credentials, secret, address, from, want) in table {
            let state = NameState { record, node, ..NameState::default() };
            let request =
                NameRequest { credentials, secret, address: ip(address), source_address: Some(ip(from)), now: NOW };
            let decided = decide(&state, &request);
            assert_eq!(decided, want, "{state:?} {request:?}");
            // If the old address is unreachable, the owner may move; other machines are still rejected.
            let if_unreachable = decide(&NameState { unreachable: true, ..state }, &request);
            assert_eq!(if_unreachable.is_ok(), matches!(decided, Ok(_) | Err(Alive { .. })), "{request:?}");
        }
    }

    #[test]
    fn embedded_node_takes_over_dead_node_name() {
        let record = |secret| Some(Record { secret: digest(secret), address: ip("10.0.0.2"), since: NOT_RESERVED });
        let request = |credentials, address| NameRequest {
            credentials,
            secret: OWNER_SECRET,
            address: ip(address),
            source_address: None,
            now: 9,
        };
        let registered_at = |address| Ok(Some(Record { secret: digest(OWNER_SECRET), address: ip(address), since: 9 }));
        for (record, liveness, credentials, address, want) in [
            (record(OTHER_SECRET), Liveness::Unknown, Credentials::Server, "10.0.0.2", Err(NameRejection::Observing)),
            (record(OTHER_SECRET), Liveness::Alive, Credentials::Server, "10.0.0.2", Err(NameRejection::Taken)),
            (record(OTHER_SECRET), Liveness::Gone, Credentials::Server, "10.0.0.2", registered_at("10.0.0.2")),
            (None, Liveness::Gone, Credentials::Server, "10.0.0.2", registered_at("10.0.0.2")),
            // It responds at its address although it does not renew its Lease.
            (
                record(OTHER_SECRET),
                Liveness::Gone,
                Credentials::Server,
                "10.0.0.3",
                Err(NameRejection::Alive { address: ip("10.0.0.2") }),
            ),
            (record(OWNER_SECRET), Liveness::Unknown, Credentials::Server, "10.0.0.2", registered_at("10.0.0.2")),
            // The token alone is never enough.
            (record(OTHER_SECRET), Liveness::Gone, Credentials::Token, "10.0.0.2", Err(NameRejection::Taken)),
        ] {
            let state = NameState { record, node: Some(node("True")), liveness, unreachable: false };
            assert_eq!(decide(&state, &request(credentials, address)), want, "{state:?} {credentials:?} {address}");
        }
    }

    #[test]
    fn api_server_names_are_reserved() {
        for (name, reserved) in [
            ("kubernetes", true),
            ("kubernetes.default", true),
            ("kubernetes.default.svc.cluster.local", true),
            ("localhost", true),
            ("a.localhost", true),
            ("web.shop.svc", true),
            ("node1.cluster.local", true),
            ("web.shop.svc.corp.example", true),
            ("node1.corp.example", false),
            ("kubernetes-1", false),
            ("minik8s-1", false),
            ("worker.example.org", false),
        ] {
            assert_eq!(is_reserved(name, "corp.example"), reserved, "{name}");
        }
    }
}
