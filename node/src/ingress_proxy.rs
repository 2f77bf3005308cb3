//! The entry point of the ingress proxy process, and the default of `--ingress-addresses`.

use std::{ffi::OsStr, fs, io, path::Path};

pub use ingress::{AddressSelector, SUBCOMMAND, TRIAL_LOCK_FILE};

use host::{cgroup::Cgroups, paths::Paths};

use crate::{Config, Error, preflight};

/// Exists on nodes whose default is `all`. A node without it listens only on the node IPs, and an upgrade must not
/// expose it on another interface.
const ALL_ADDRESSES_FILE: &str = "ingress-all-addresses";

/// Runs `minik8s ingress-proxy CONFIG`. Call it on the main thread, whose name is that of the process.
/// Runs on the main thread.
pub async fn main(config: &OsStr) -> io::Result<()> {
    let config: ingress::Config = serde_json::from_slice(config.as_encoded_bytes())
        .map_err(|_| io::Error::other(format!("`{SUBCOMMAND}` is started only by the agent")))?;
    // Neither the agent's terminal nor its service manager may stop this process.
    let _ = nix::unistd::setsid();
    Cgroups::detect()?.join(&config.cgroup);
    let _ = nix::sys::prctl::set_name(c"minik8s-ingress");
    ingress::run(config).await
}

/// Closes the descriptors that the agent itself inherited, such as the lock of a wrapper script.
///
/// # Safety
///
/// The process must not have opened a descriptor yet.
pub unsafe fn close_inherited_fds() {
    // SAFETY: by the caller's promise, nothing owns them. Before Linux 5.9 the call fails, and they stay open.
    unsafe { nix::libc::syscall(nix::libc::SYS_close_range, 3, u32::MAX, 0) };
}

/// Records the default of a node that has yet to join.
pub(crate) fn record_default_addresses(data_dir: &Path) -> Result<(), Error> {
    if preflight::has_joined(data_dir) {
        return Ok(());
    }
    let marker = Paths::new(data_dir).agent_dir().join(ALL_ADDRESSES_FILE);
    fs::write(&marker, "").map_err(Error::io("write", &marker))
}

/// Returns `--ingress-addresses`, or the node's default.
pub(crate) fn addresses(config: &Config) -> Vec<AddressSelector> {
    let marker = Paths::new(&config.data_dir).agent_dir().join(ALL_ADDRESSES_FILE);
    if config.ingress_addresses.is_empty() && marker.exists() {
        return vec![AddressSelector::All];
    }
    config.ingress_addresses.clone()
}
