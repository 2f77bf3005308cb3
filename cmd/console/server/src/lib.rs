//! `minik8s console`: serves the web console on loopback. Every request to the cluster is the kubeconfig user's.
//!
//! - [`routes`] applies the [`guard`] and the [`login`] to each request, and serves the page's [`assets`]
//! - [`relay`] and [`streams`] pass requests for an [`api_path`] to the API server
//! - [`reports`] and [`usage`] answer `/console/*`
//! - [`activity`] controls what outlives a tab: [`operations`] and each [`port_forward`]

mod activity;
mod api_path;
pub mod assets;
mod guard;
mod jobs;
mod listener;
mod login;
mod port_forward;
pub mod relay;
mod reports;
mod response;
mod routes;
mod streams;
#[cfg(test)]
mod tests;
mod usage;

use std::{
    io::BufRead,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use netdata::dev::network::Network;
use nix::sys::signal::{SigSet, Signal};
use parking_lot::{Mutex, MutexGuard};
use reqwest::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::{jobs::Operations, login::Logins, port_forward::Forwards, response::Failure};
use crate::admin_client::{AdminClient, Transport};

/// One for each tab and each shell. Each takes two file descriptors, of usually 1,024.
const MAX_WEBSOCKETS: usize = 128;
/// How often a background job checks whether it may read from the terminal.
const INPUT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub struct Console {
    address: SocketAddr,
    pub client: AdminClient,
    relay_client: AdminClient,
    /// Where a server on this machine keeps its data. It may be missing, or belong to another cluster.
    data_dir: PathBuf,
    logins: Mutex<Logins>,
    websockets: Arc<Semaphore>,
    pub operations: Operations,
    forwards: Forwards,
}

impl Console {
    /// Serves the console until the process ends.
    pub fn start(client: AdminClient, data_dir: PathBuf, network: &Network, port: Option<u16>) -> Result<Arc<Console>> {
        ensure!(assets::is_bundled(), assets::NOT_BUNDLED);
        Console::serve(client, data_dir, network, port)
    }

    /// Returns a URL with a new one-time code. Browsers never send the fragment, so no log or referrer has it.
    pub fn login_url(&self) -> String {
        let code = login::random_secret();
        self.logins().add_code(&code, Instant::now());
        format!("http://{}/#code={code}", self.address)
    }

    /// Prints a new login URL for each line of standard input.
    pub fn print_url_on_enter(self: Arc<Console>) {
        std::thread::spawn(move || {
            // A read by a background job then fails, instead of stopping the process.
            if SigSet::from(Signal::SIGTTIN).thread_block().is_err() {
                return;
            }
            loop {
                match std::io::stdin().lock().skip_until(b'\n') {
                    Ok(1..) => println!("{}", self.login_url()),
                    Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => {
                        std::thread::sleep(INPUT_RETRY_INTERVAL)
                    }
                    Ok(0) | Err(_) => return,
                }
            }
        });
    }

    fn serve(client: AdminClient, data_dir: PathBuf, network: &Network, port: Option<u16>) -> Result<Arc<Console>> {
        let listener = listener::bind(network, port)?;
        let console = Arc::new(Console {
            address: listener.local_addr()?,
            relay_client: client.with_transport(Transport::Http1)?,
            client,
            data_dir,
            logins: Mutex::default(),
            websockets: Arc::new(Semaphore::new(MAX_WEBSOCKETS)),
            operations: Operations::new(),
            forwards: Forwards::new(network.clone()),
        });
        tokio::spawn(listener::serve(network.listener(listener)?, console.clone()));
        Ok(console)
    }

    fn logins(&self) -> MutexGuard<'_, Logins> {
        self.logins.lock()
    }

    fn websocket_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let refusal = |_| Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many tabs and shells are open: close some");
        self.websockets.clone().try_acquire_owned().map_err(refusal)
    }
}
