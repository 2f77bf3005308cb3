//! gRPC for kubelet plugins and probes.
//!
//! - `client`: calls plugins and probed containers
//! - [`server`]: handles calls from plugins and monitoring agents

mod client;
pub mod server;
#[cfg(test)]
pub mod testing;

use tonic::Code;

pub use self::client::GrpcClient;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection failed, or the peer violated the protocol.
    #[error("gRPC: {0}")]
    Connection(String),
    /// An error status from the peer.
    #[error("gRPC status {}{}{message}", i32::from(*code), if message.is_empty() { "" } else { ": " })]
    Status { code: Code, message: String },
}

fn failed(error: impl ToString) -> Error {
    Error::Connection(error.to_string())
}
