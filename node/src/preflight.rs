//! Preflight checks of the host. They run before anything is changed, and each failure comes with a remedy; `minik8s
//! check` prints them all.
//!
//! - `syscalls`, `cgroups`, `nft_version`, `ports`, `k3s`: one kind of check each
//! - `report`: what `minik8s check` adds to the checks of a start; `trial`: the container that it runs
//! - `upgrade`: whether this release would start the pods that the node runs; `old_pods`: whether it can take
//!   them over

mod cgroups;
mod k3s;
mod nft_version;
mod old_pods;
mod ports;
mod report;
mod syscalls;
pub mod trial;
mod upgrade;

use std::{fs, io, path::Path, sync::OnceLock};

use host::{info, isolation};
use netdata::{
    Family,
    preflight::{self as network, KernelFeature},
};
pub use old_pods::check_old_pods;
pub use report::{check_user_namespaces, report};
use rustix::{
    fs::{Dir, FileType},
    io::Errno,
    mount::{FsOpenFlags, fsopen},
};
pub use upgrade::check_running_pods;
use utils::with_causes;

use crate::{Error, registration::bootstrap};

/// Whether a requirement is mandatory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Necessity {
    Required,
    /// The node runs without it, with reduced functionality.
    Optional,
}

/// One thing that a node needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    pub name: &'static str,
    pub necessity: Necessity,
    /// The problem and its remedy.
    pub state: Result<(), String>,
}

/// Fails if the host cannot be a node.
pub async fn check() -> Result<(), Error> {
    // Check again on failure: the problem may have been fixed since the cached result.
    let result = utils::spawn_blocking(|| ensure(cached_checks()).or_else(|_| ensure(&run_checks()))).await;
    result.map_err(|error| Error::Internal(format!("run preflight checks: {error}")))?
}

/// Runs the extra checks for an IPv6 cluster. The families are unknown before joining, so [`check`] covers only IPv4.
/// Runs on the main thread.
pub async fn check_families(mut families: impl Iterator<Item = Family>) -> Result<(), Error> {
    if !families.any(|family| family == Family::V6) {
        return Ok(());
    }
    let result = utils::spawn_blocking(|| ensure(&check_ipv6())).await;
    result.map_err(|error| Error::Internal(format!("run IPv6 preflight checks: {error}")))?
}

/// Fails if the existing data directory cannot hold container filesystems.
pub async fn check_disk(data_dir: &Path) -> Result<(), Error> {
    let dir = data_dir.to_owned();
    let check = move || {
        runtime::check_overlay_support(&dir.canonicalize()?.join("agent"))?;
        match check_file_types(&dir) {
            // Its pods must keep running.
            Err(error) if has_joined(&dir) => {
                tracing::warn!(%error, "containers may see files that they have deleted");
                Ok(())
            }
            result => result,
        }
    };
    let result = utils::spawn_blocking(check).await;
    let result = result.map_err(|error| Error::Internal(format!("check the data directory: {error}")))?;
    result.map_err(|error| {
        Error::Refused(format!(
            "cannot create container filesystems in {}: {error}. Use a disk with ext4, xfs or btrfs: set --data-dir, or mount one there (in Docker, use a volume)",
            data_dir.display()
        ))
    })
}

/// Fails if the entries of a directory that is not empty have no type. overlayfs still mounts there, but a container
/// then sees the files that it has deleted.
fn check_file_types(dir: &Path) -> io::Result<()> {
    for entry in Dir::read_from(fs::File::open(dir)?)? {
        if entry?.file_type() == FileType::Unknown {
            return Err(io::Error::other("overlayfs needs the types of directory entries, which XFS has with ftype=1"));
        }
    }
    Ok(())
}

/// Fails for a new node without the memory cgroup. Logs any other missing controller.
pub fn check_cgroup_controllers(data_dir: &Path) -> Result<(), Error> {
    // A rootless cluster runs with the controllers that its user has, and names the missing ones itself.
    if isolation::is_rootless() {
        return Ok(());
    }
    let requirements = cgroups::check_controllers(has_joined(data_dir));
    ensure(&requirements)?;
    for Requirement { name, state, .. } in requirements {
        if let Err(reason) = state {
            tracing::warn!("this machine has no {name}, so {reason}");
        }
    }
    Ok(())
}

