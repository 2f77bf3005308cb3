//! When a running server must stop or restart.

use std::net::IpAddr;

use anyhow::Result;

use super::control_plane::ControlPlane;

/// Why a healthy server stops.
pub enum StopReason {
    /// Or a request of the updater.
    Signal,
    /// The cluster was restored or recovered without this server, which must rejoin it through this URL.
    Superseded(String),
    /// The machine's IP address changed to this one.
    IpChanged(IpAddr),
    /// The server must start again with other settings of the cluster.
    SettingsChanged,
}

/// Waits until the server must stop.
pub async fn wait_for_stop(
    control_plane: &mut ControlPlane,
    shutdown: impl Future<Output = Result<()>>,
) -> Result<StopReason> {
    let (superseded, ip_change) = (control_plane.server.superseded(), ip_changed(control_plane.detected_ip));
    tokio::select! {
        shutdown = shutdown => shutdown.map(|()| StopReason::Signal),
        error = control_plane.failed() => Err(error),
        url = superseded => Ok(StopReason::Superseded(url)),
        new_ip = ip_change => Ok(StopReason::IpChanged(new_ip)),
    }
}

/// Waits until the machine's IP address differs from the detected one. Never returns if the address was configured.
async fn ip_changed(detected_ip: Option<IpAddr>) -> IpAddr {
    match detected_ip {
        Some(from) => {
            netdata::host::monitor::wait_for_address_change(from, async || {
                apiserver::outgoing_address(netdata::Family::of(from))
            })
            .await
        }
        None => std::future::pending().await,
    }
}
