//! Sets the sysctls of a pod. Touches no disk.

use std::{collections::BTreeMap, fs, io, path::Path, thread};

use api::validation::names::dotted_sysctl;
use nix::sched::{CloneFlags, setns};

/// Whether a sysctl has to wait until the pod has its network interfaces.
pub fn is_for_interfaces(name: &str) -> bool {
    matches!(Vec::from_iter(dotted_sysctl(name).split('.'))[..], ["net", _, "conf" | "neigh", ..])
}

/// Sets those for interfaces, in a network namespace.
pub fn set_for_interfaces(netns: &Path, sysctls: &BTreeMap<String, String>) -> io::Result<()> {
    let selected = Vec::from_iter(sysctls.iter().filter(|(name, _)| is_for_interfaces(name)));
    if selected.is_empty() {
        return Ok(());
    }
    let set_all = || {
        setns(fs::File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
        selected.iter().try_for_each(|(name, value)| set(name, value))
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, set_all)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that sets sysctls panicked")))
    })
}

/// Sets one in this thread's namespaces.
pub fn set(name: &str, value: &str) -> io::Result<()> {
    let written = fs::write(Path::new("/proc/sys").join(sysctl_path(name)?), value);
    written.map_err(|error| io::Error::new(error.kind(), format!("sysctl {name}={value}: {error}")))
}

/// Converts a sysctl name (`net.ipv4.ip_forward` or `net/ipv4/conf/eth0.1/x`) to a path that cannot escape /proc/sys.
fn sysctl_path(name: &str) -> io::Result<String> {
    let path = Vec::from_iter(dotted_sysctl(name).split('.').map(|part| part.replace('/', "."))).join("/");
    let valid = |part: &str| !part.is_empty() && part != "." && part != "..";
    if path.split('/').all(valid) {
        Ok(path)
    } else {
        Err(io::Error::other(format!("sysctl name \"{name}\" is malformed")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysctl_names_stay_below_proc_sys() {
        assert_eq!(sysctl_path("net.ipv4.ip_forward").unwrap(), "net/ipv4/ip_forward");
        assert_eq!(sysctl_path("net/ipv4/conf/eth0.1/forwarding").unwrap(), "net/ipv4/conf/eth0.1/forwarding");
        for bad in ["", "../kernel", "/etc/passwd", "a..b", "net/../../x", "net/./x"] {
            assert!(sysctl_path(bad).is_err(), "{bad}");
        }
    }
}
