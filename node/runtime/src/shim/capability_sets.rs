//! Reads and changes the capability sets of this process.

use nix::{errno::Errno, libc};

/// Sets the effective and permitted sets to `mask`. Clears the inheritable set, and with it the ambient one
/// (CVE-2022-29162).
pub fn set_capabilities(mask: u64) -> nix::Result<()> {
    // `header` is the version and the PID (0: this process). `data` is the low 32 bits of the effective, permitted and
    // inheritable sets, then their high 32 bits.
    let header: [u32; 2] = [CAPABILITY_VERSION, 0];
    let (low, high) = ((mask & 0xffff_ffff) as u32, (mask >> 32) as u32);
    let data = [low, low, 0, high, high, 0];
    // SAFETY: both pointers are to arrays of the layout capset(2) reads.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) }).map(drop)
}

/// `_LINUX_CAPABILITY_VERSION_3`.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Returns this process's permitted capability set.
pub fn permitted() -> nix::Result<u64> {
    let header: [u32; 2] = [CAPABILITY_VERSION, 0];
    let mut data = [0u32; 6];
    // SAFETY: both pointers are to arrays of the layout capget(2) reads and writes.
    Errno::result(unsafe { libc::syscall(libc::SYS_capget, header.as_ptr(), data.as_mut_ptr()) })?;
    Ok(u64::from(data[1]) | u64::from(data[4]) << 32)
}
