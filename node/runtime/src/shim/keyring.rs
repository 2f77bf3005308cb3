//! A session keyring for each container, in place of the agent's.

use std::{ffi::CString, fs, io, path::Path};

use nix::{errno::Errno, libc};

use super::executor::SpawnError;
use crate::protocol::SECCOMP_FILTER_FILE;

/// From keyctl_setperm(3): everything for a possessor. The owner may search, and so join it by its name.
const PERMISSIONS: libc::c_ulong = 0x3f00_0000 | 0x0008_0000 | 0x0001_0000;

pub struct Keyring {
    name: CString,
}

impl Keyring {
    pub fn new() -> io::Result<Keyring> {
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        Ok(Keyring { name: CString::new(format!("_ses.{}", id.trim()))? })
    }

    /// Makes it the keyring of this process and of its later children. Creates it if no process has it.
    pub fn join(&self, bundle: &Path) -> Result<(), SpawnError> {
        match self.try_join() {
            // A user other than root has 200 keys. The default seccomp profile denies their use anyway.
            Err(Errno::EDQUOT) if bundle.join(SECCOMP_FILTER_FILE).exists() => Ok(()),
            Err(Errno::EDQUOT) => Err(SpawnError::other(
                "cannot create a keyring: raise the sysctl kernel.keys.maxkeys on the node".to_owned(),
            )),
            result => result.map_err(SpawnError::from_errno("join the container's keyring")),
        }
    }

    fn try_join(&self) -> nix::Result<()> {
        // SAFETY: the name is terminated, and the kernel copies it.
        let joined = unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, self.name.as_ptr()) };
        match Errno::result(joined) {
            // Containers cannot use keys either, as on a node in Docker or LXC.
            Err(Errno::ENOSYS | Errno::EPERM) => return Ok(()),
            result => result?,
        };
        let session = libc::c_long::from(libc::KEY_SPEC_SESSION_KEYRING);
        // SAFETY: takes numbers only.
        Errno::result(unsafe { libc::syscall(libc::SYS_keyctl, libc::KEYCTL_SETPERM, session, PERMISSIONS) }).map(drop)
    }
}
