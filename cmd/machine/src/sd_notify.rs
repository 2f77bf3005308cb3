//! Notifications for systemd (`sd_notify(3)`).

use std::{
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
};

pub fn ready() {
    send("READY=1");
}

pub fn keep_alive() {
    send("WATCHDOG=1");
}

/// Does nothing if `NOTIFY_SOCKET` is not set.
fn send(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = notify(&socket, state.as_bytes()) {
        tracing::warn!(%error, ?socket, state, "failed to notify the service manager");
    }
}

fn notify(socket: &OsStr, state: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let name = format!("minik8s-test-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name).expect("a name");
        for (listener, socket) in [
            (UnixDatagram::bind(&path), path.clone().into_os_string()),
            (UnixDatagram::bind_addr(&abstract_address), format!("@{name}").into()),
        ] {
            notify(&socket, b"READY=1").expect("send the notification");
            let mut received = [0; 16];
            let length = listener.expect("a socket").recv(&mut received).expect("receive the notification");
            assert_eq!(&received[..length], b"READY=1");
        }
        assert!(notify(OsStr::new("/none/notify"), b"READY=1").is_err());
    }
}
