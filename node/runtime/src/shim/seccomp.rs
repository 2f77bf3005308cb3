//! Loads the seccomp filter that the agent has compiled.
//!
//! libcontainer accepts only a profile, which it compiles. So it gets a copy of the config without one, and the
//! executor loads the filter before anything from the image runs.

use std::{fs, io, path::Path};

use host::capabilities;
use nix::{errno::Errno, libc};
use serde_json::{Value, json};

use super::{
    capability_sets::{permitted, set_capabilities},
    executor::SpawnError,
};
use crate::protocol::SECCOMP_FILTER_FILE;

/// Loading a filter without no_new_privs needs this capability.
const SYS_ADMIN: &str = "CAP_SYS_ADMIN";

/// A BPF program.
#[derive(Clone)]
pub struct Filter(Vec<u8>);

impl Filter {
    /// Returns `None` if the bundle has no compiled filter. Any profile in its config must then be compiled.
    pub fn read(bundle: &Path) -> Result<Option<Filter>, SpawnError> {
        match fs::read(bundle.join(SECCOMP_FILTER_FILE)) {
            Ok(program) => Ok(Some(Filter(program))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(SpawnError::new("read the seccomp filter", e)),
        }
    }

    /// Applies the filter to the calling thread.
    pub fn load(&self) -> Result<(), SpawnError> {
        let failed = SpawnError::from_errno("load the seccomp filter");
        let len = u16::try_from(self.0.len() / size_of::<libc::sock_filter>()).map_err(|_| failed(Errno::E2BIG))?;
        let program = libc::sock_fprog { len, filter: self.0.as_ptr().cast_mut().cast() };
        // SAFETY: the kernel only copies `len` instructions, which the buffer holds, and needs no alignment for that.
        let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
        Errno::result(result).map(drop).map_err(failed)
    }
}

/// The filter of a container's first process.
#[derive(Clone)]
pub struct InitFilter {
    filter: Filter,
    /// The capabilities that the process has only to load the filter, as a mask.
    extra_capabilities: u64,
}

impl InitFilter {
    /// Adapts the config for libcontainer, whose process must then call [`InitFilter::load`].
    /// Returns `None` if the bundle has no compiled filter.
    pub fn prepare(bundle: &Path, config: &mut Value) -> Result<Option<InitFilter>, SpawnError> {
        let Some(filter) = Filter::read(bundle)? else { return Ok(None) };
        // Without HOME, libcontainer looks up the user before the filter is loaded, which may run the image's NSS modules.
        if !has_home(config) {
            return Err(SpawnError::other("a device's CDI spec sets HOME to an empty value; remove that entry".into()));
        }
        Ok(Some(InitFilter { filter, extra_capabilities: defer_seccomp(config) }))
    }

    /// Loads the filter, and drops the extra capabilities.
    pub fn load(&self) -> Result<(), SpawnError> {
        self.filter.load()?;
        permitted()
            .and_then(|mask| set_capabilities(mask & !self.extra_capabilities))
            .map_err(SpawnError::from_errno("drop capabilities"))
    }
}

/// Whether the process has a HOME that is not empty. The last entry counts.
fn has_home(config: &Value) -> bool {
    let env = config["process"]["env"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut variables = env.map(|entry| entry.split_once('=').unwrap_or((entry, "")));
    variables.rfind(|(name, _)| *name == "HOME").is_some_and(|(_, value)| !value.is_empty())
}

/// Removes the profile, and lets the process load a filter itself. Returns the added capabilities as a mask. They are
/// not added to the bounding set, so they cannot survive `execve`.
fn defer_seccomp(config: &mut Value) -> u64 {
    config["linux"]["seccomp"] = Value::Null;
    if config["process"]["noNewPrivileges"] == true {
        return 0;
    }
    let mut added = 0;
    for set in ["effective", "permitted"] {
        if let Some(names) = config["process"]["capabilities"][set].as_array_mut()
            && !names.contains(&json!(SYS_ADMIN))
        {
            names.push(json!(SYS_ADMIN));
            added = capabilities::mask(&[SYS_ADMIN.to_owned()]);
        }
    }
    added
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_sys_admin_only_where_loading_needs_it() {
        for (no_new_privs, granted, expected, added) in [
            (false, json!(["CAP_KILL"]), json!(["CAP_KILL", SYS_ADMIN]), 1 << 21),
            (false, json!([SYS_ADMIN]), json!([SYS_ADMIN]), 0),
            (true, json!([]), json!([]), 0),
        ] {
            let config_with = |held: &Value, seccomp: Value| {
                let sets = json!({"bounding": granted, "effective": held, "permitted": held});
                let process = json!({"noNewPrivileges": no_new_privs, "capabilities": sets});
                json!({"process": process, "linux": {"seccomp": seccomp}})
            };
            let mut config = config_with(&granted, json!({}));
            assert_eq!(defer_seccomp(&mut config), added);
            assert_eq!(config, config_with(&expected, Value::Null));
        }
    }

    #[test]
    fn empty_home_counts_as_missing() {
        for (env, expected) in [
            (json!(["HOME=/", "A="]), true),
            (json!(["HOMES=/"]), false),
            (json!(["HOME=/", "HOME="]), false),
            (json!(["HOME=/", "HOME"]), false),
        ] {
            assert_eq!(has_home(&json!({"process": {"env": env}})), expected, "{env}");
        }
    }

    #[test]
    fn invalid_program_is_an_error() {
        for length in [0, 8, 1 << 20] {
            assert!(Filter(vec![0; length]).load().is_err(), "{length}");
        }
    }
}
