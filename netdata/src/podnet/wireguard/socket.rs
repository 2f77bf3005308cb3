//! A blocking generic netlink client (linux/genetlink.h) for WireGuard.

use std::io;

use netlink_packet_generic::{
    GenlFamily, GenlMessage,
    ctrl::{GenlCtrl, GenlCtrlCmd, nlas::GenlCtrlAttrs},
};
use netlink_packet_wireguard::WireguardMessage;
use nix::errno::Errno;
use rtnetlink::{packet_core::Parseable, sys::protocols::NETLINK_GENERIC};

use super::messages::{Device, Request};
use crate::netlink;

/// Operates in the network namespace of the thread that opened it.
pub struct Socket {
    socket: netlink::Socket,
    family_id: u16,
}

impl Socket {
    /// Autoloads the kernel module. Fails with [`io::ErrorKind::NotFound`] if it is unavailable.
    pub fn open() -> io::Result<Socket> {
        let socket = netlink::Socket::open(NETLINK_GENERIC)?;
        let family_id = resolve_family(&socket, WireguardMessage::family_name())?;
        Ok(Socket { socket, family_id })
    }

    pub fn get(&self, name: &str) -> io::Result<Device> {
        let (mut device, mut is_complete) = (Device::default(), true);
        self.socket.dump(Request::get_device(name).into_message(self.family_id), |message| {
            match message.parse::<GenlMessage<WireguardMessage>>() {
                Some(message) => device.merge(message.payload),
                None => is_complete = false,
            }
        })?;
        // With a partial list, the peer of a deleted node might never be removed.
        if is_complete { Ok(device) } else { Err(Errno::EBADMSG.into()) }
    }

    pub fn set(&self, request: Request) -> io::Result<()> {
        self.socket.request(request.into_message(self.family_id), |_| ())
    }
}

fn resolve_family(socket: &netlink::Socket, name: &str) -> io::Result<u16> {
    let query = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![GenlCtrlAttrs::FamilyName(name.to_owned())] };
    let mut family_id = None;
    socket.request(GenlMessage::from_payload(query), |response| {
        // Parsing the whole response would fail on any attribute that a later kernel adds.
        for attribute in netlink::attributes(response.attributes()) {
            if let Ok(GenlCtrlAttrs::FamilyId(id)) = GenlCtrlAttrs::parse(&attribute) {
                family_id = Some(id);
            }
        }
    })?;
    family_id.ok_or_else(|| Errno::ENOENT.into())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    /// Uses the control family, since the kernel may lack WireGuard.
    #[test]
    fn resolves_family_ids() {
        let test = || {
            if unshare(CloneFlags::CLONE_NEWNET).is_err() {
                return eprintln!("skipped: creating a network namespace needs root");
            }
            let socket = netlink::Socket::open(NETLINK_GENERIC).unwrap();
            assert_eq!(resolve_family(&socket, "no-such-family").unwrap_err().kind(), io::ErrorKind::NotFound);
            // The control family has the fixed ID `GENL_ID_CTRL`.
            assert_eq!(resolve_family(&socket, GenlCtrl::family_name()).unwrap(), 0x10);
        };
        thread::spawn(test).join().unwrap();
    }
}
