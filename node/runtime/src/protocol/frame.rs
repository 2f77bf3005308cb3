//! The wire format: length-prefixed JSON on a Unix socket, with file descriptors attached for process streams.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::sys::socket::MsgFlags;
use serde::Serialize;
use serde::de::DeserializeOwned;
use utils::fd_passing::{self, MAX_FDS};

/// Messages are small, since specs are passed as files. A longer frame means a broken peer.
const MAX_FRAME_BYTES: usize = 1 << 20;
const READ_CHUNK_BYTES: usize = 4096;

/// Sends one frame, with the descriptors on its first byte. Never blocks: a full buffer means that the peer has stopped
/// reading.
pub fn send<T: Serialize>(socket: BorrowedFd, message: &T, fds: &[RawFd]) -> io::Result<()> {
    let body = serde_json::to_vec(message).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(body.len() + 4);
    frame.extend_from_slice(&u32::try_from(body.len()).map_err(io::Error::other)?.to_be_bytes());
    frame.extend_from_slice(&body);
    let mut attached = fds;
    let mut sent = 0;
    while sent < frame.len() {
        match fd_passing::send(socket, &frame[sent..], attached, MsgFlags::MSG_DONTWAIT) {
            Ok(n) => sent += n,
            Err(Errno::EINTR) => continue,
            Err(e) => return Err(e.into()),
        }
        attached = &[];
    }
    Ok(())
}

/// Collects frames and descriptors from a non-blocking socket.
#[derive(Default)]
pub struct FrameReader {
    bytes: Vec<u8>,
    /// The descriptors received so far, for the caller to take.
    pub fds: Vec<OwnedFd>,
}

impl FrameReader {
    /// Reads available data. Returns `Ok(false)` at EOF, and `WouldBlock` if there is none.
    pub fn fill(&mut self, socket: BorrowedFd) -> io::Result<bool> {
        let mut chunk = [0u8; READ_CHUNK_BYTES];
        let (n, fds) = fd_passing::receive(socket, &mut chunk, MsgFlags::MSG_DONTWAIT)?;
        self.fds.extend(fds);
        if self.fds.len() > MAX_FDS {
            return Err(io::Error::other("too many file descriptors in a message"));
        }
        self.bytes.extend_from_slice(&chunk[..n]);
        Ok(n > 0)
    }

    /// The next whole frame.
    pub fn next_message<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let Some(head) = self.bytes.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_be_bytes(*head) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::other("a frame is too long"));
        }
        if self.bytes.len() < 4 + length {
            return Ok(None);
        }
        let message = serde_json::from_slice(&self.bytes[4..4 + length]).map_err(io::Error::other);
        self.bytes.drain(..4 + length);
        if self.bytes.is_empty() {
            // Free the buffer's memory.
            self.bytes = Vec::new();
        }
        message.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::{AsFd, AsRawFd};
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::protocol::Request;

    #[test]
    fn frames_and_descriptors_arrive_together() {
        let (a, b) = UnixStream::pair().unwrap();
        let (mut reader, writer) = std::io::pipe().unwrap();
        send(a.as_fd(), &Request::Start { container: "c-0".into() }, &[]).unwrap();
        send(a.as_fd(), &Request::Status, &[writer.as_raw_fd()]).unwrap();
        drop(writer);
        let mut frames = FrameReader::default();
        let mut requests = Vec::new();
        while requests.len() < 2 {
            assert!(frames.fill(b.as_fd()).unwrap());
            while let Some(request) = frames.next_message::<Request>().unwrap() {
                requests.push(request);
            }
        }
        assert!(matches!(&requests[0], Request::Start { container } if container == "c-0"));
        assert!(matches!(requests[1], Request::Status));
        let mut received_pipe = std::fs::File::from(frames.fds.pop().unwrap());
        received_pipe.write_all(b"hello").unwrap();
        drop(received_pipe);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "hello");
    }

    #[test]
    fn rejects_oversized_frame() {
        let (mut a, b) = UnixStream::pair().unwrap();
        a.write_all(&u32::MAX.to_be_bytes()).unwrap();
        let mut frames = FrameReader::default();
        assert!(frames.fill(b.as_fd()).unwrap());
        assert!(frames.next_message::<Request>().is_err());
    }
}
