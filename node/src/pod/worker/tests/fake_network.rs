//! A fake pod network.

use futures_util::future::BoxFuture;
use netdata::podnet::cni::{NetworkMode, PodNetworkStatus};

use super::*;

/// A network whose pod CIDR can change. Every pod gets address 9 of it, such as 10.244.0.9.
pub struct FakeNetwork(pub watch::Sender<Option<Dual<Cidr>>>);

impl PodNetwork for FakeNetwork {
    fn attach<'a>(&'a self, _: PathBuf, _: &'a Pod) -> BackendFuture<'a, Vec<IpAddr>, String> {
        let range = self.0.borrow().unwrap_or(INITIAL_CIDR.parse().expect("a range"));
        let ips: Vec<IpAddr> = range.iter().filter_map(|range| range.nth(9)).collect();
        Box::pin(async move { Ok(ips) })
    }

    fn detach(&self, _: String) -> BackendFuture<'_, (), String> {
        Box::pin(async { Ok(()) })
    }

    fn mode(&self) -> NetworkMode {
        NetworkMode::Bridge
    }

    fn check<'a>(&'a self, _: &'a str) -> BoxFuture<'a, PodNetworkStatus> {
        Box::pin(async { PodNetworkStatus::Connected })
    }

    fn pod_cidrs(&self) -> watch::Receiver<Option<Dual<Cidr>>> {
        self.0.subscribe()
    }
}
