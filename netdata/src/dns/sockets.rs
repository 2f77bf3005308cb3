//! The sockets of cluster DNS, which stay open from one agent to the next.

use std::{
    io::{self, ErrorKind},
    net::{self, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    net::{TcpListener, UdpSocket},
    time::sleep,
};

use super::{settings::Settings, standby::control};
use crate::error::{Error, Result};

/// With `BIND_RETRY_INTERVAL`, binding is retried for one second in total while the address is in use, either by an
/// exiting agent or by a forked child that holds its sockets until it execs.
const BIND_ATTEMPTS: usize = 50;
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Both are non-blocking.
pub struct Sockets {
    pub udp: net::UdpSocket,
    pub tcp: net::TcpListener,
}

impl Sockets {
    /// Binds the address, which must be assigned to this host, or gets its sockets from the standby process.
    pub async fn open(settings: &Settings) -> Result<Sockets> {
        let address = settings.listen_address();
        // Bind first: a standby process in another network namespace has sockets that no query reaches.
        let mut bound = Sockets::bind(address).await;
        if is_in_use(&bound) {
            match control::get_sockets(&settings.run_dir).await {
                Ok(sockets) if sockets.udp.local_addr().is_ok_and(|local| local == address) => return Ok(sockets),
                _ => control::stop(&settings.run_dir).await,
            }
        }
        for _ in 1..BIND_ATTEMPTS {
            if !is_in_use(&bound) {
                break;
            }
            sleep(BIND_RETRY_INTERVAL).await;
            bound = Sockets::bind(address).await;
        }
        bound
    }

    async fn bind(address: SocketAddr) -> Result<Sockets> {
        let udp = UdpSocket::bind(address).await.and_then(UdpSocket::into_std).map_err(listen_error(address, "UDP"))?;
        let tcp =
            TcpListener::bind(address).await.and_then(TcpListener::into_std).map_err(listen_error(address, "TCP"))?;
        Ok(Sockets { udp, tcp })
    }
}

pub fn listen_error(address: SocketAddr, protocol: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::DnsListen { address, protocol, source: Arc::new(source) }
}

fn is_in_use(bound: &Result<Sockets>) -> bool {
    matches!(bound, Err(Error::DnsListen { source, .. }) if source.kind() == ErrorKind::AddrInUse)
}
