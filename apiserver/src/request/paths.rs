//! The paths of minik8s's own API, shared by server and clients. Pure.

use crate::request::query::encode;

pub const JOIN: &str = "/minik8s/v1/join";
/// A GET opens a reverse tunnel control stream. A POST to `/{dial ID}` below it opens a tunnel connection.
pub const REVERSE_TUNNEL: &str = "/minik8s/v1/callbacks";
pub const SNAPSHOT: &str = "/minik8s/v1/snapshot";
pub const ENCRYPTION: &str = "/minik8s/v1/encryption";
pub const ROTATE_ENCRYPTION: &str = "/minik8s/v1/encryption/rotate";
pub const SIGNING: &str = "/minik8s/v1/signing";
pub const ROTATE_SIGNING: &str = "/minik8s/v1/signing/rotate";
/// A GET lists client certificates, and a POST revokes some.
pub const CERTIFICATES: &str = "/minik8s/v1/certificates";
/// A GET reports on the CA and its rotation, and a POST takes the next step.
pub const CA: &str = "/minik8s/v1/ca";
pub const NODE_TRUST: &str = "/minik8s/v1/trust";
pub const SETTINGS: &str = "/minik8s/v1/settings";
pub const STATUS: &str = "/minik8s/v1/status";
pub const SERVERS: &str = "/minik8s/v1/servers";
pub const TOKENS: &str = "/minik8s/v1/tokens";
pub const ROTATE_TOKEN: &str = "/minik8s/v1/tokens/rotate";
pub const RAFT: &str = "/minik8s/v1/raft";
pub const RAFT_SNAPSHOT: &str = "/minik8s/v1/raft/snapshot";

/// The path of a server, by name, address or member ID.
pub fn server(member: &str) -> String {
    format!("{SERVERS}/{}", encode(member))
}

pub fn signing_key(id: &str) -> String {
    format!("{SIGNING}/{}", encode(id))
}

pub fn token(id: &str) -> String {
    format!("{TOKENS}/{}", encode(id))
}
