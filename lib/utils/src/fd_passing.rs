//! Passes file descriptors over a Unix socket (`SCM_RIGHTS`).

use std::{
    io::{IoSlice, IoSliceMut},
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
};

use nix::{
    errno::Errno,
    sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg},
};

/// Enough for the standard streams of a process.
pub const MAX_FDS: usize = 3;

/// Attaches `fds` to the first byte of `data`. Returns the number of bytes sent.
pub fn send(socket: BorrowedFd<'_>, data: &[u8], fds: &[RawFd], flags: MsgFlags) -> nix::Result<usize> {
    let rights = (!fds.is_empty()).then_some(ControlMessage::ScmRights(fds));
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(data)], rights.as_slice(), flags | MsgFlags::MSG_NOSIGNAL, None)
}

/// Returns the number of bytes read, and the descriptors that came with them. Those are closed on exec.
pub fn receive(socket: BorrowedFd<'_>, buffer: &mut [u8], flags: MsgFlags) -> nix::Result<(usize, Vec<OwnedFd>)> {
    let mut data = [IoSliceMut::new(buffer)];
    let mut space = nix::cmsg_space!([RawFd; MAX_FDS]);
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut space), flags | MsgFlags::MSG_CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    // The kernel truncates the control message if this process has no file descriptor left.
    for control in message.cmsgs().map_err(|_| Errno::EMFILE)? {
        if let ControlMessageOwned::ScmRights(received) = control {
            // SAFETY: the kernel has just installed these descriptors, so they have no other owner.
            fds.extend(received.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    Ok((message.bytes, fds))
}
