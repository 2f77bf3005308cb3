//! Errors of the node network. Each names the operation and its subject.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use api::net::cidr::Cidr;
use nix::sys::signal::Signal;

pub type Result<T> = std::result::Result<T, Error>;

// Sources are `Arc`s because one error may be cloned to several waiters.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to run nft (is the nftables package installed?)")]
    NftStart { source: Arc<io::Error> },
    #[error("nft timed out after {seconds} s")]
    NftTimeout { seconds: u64 },
    #[error("encode nftables rules as JSON")]
    NftEncode { source: Arc<serde_json::Error> },
    #[error("nft rejected the rules: {message}")]
    Nft { message: String },
    #[error("nft was killed by {signal}")]
    NftSignal { signal: Signal },
    #[error("{program} failed: {message}")]
    Iptables { program: String, message: String },
    #[error("{operation} {subject}")]
    Netlink { operation: &'static str, subject: String, source: Arc<io::Error> },
    #[error("{operation} {subject}")]
    System { operation: &'static str, subject: String, source: Arc<io::Error> },
    #[error("{operation} {path}")]
    File { operation: &'static str, path: PathBuf, source: Arc<io::Error> },
    #[error("network interface {name} was not found; another program may have deleted it")]
    NoInterface { name: String },
    #[error("no free pod address in {cidr}: {used} are in use")]
    NoAddress { cidr: Cidr, used: usize },
    #[error("the node has no pod network yet: its podCIDR was not assigned within {seconds} s")]
    NoPodCidr { seconds: u64 },
    #[error("cluster DNS cannot listen on {address} ({protocol}): is another program using that port?")]
    DnsListen { address: SocketAddr, protocol: &'static str, source: Arc<io::Error> },
    #[error(
        "cannot read the ConfigMap kube-system/coredns-custom; cluster DNS keeps its last configuration, and without \
         one forwards no queries"
    )]
    DnsConfig { source: Arc<client::Error> },
    #[error("the pod's network policies are not enforced yet")]
    PoliciesNotEnforced,
    #[error(
        "cannot install the rules that keep the pod from using other pods' addresses; use a kernel with \
         CONFIG_NF_TABLES_BRIDGE, or start the node with --allow-pod-spoofing"
    )]
    NoAntiSpoofing { source: Arc<Error> },
    #[error("the kernel rejects the nftables rules that record dropped connections")]
    DropsNotRecorded,
    #[error("invalid annotation {annotation} value {value:?}: must be bits per second from 1k to 1P, such as 10M")]
    Bandwidth { annotation: &'static str, value: String },
    #[error("this kernel has no WireGuard; use one with CONFIG_WIREGUARD, such as Debian's own")]
    NoWireGuard,
    #[error("pods cannot reach {claims}, where challenges get no answer; {cure}")]
    UnprovedNodeIps { claims: String, cure: &'static str },
    #[error("{0}")]
    Cni(String),
    /// The host cannot provide what this node needs, such as an address range or a port. The message says how to
    /// resolve it.
    #[error("{0}")]
    Conflict(String),
    #[error("set annotation {annotation} on this node")]
    Annotate { annotation: &'static str, source: Arc<client::Error> },
    #[error("the thread that {task} exited unexpectedly")]
    Thread { task: &'static str },
    #[error("the pod network has been stopped")]
    Stopped,
}

impl<T> utils::OpaqueError<T> for Error {}

impl Error {
    pub(crate) fn nft_start(source: io::Error) -> Error {
        Error::NftStart { source: Arc::new(source) }
    }

    pub(crate) fn netlink(
        operation: &'static str,
        subject: impl Into<String>,
    ) -> impl FnOnce(rtnetlink::Error) -> Error {
        let subject = subject.into();
        move |error| Error::Netlink { operation, subject, source: Arc::new(kernel_error(error)) }
    }

    pub(crate) fn system(operation: &'static str, subject: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let subject = subject.into();
        move |source| Error::System { operation, subject, source: Arc::new(source) }
    }

    pub(crate) fn file(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::File { operation, path, source: Arc::new(source) }
    }
}

/// Extracts the kernel's error. Formatting rtnetlink's own error would link in the text of every message type.
fn kernel_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        _ => io::Error::other("the request failed"),
    }
}
