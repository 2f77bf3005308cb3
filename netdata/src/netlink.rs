//! A blocking request and dump client for netfilter and generic netlink. The `netlink-packet-*` crates encode the
//! messages; route netlink goes through `rtnetlink`.

use std::{io, iter};

use nix::sys::{
    socket::{setsockopt, sockopt},
    time::TimeVal,
};
use rtnetlink::{
    packet_core::{
        DoneBuffer, NLA_HEADER_SIZE, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_ALIGNTO, NLMSG_DONE, NLMSG_ERROR,
        NetlinkBuffer, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
        NlaBuffer, NlasIterator, Parseable,
    },
    sys,
};

/// The largest dump message that the kernel sends.
pub const RECV_BUFFER_BYTES: usize = 64 * 1024;

/// The kernel normally responds within microseconds.
const RECV_TIMEOUT: TimeVal = TimeVal::new(5, 0);

/// The size of both `nfgenmsg` and `genlmsghdr`, which precede the attributes.
const FAMILY_HEADER_BYTES: usize = 4;

/// A socket in the network namespace of the thread that opened it.
pub struct Socket(sys::Socket);

impl Socket {
    /// Opens a socket for one of [`sys::protocols`].
    pub fn open(protocol: isize) -> io::Result<Socket> {
        let socket = sys::Socket::new(protocol)?;
        setsockopt(&socket, sockopt::ReceiveTimeout, &RECV_TIMEOUT)?;
        Ok(Socket(socket))
    }

    /// Sends a request and passes each response to `on_message`, until the kernel acknowledges the request.
    pub fn request(&self, request: impl NetlinkSerializable, on_message: impl FnMut(Message<'_>)) -> io::Result<()> {
        self.send(request, NLM_F_ACK)?;
        self.receive(on_message)
    }

    /// Requests a dump and passes each of its messages to `on_message`.
    pub fn dump(&self, request: impl NetlinkSerializable, on_message: impl FnMut(Message<'_>)) -> io::Result<()> {
        self.send(request, NLM_F_DUMP)?;
        self.receive(on_message)
    }

    /// Sends a request between the two messages that delimit an nfnetlink transaction, and waits for its result.
    pub fn transaction<T: NetlinkSerializable>(&self, begin: T, request: T, end: T) -> io::Result<()> {
        let datagram = [encode(begin, 0), encode(request, NLM_F_ACK), encode(end, 0)].concat();
        self.0.send_to(&datagram, &sys::SocketAddr::new(0, 0), 0)?;
        self.receive(|_| {})
    }

    /// Sends requests and ignores their results. Consumes the socket, since an unread error would be mistaken for the
    /// response to a later request.
    pub fn send_and_close(self, requests: impl IntoIterator<Item = impl NetlinkSerializable>) -> io::Result<()> {
        requests.into_iter().try_for_each(|request| self.send(request, 0))
    }

    fn send(&self, request: impl NetlinkSerializable, flags: u16) -> io::Result<()> {
        self.0.send_to(&encode(request, flags), &sys::SocketAddr::new(0, 0), 0).map(drop)
    }

    fn receive(&self, mut on_message: impl FnMut(Message<'_>)) -> io::Result<()> {
        let mut datagram = Vec::with_capacity(RECV_BUFFER_BYTES);
        loop {
            datagram.clear();
            self.0.recv(&mut datagram, 0)?;
            for message in messages(&datagram) {
                if let NLMSG_DONE | NLMSG_ERROR = message.header.message_type {
                    // Both begin with the error code. The rest of an error echoes the request, which may hold a key.
                    let code = DoneBuffer::new_checked(message.payload).map_or(0, |status| status.code());
                    return if code < 0 { Err(io::Error::from_raw_os_error(-code)) } else { Ok(()) };
                }
                on_message(message);
            }
        }
    }
}

/// A received message. It is parsed on demand, so that the caller decides whether an unparsable message fails a dump.
/// Not `Debug`, because a WireGuard dump holds the private key.
pub struct Message<'a> {
    pub header: NetlinkHeader,
    payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Parses the whole message. The error is discarded, because it may quote the payload.
    pub fn parse<T: NetlinkDeserializable>(&self) -> Option<T> {
        T::deserialize(&self.header, self.payload).ok()
    }

    /// Returns the encoded attributes, for messages that the crates do not parse completely.
    pub fn attributes(&self) -> &'a [u8] {
        self.payload.get(FAMILY_HEADER_BYTES..).unwrap_or_default()
    }
}

/// Encodes a request with its netlink header.
pub fn encode(request: impl NetlinkSerializable, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

/// Splits a datagram into its messages. Stops at a truncated one.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    iter::from_fn(move || {
        let header = NetlinkHeader::parse(&NetlinkBuffer::new_checked(&datagram).ok()?).ok()?;
        let payload = NetlinkBuffer::new(datagram).payload();
        let length = usize::try_from(header.length).ok()?.next_multiple_of(NLMSG_ALIGNTO.into());
        datagram = datagram.get(length..).unwrap_or_default();
        Some(Message { header, payload })
    })
}

/// Iterates over encoded attributes. Stops at a truncated one.
pub fn attributes(bytes: &[u8]) -> impl Iterator<Item = NlaBuffer<&[u8]>> {
    NlasIterator::new(bytes).map_while(Result::ok)
}

/// Returns the value of the attribute at `path`, which has one attribute type per level of nesting.
pub fn find_attribute<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, kind| {
        let attribute = attributes(bytes).find(|attribute| attribute.kind() == *kind)?;
        // `NlaBuffer::value` would borrow from `attribute`, not from `bytes`.
        attribute.into_inner().get(NLA_HEADER_SIZE..attribute.length().into())
    })
}

#[cfg(test)]
pub mod tests {
    use rtnetlink::packet_core::{DefaultNla, Emitable, NLA_F_NESTED};

    use super::*;

    /// Encodes an attribute.
    pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
        let attribute = DefaultNla::new(kind, value.to_vec());
        let mut bytes = vec![0; attribute.buffer_len()];
        attribute.emit(&mut bytes);
        bytes
    }

    /// Returns the message with the given type and payload.
    pub fn message(message_type: u16, payload: &[u8]) -> Message<'_> {
        let mut header = NetlinkHeader::default();
        header.message_type = message_type;
        Message { header, payload }
    }

    #[test]
    fn finds_nested_attributes() {
        let bytes = [attribute(1, b"ab\0"), attribute(2 | NLA_F_NESTED, &attribute(3, &[7]))].concat();
        assert_eq!(find_attribute(&bytes, &[1]), Some(&b"ab\0"[..]));
        assert_eq!(find_attribute(&bytes, &[2, 3]), Some(&[7][..]));
        assert_eq!(find_attribute(&bytes, &[3]), None);
        assert_eq!(find_attribute(&bytes[..6], &[1]), None, "a truncated attribute is skipped");
    }

    #[test]
    fn splits_datagram_at_padded_lengths() {
        let header = |length: u32, kind: u16| [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10]].concat();
        let datagram = [header(17, 20), vec![7, 0, 0, 0], header(16, 21), header(32, 22)].concat();
        let split: Vec<_> = messages(&datagram).map(|message| (message.header.message_type, message.payload)).collect();
        assert_eq!(split, [(20, &[7][..]), (21, &[][..])]);
    }
}