/// Fails for a new node whose kernel or `nft` rejects the rules of some Services. One that has joined may run
/// pods, so it only logs it. Must follow [`check`].
pub fn check_service_rules(data_dir: &Path) -> Result<(), Error> {
    let Some(rules) = cached_checks().iter().find(|row| row.name == SERVICE_RULES) else { return Ok(()) };
    match &rules.state {
        Err(reason) if has_joined(data_dir) => {
            tracing::warn!("{SERVICE_RULES}: {reason}");
            Ok(())
        }
        _ => ensure(&[Requirement { necessity: Necessity::Required, ..rules.clone() }]),
    }
}

/// A node whose identity cannot be read may have joined.
pub(crate) fn has_joined(data_dir: &Path) -> bool {
    !matches!(bootstrap::stored_node_name(data_dir), Ok(None))
}

fn check_ipv6() -> Vec<Requirement> {
    let state = check_ipv6_sysctls();
    let skip_probes = state.is_err() || network::is_known_good(Family::V6);
    let probe_results = if skip_probes { Vec::new() } else { network::check_kernel(Family::V6) };
    let requirements = [Requirement { name: "IPv6", necessity: Necessity::Required, state }].into_iter();
    requirements.chain(probe_results.into_iter().map(|(feature, result)| kernel_requirement(feature, result))).collect()
}

/// Runs the quick checks and starts the rest in the background. A later [`check`] in this process waits for them.
pub fn begin() -> Result<(), Error> {
    ensure(&quick_checks())?;
    utils::spawn_blocking(cached_checks);
    Ok(())
}

/// Returns the results, cached per process. The slow checks run once per boot.
fn cached_checks() -> &'static [Requirement] {
    static RESULTS: OnceLock<Vec<Requirement>> = OnceLock::new();
    RESULTS.get_or_init(|| if network::is_known_good(Family::V4) { quick_checks() } else { run_checks() })
}

/// Fails on the first unmet mandatory requirement.
fn ensure(requirements: &[Requirement]) -> Result<(), Error> {
    let missing = |r: &&Requirement| r.necessity == Necessity::Required && r.state.is_err();
    match requirements.iter().find(missing) {
        Some(Requirement { name, state: Err(reason), .. }) => {
            Err(Error::Refused(format!("this machine cannot be a node yet: {name}: {reason}")))
        }
        _ => Ok(()),
    }
}

/// Runs the checks that need no data directory, in the order in which to fix them. Blocks for about 30 ms.
fn run_checks() -> Vec<Requirement> {
    let mut requirements = quick_checks();
    // Skip the kernel probes unless both root and nft are available, since they would all fail for that one reason.
    if requirements.iter().all(|r| r.state.is_ok() || !PROBE_PREREQUISITES.contains(&r.name)) {
        let probes = network::check_kernel(Family::V4).into_iter();
        let probes = probes.map(|(feature, result)| kernel_requirement(feature, result)).collect();
        requirements.extend(nft_version::explain(&nft_version::read(), probes));
    }
    requirements
}

const SERVICE_RULES: &str = "nftables for Services";

/// The prerequisites of the kernel probes.
const PROBE_PREREQUISITES: [&str; 2] = ["root", "nft"];

/// Runs the checks that need no kernel probe.
fn quick_checks() -> Vec<Requirement> {
    let must = |name, state| Requirement { name, necessity: Necessity::Required, state };
    vec![
        must("root", check_root()),
        must("kernel version", syscalls::check()),
        must("nft", check_nft()),
        must("overlayfs", check_filesystem("overlay")),
        must("cgroups", cgroups::check_mounted()),
        must("IP forwarding", check_forwarding("/proc/sys/net/ipv4/ip_forward")),
    ]
}

/// Whether this process runs as root.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

fn check_root() -> Result<(), String> {
    if is_root() {
        return Ok(());
    }
    Err("a node creates namespaces, interfaces and firewall rules: start it as root, for example with sudo".to_owned())
}

fn check_nft() -> Result<(), String> {
    if network::has_nft() {
        return Ok(());
    }
    Err("nft was not found: install it, on Debian and Ubuntu with `apt install nftables`".to_owned())
}

