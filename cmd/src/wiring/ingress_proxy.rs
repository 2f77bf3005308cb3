//! The entry point of the ingress proxy process, which outlives the agent.

use std::{ffi::OsStr, io};

use host::cgroup::Cgroups;
use shared::ingress_proxy::{Config, SUBCOMMAND};

/// Runs `minik8s ingress-proxy CONFIG`. Call it on the main thread, whose name is that of the process.
pub async fn main(config: &OsStr) -> io::Result<()> {
    let config: Config = serde_json::from_slice(config.as_encoded_bytes())
        .map_err(|_| io::Error::other(format!("`{SUBCOMMAND}` is started only by the agent")))?;
    // Neither the agent's terminal nor its service manager may stop this process.
    let _ = nix::unistd::setsid();
    Cgroups::detect()?.join(&config.cgroup);
    let _ = nix::sys::prctl::set_name(c"minik8s-ingress");
    ingress::run(config).await
}
