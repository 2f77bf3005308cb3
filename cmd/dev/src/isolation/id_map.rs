//! The user namespace of a rootless cluster. ID 0 is the user, and the user's subordinate IDs follow from 1 on.

use std::{
    fs,
    io::{Read, Write},
    ops::Range,
    os::unix::{net::UnixStream, process::CommandExt},
    process::Command,
};

use nix::{
    mount::MsFlags,
    sched::{CloneFlags, unshare},
    sys::wait::waitpid,
    unistd::{ForkResult, Pid, fork, getegid, geteuid},
};
use reporting::{Context, Result, ensure};
use utils::user::is_rootless;

use super::{ensure_single_thread, mounts::set_propagation};

/// Images use IDs up to 65535, and `useradd` gives each user one more than that needs.
const MIN_SUBORDINATE_IDS: usize = 65_535;
const USER_AND_MOUNT: CloneFlags = CloneFlags::CLONE_NEWUSER.union(CloneFlags::CLONE_NEWNS);

/// The host's IDs, in the order of the IDs that they have in the namespace.
pub struct IdMap {
    pub uids: Vec<Range<u32>>,
    pub gids: Vec<Range<u32>>,
}

impl IdMap {
    pub fn of_current_user() -> Result<IdMap> {
        let uid = geteuid().as_raw();
        let name = user_name();
        let read = |file: &str, own_id: u32| {
            let text = fs::read(file).unwrap_or_default();
            let ranges = ranges_of(&String::from_utf8_lossy(&text), [&name, &uid.to_string()], own_id);
            let count: usize = ranges.iter().skip(1).map(Range::len).sum();
            ensure!(
                count >= MIN_SUBORDINATE_IDS,
                "user {name} has {count} subordinate IDs in {file}, and needs at least {MIN_SUBORDINATE_IDS}"
            );
            Ok(ranges)
        };
        Ok(IdMap { uids: read("/etc/subuid", uid)?, gids: read("/etc/subgid", getegid().as_raw())? })
    }

    /// Maps the IDs in the new user namespace of process `pid`. The caller must be outside that namespace.
    pub fn apply(&self, pid: Pid) -> Result<()> {
        for (program, ranges) in [("newuidmap", &self.uids), ("newgidmap", &self.gids)] {
            let output = Command::new(program).arg(pid.to_string()).args(arguments(ranges)).output();
            let output = output.with_context(|| format!("run {program}"))?;
            let cause = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "cannot map the subordinate IDs: {}", cause.trim());
        }
        Ok(())
    }
}

/// Returns the user's name, or else the UID. The binary loads no NSS modules for LDAP and the like.
pub fn user_name() -> String {
    match Command::new("id").arg("-un").output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => geteuid().to_string(),
    }
}

/// Tries to create a user namespace and to use a capability in it. Ubuntu's AppArmor policy denies only the latter.
pub fn probe() -> Result<()> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", ":"]);
    let enter = || Ok(unshare(USER_AND_MOUNT).and_then(|()| set_propagation(MsFlags::MS_SLAVE))?);
    // SAFETY: the closure makes only system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(enter) };
    command.status().map(drop).context("create a user namespace")
}

/// Gives an ordinary user's process root's rights over the files of the subordinate IDs. It must have one thread.
pub fn become_namespace_root() -> Result<()> {
    if !is_rootless() || geteuid().is_root() {
        return Ok(());
    }
    ensure_single_thread()?;
    let ids = IdMap::of_current_user()?;
    let pid = Pid::this();
    let (mut socket, mut helper_socket) = UnixStream::pair().context("create a socket pair")?;
    // SAFETY: this process has one thread.
    let ForkResult::Parent { child } = unsafe { fork() }.context("start a process to map the IDs")? else {
        drop(socket);
        if helper_socket.read_exact(&mut [0]).is_ok()
            && let Err(error) = ids.apply(pid)
        {
            let _ = write!(helper_socket, "{error:#}");
        }
        std::process::exit(0);
    };
    drop(helper_socket);
    unshare(USER_AND_MOUNT).context("create a user namespace (see `minik8s check`)")?;
    let mut failure = String::new();
    socket.write_all(&[0]).and_then(|()| socket.read_to_string(&mut failure)).context("map the subordinate IDs")?;
    waitpid(child, None).context("wait for the process that maps the IDs")?;
    ensure!(failure.is_empty(), failure);
    Ok(())
}

/// Returns `own_id`, and then the ranges of `owners` in the order of the file, so that an added line changes no file's
/// owner. Leaves out a range that overlaps an earlier one, which the kernel would refuse.
fn ranges_of(file: &str, owners: [&str; 2], own_id: u32) -> Vec<Range<u32>> {
    let own = own_id..own_id.saturating_add(1);
    let mut ranges = vec![own];
    for (owner, range) in file.lines().filter_map(parse_line) {
        let overlaps = ranges.iter().any(|other| other.start < range.end && range.start < other.end);
        if owners.contains(&owner) && !range.is_empty() && !overlaps {
            ranges.push(range);
        }
    }
    ranges
}

/// Parses a line of /etc/subuid or /etc/subgid into its owner and range.
pub fn parse_line(line: &str) -> Option<(&str, Range<u32>)> {
    let (owner, range) = line.trim().split_once(':')?;
    let (start, count) = range.split_once(':')?;
    let start: u32 = start.parse().ok()?;
    Some((owner, start..start.checked_add(count.parse().ok()?)?))
}

/// Returns the first ID inside, the first ID outside and the length of each range, as `newuidmap` takes them.
fn arguments(ranges: &[Range<u32>]) -> Vec<String> {
    let mut arguments = Vec::new();
    let mut inside = 0;
    for range in ranges {
        arguments.extend([inside.to_string(), range.start.to_string(), range.len().to_string()]);
        inside += range.len();
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_the_user_to_root_and_subordinate_ids_from_one() {
        for (file, expected) in [
            ("", "0 1000 1"),
            ("other:100000:65536\ndev:165536:65536\r\n", "0 1000 1 1 165536 65536"),
            ("dev:300000:10\n1000:200000:20\n", "0 1000 1 1 300000 10 11 200000 20"),
            ("dev:1000:1\ndev:5000:10\n1000:5009:10\n", "0 1000 1 1 5000 10"),
            ("#dev:1:2\ndev:x:1\ndev:7\ndev:9:0\ndev:4294967295:2\n", "0 1000 1"),
        ] {
            assert_eq!(arguments(&ranges_of(file, ["dev", "1000"], 1000)).join(" "), expected, "{file:?}");
        }
    }
}
