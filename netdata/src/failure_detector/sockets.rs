//! Sends probes and collects their answers, without ever blocking.
//!
//! The peer's kernel answers both kinds: an ICMP echo request (RFC 792, RFC 4443), and a TCP SYN, to which a reset is
//! an answer too.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind},
    iter,
    net::{IpAddr, UdpSocket},
    time::Duration,
};

use api::net::ip_family::Family;
use nix::libc::{BPF_B, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::failure_detector::detector::Probe;

/// More than a receive buffer holds. Only a flood reaches it.
const MAX_REPLIES_PER_READ: usize = 4096;

pub struct Sockets {
    /// `None` if raw sockets are forbidden. Every peer then looks like one that ignores pings.
    echo: Option<EchoSocket>,
    /// The TCP probes of the open rounds.
    connections: Vec<(IpAddr, Socket)>,
}

impl Sockets {
    pub fn open(family: Family) -> Sockets {
        let echo = EchoSocket::open(family);
        if let Err(error) = &echo {
            tracing::warn!(%error, "failed to open an ICMP socket; probing other nodes by TCP only");
        }
        Sockets { echo: echo.ok(), connections: Vec::new() }
    }

    /// Fails only for lack of buffers or file descriptors. Other errors, such as a missing route, mean that the peer is
    /// unreachable, so they count as a lost probe.
    pub fn send(&mut self, Probe { address, with_tcp }: Probe) -> io::Result<()> {
        if let Some(echo) = &self.echo
            && let Err(error) = echo.socket.send_to(&echo.request, (address.ip(), 0))
            && error.kind() == ErrorKind::WouldBlock
        {
            return Err(error);
        }
        if with_tcp {
            let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
            // Closing with a reset takes one packet, and leaves no socket in TIME_WAIT.
            socket.set_linger(Some(Duration::ZERO))?;
            _ = socket.connect(&address.into());
            self.connections.push((address.ip(), socket));
        }
        Ok(())
    }

    /// Returns the IPs that have answered since the last call.
    pub fn answers(&self) -> BTreeSet<IpAddr> {
        let mut answers = self.echo.as_ref().map(EchoSocket::replies).unwrap_or_default();
        answers.extend(self.connections.iter().filter(|(_, socket)| is_answered(socket)).map(|(ip, _)| *ip));
        answers
    }

    /// Closes the connections to all other IPs.
    pub fn retain(&mut self, awaited: &BTreeSet<IpAddr>) {
        self.connections.retain(|(ip, _)| awaited.contains(ip));
    }
}

fn is_answered(socket: &Socket) -> bool {
    let is_reset = |error: io::Error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset);
    socket.peer_addr().is_ok() || socket.take_error().ok().flatten().is_some_and(is_reset)
}

/// A raw socket that receives only the replies to its own requests.
///
/// Their identifier and sequence number form a random token, which the kernel checks. Pods never see it, so they can
/// neither forge a reply nor fill the receive buffer.
struct EchoSocket {
    socket: UdpSocket,
    request: Vec<u8>,
}

impl EchoSocket {
    #[expect(clippy::disallowed_methods, reason = "the shell draws the token")]
    fn open(family: Family) -> io::Result<EchoSocket> {
        let token = RandomState::new().hash_one("token") as u32;
        let (domain, protocol, request_type, reply_type) = match family {
            Family::V4 => (Domain::IPV4, Protocol::ICMPV4, 8, 0),
            Family::V6 => (Domain::IPV6, Protocol::ICMPV6, 128, 129),
        };
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
        socket.attach_filter(&reply_filter(family, reply_type, token))?;
        let echo = EchoSocket { socket: socket.into(), request: echo_request(request_type, token) };
        // Discard what arrived before the filter.
        echo.replies();
        Ok(echo)
    }

    fn replies(&self) -> BTreeSet<IpAddr> {
        let received = iter::from_fn(|| self.socket.recv_from(&mut [0]).ok());
        received.take(MAX_REPLIES_PER_READ).map(|(_, sender)| sender.ip()).collect()
    }
}

/// Builds a request without data. For IPv6, the kernel replaces the checksum.
fn echo_request(request_type: u8, token: u32) -> Vec<u8> {
    let sum = (u32::from(request_type) << 8) + (token >> 16) + (token & 0xffff);
    // A ones' complement sum (RFC 1071) is the remainder of a division by 0xffff, except that it is never zero.
    let checksum = !(((sum - 1) % 0xffff + 1) as u16);
    [&[request_type, 0][..], &checksum.to_be_bytes(), &token.to_be_bytes()].concat()
}

/// Returns a classic BPF program that accepts only echo replies with the token.
fn reply_filter(family: Family, reply_type: u32, token: u32) -> [SockFilter; 7] {
    const TOKEN_OFFSET: u32 = 4;
    let statement = |code: u32, value: u32| SockFilter::new(code as u16, 0, 0, value);
    let skip_unless = |value: u32, count: u8| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, count, value);
    // Only an IPv4 socket sees the IP header.
    let header_length = if family == Family::V4 { BPF_B | BPF_MSH } else { BPF_IMM };
    [
        statement(BPF_LDX | header_length, 0),
        statement(BPF_LD | BPF_B | BPF_IND, 0),
        skip_unless(reply_type, 3),
        statement(BPF_LD | BPF_W | BPF_IND, TOKEN_OFFSET),
        skip_unless(token, 1),
        statement(BPF_RET, u32::MAX),
        statement(BPF_RET, 0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_folds_the_carry() {
        assert_eq!(echo_request(8, 0x0001_0002), [8, 0, 0xf7, 0xfc, 0, 1, 0, 2]);
        assert_eq!(echo_request(8, 0xffff_f800), [8, 0, 0xff, 0xfe, 0xff, 0xff, 0xf8, 0]);
    }
}