/// Checks that the kernel has a filesystem or can load it.
fn check_filesystem(name: &str) -> Result<(), String> {
    let present = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    if present.lines().any(|line| line.split_whitespace().next_back() == Some(name)) {
        return Ok(());
    }
    // This loads the module, as a mount would.
    let is_loadable = match fsopen(name, FsOpenFlags::FSOPEN_CLOEXEC) {
        Ok(_) => true,
        Err(Errno::NODEV) => false,
        // Only root can try. Some systems, such as NixOS, keep their modules elsewhere.
        Err(_) => {
            let modules = Path::new("/lib/modules").join(info::read("/proc/sys/kernel/osrelease"));
            fs::read_to_string(modules.join("modules.dep"))
                .ok()
                .is_none_or(|list| list.contains(&format!("/{name}.ko")))
        }
    };
    if is_loadable {
        return Ok(());
    }
    Err(format!("this kernel has no {name}, which container images need: use one that has it, such as Debian's own"))
}

fn check_ipv6_sysctls() -> Result<(), String> {
    if !Path::new("/proc/sys/net/ipv6/conf").exists() {
        return Err("the cluster uses IPv6, but it is disabled in this kernel: boot without ipv6.disable=1".to_owned());
    }
    check_forwarding("/proc/sys/net/ipv6/conf/all/forwarding")
}

fn check_forwarding(path: &str) -> Result<(), String> {
    let is_enabled = fs::read_to_string(path).is_ok_and(|text| text.trim() == "1");
    // Tests writability without writing.
    match fs::OpenOptions::new().write(true).open(path) {
        Ok(_) => Ok(()),
        Err(_) if is_enabled => Ok(()),
        Err(error) => Err(format!(
            "{path} is 0 and cannot be written ({error}): set it to 1 outside, or run minik8s in a privileged \
             container"
        )),
    }
}

fn kernel_requirement(feature: KernelFeature, result: netdata::Result<()>) -> Requirement {
    let (name, necessity, help) = match feature {
        KernelFeature::Namespace => {
            ("network namespaces", Necessity::Required, "run minik8s in a privileged container")
        }
        KernelFeature::Interfaces => {
            ("bridge and veth", Necessity::Required, "the kernel needs CONFIG_BRIDGE and CONFIG_VETH, as Debian's has")
        }
        KernelFeature::Rules => (
            nft_version::RULES,
            Necessity::Required,
            "the kernel needs CONFIG_NF_TABLES_IPV4, NFT_NAT, NFT_MASQ, NFT_FIB_IPV4, NFT_REJECT_IPV4 \
                and NFT_CT, as Debian's has; for a cluster of IPv6 also those that end in IPV6",
        ),
        KernelFeature::ServiceRules => (
            SERVICE_RULES,
            Necessity::Optional,
            "a Service with several endpoints makes the node NotReady; the kernel needs CONFIG_NFT_NUMGEN, and nft \
             needs support for JSON",
        ),
        KernelFeature::PolicyRules => (
            "nftables for NetworkPolicies",
            Necessity::Optional,
            "pods that a NetworkPolicy selects do not start without it; use a kernel with all of nftables, as Debian's",
        ),
        KernelFeature::BridgeRules => (
            "nftables for bridges",
            Necessity::Optional,
            "pods could spoof each other's addresses, so they start only in `minik8s dev` or with \
             --allow-pod-spoofing; the kernel needs CONFIG_NF_TABLES_BRIDGE",
        ),
        KernelFeature::Tunnels => (
            "vxlan",
            Necessity::Optional,
            "pods on nodes in different subnets cannot reach each other without it; the kernel needs CONFIG_VXLAN",
        ),
    };
    Requirement { name, necessity, state: result.map_err(|error| format!("{}: {help}", with_causes(&error))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mandatory_requirements_fail() {
        let row = |name, necessity, state: Result<(), &str>| Requirement {
            name,
            necessity,
            state: state.map_err(str::to_owned),
        };
        let met = row("root", Necessity::Required, Ok(()));
        let optional = row("vxlan", Necessity::Optional, Err("none"));
        assert!(ensure(&[met.clone(), optional.clone()]).is_ok());
        let missing = row("nft", Necessity::Required, Err("install nftables"));
        let error = ensure(&[met, optional, missing]).expect_err("refused");
        assert_eq!(error.to_string(), "this machine cannot be a node yet: nft: install nftables");
    }

    #[test]
    fn error_names_missing_filesystem() {
        assert_eq!(check_filesystem("proc"), Ok(()));
        assert!(check_filesystem("no-such-fs").is_err_and(|reason| reason.contains("no-such-fs")));
    }
}
