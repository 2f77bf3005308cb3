//! The entry point of the standby process of cluster DNS, which outlives the agent.

use std::{ffi::OsString, io};

use host::cgroup::Cgroups;
use netdata::dns::standby::{self, Program};
use runtime::Runtime;

use crate::dir_lock;

pub const SUBCOMMAND: &str = "dns-standby";

pub(crate) fn program(runtime: &Runtime) -> Program {
    Program { path: runtime.shim_program(), args: vec![SUBCOMMAND.to_owned(), runtime.shim_cgroup()] }
}

/// Runs `minik8s dns-standby CGROUP SETTINGS`. Call it on the main thread, whose name is that of the process.
pub fn main(args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let args: Vec<String> = args.filter_map(|arg| arg.into_string().ok()).collect();
    let [cgroup, settings] = &args[..] else {
        return Err(io::Error::other(format!("`{SUBCOMMAND}` is started only by the agent")));
    };
    // Neither the agent's terminal nor its service manager may stop this process.
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"minik8s-dns");
    Cgroups::detect()?.join(cgroup);
    standby::run(settings, dir_lock::FILE)
}
