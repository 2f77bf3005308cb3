//! Forks without the C library's fork handlers. jemalloc's lock every arena, and each page that they write becomes a
//! private copy in both processes.

use nix::{
    errno::Errno,
    libc,
    unistd::{ForkResult, Pid},
};

/// # Safety
///
/// The process must have one thread.
pub unsafe fn fork() -> nix::Result<ForkResult> {
    // SAFETY: without a stack or CLONE_VM, `clone` copies the process. No other thread can hold a lock.
    match Errno::result(unsafe { libc::syscall(libc::SYS_clone, libc::SIGCHLD, 0usize, 0usize, 0usize, 0usize) })? {
        0 => Ok(ForkResult::Child),
        pid => Ok(ForkResult::Parent { child: Pid::from_raw(pid as libc::pid_t) }),
    }
}
