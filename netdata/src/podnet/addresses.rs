//! Allocates the IPs of this node's pods, and keeps the allocator and the records on disk in step.

use std::{net::IpAddr, path::Path};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, HasIpFamily},
};
use parking_lot::{Mutex, MutexGuard};

use super::{
    ipam::{self, Allocator},
    ipam_store::{IpRecord, IpamStore},
};
use crate::{
    error::{Error, Result},
    host::listeners,
    trace::{Listeners, Packet},
};

/// Pod IP allocations and their on-disk records.
pub struct Addresses {
    records: IpamStore,
    /// None until the node has a network.
    allocator: Mutex<Option<Allocator>>,
}

impl Addresses {
    pub fn open(run_dir: &Path) -> Result<Addresses> {
        Ok(Addresses { records: IpamStore::open(run_dir)?, allocator: Mutex::new(None) })
    }

    pub fn lock(&self) -> MutexGuard<'_, Option<Allocator>> {
        self.allocator.lock()
    }

    /// Loads the records on first use and after a podCIDR change.
    pub fn load(&self, pod_cidrs: Dual<Cidr>) -> Result<()> {
        let mut allocator = self.lock();
        if allocator.as_ref().is_none_or(|allocator| allocator.pod_cidrs() != pod_cidrs) {
            *allocator = Some(self.records.restore(pod_cidrs)?);
        }
        Ok(())
    }

    /// Finds the listeners at a packet's destination, in a local pod or on the host.
    pub fn find_listeners(&self, pod_cidrs: Dual<Cidr>, packet: &Packet) -> Listeners {
        let ip = packet.to.ip();
        // Records are keyed by the pod's primary IP, which has the same offset as `ip` in its podCIDR.
        let offset = pod_cidrs.get(ip.family()).and_then(|cidr| cidr.index_of(ip));
        let primary_ip = offset
            .filter(|offset| ipam::offsets(pod_cidrs).contains(offset))
            .map(|offset| ipam::ips_at_offset(pod_cidrs, offset).first());
        let record = primary_ip.map(|ip| self.records.get(ip));
        // The address is a pod address of this node, but no pod has it.
        if record == Some(None) {
            return Listeners::NoPod;
        }
        let netns = record.flatten().map(|record| record.netns);
        let listening = listeners::listening_addresses(netns.as_deref(), packet.protocol, packet.to.port());
        listening.map_or(Listeners::Unknown, Listeners::At)
    }

    pub fn allocate(&self, pod_cidrs: Dual<Cidr>, netns: &Path, pod_uid: &str) -> Result<IpAddr> {
        self.load(pod_cidrs)?;
        let ip = match self.lock().as_mut() {
            Some(allocator) => allocator.allocate(pod_uid)?,
            None => return Err(Error::Stopped),
        };
        let record = IpRecord { pod_uid: pod_uid.to_owned(), netns: netns.to_owned() };
        self.records.put(ip, &record)?;
        Ok(ip)
    }

    pub fn free(&self, ip: IpAddr) -> Result<()> {
        self.records.remove(ip)?;
        if let Some(allocator) = self.lock().as_mut() {
            allocator.free(ip);
        }
        Ok(())
    }
}
