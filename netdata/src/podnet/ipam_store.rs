//! Persists pod IP allocations across agent restarts.
//!
//! The files are `network/ips/<address>` in the run directory, so a reboot clears them along with the pods' network
//! namespaces.

use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use api::net::{cidr::Cidr, ip_family::Dual};
use nix::sys::statfs::{FsType, statfs};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use crate::{
    error::{Error, Result},
    podnet::ipam::Allocator,
};

/// `NSFS_MAGIC` from linux/magic.h.
const NSFS: FsType = FsType(0x6e73_6673);

/// The owner of an IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpRecord {
    pub pod_uid: String,
    pub netns: PathBuf,
}

/// The directory of allocation files.
#[derive(Clone, Debug)]
pub struct IpamStore {
    dir: PathBuf,
}

impl IpamStore {
    pub fn open(run_dir: &Path) -> Result<IpamStore> {
        let dir = run_dir.join("network/ips");
        fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
        Ok(IpamStore { dir })
    }

    /// Writes a record atomically. No fsync is needed, since a reboot invalidates it anyway.
    pub fn put(&self, ip: IpAddr, record: &IpRecord) -> Result<()> {
        let path = self.dir.join(ip.to_string());
        let temp = self.dir.join(format!(".{ip}"));
        let bytes = serde_json::to_vec(record).unwrap_or_default();
        AtomicFile::new(&path)
            .temp_path(temp)
            .mode(0o644)
            .without_sync()
            .write(bytes)
            .map_err(Error::file("write", &path))
    }

    pub fn get(&self, ip: IpAddr) -> Option<IpRecord> {
        serde_json::from_slice(&fs::read(self.dir.join(ip.to_string())).ok()?).ok()
    }

    pub fn remove(&self, ip: IpAddr) -> Result<()> {
        let path = self.dir.join(ip.to_string());
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::file("remove", &path)(e)),
            _ => Ok(()),
        }
    }

    /// Removes all records. A pod re-created in another network reuses its namespace path and would otherwise appear
    /// attached.
    pub fn clear(self) -> Result<()> {
        fs::remove_dir_all(&self.dir).map_err(Error::file("remove", &self.dir))
    }

    /// Builds an allocator from the records whose network namespace still exists, and deletes the rest.
    pub fn restore(&self, pod_cidrs: Dual<Cidr>) -> Result<Allocator> {
        let mut allocator = Allocator::new(pod_cidrs);
        let entries = fs::read_dir(&self.dir).map_err(Error::file("read", &self.dir))?;
        for entry in entries {
            let path = entry.map_err(Error::file("read", &self.dir))?.path();
            let ip = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
            let record = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<IpRecord>(&bytes).ok());
            let live = match (ip, &record) {
                (Some(ip), Some(record)) => is_netns(&record.netns) && allocator.adopt(ip, &record.pod_uid),
                _ => false,
            };
            if !live {
                fs::remove_file(&path).map_err(Error::file("remove", &path))?;
            }
        }
        Ok(allocator)
    }
}

/// Returns whether a namespace is mounted at `path`. The empty mount point outlives it.
pub fn is_netns(path: &Path) -> bool {
    statfs(path).is_ok_and(|stat| stat.filesystem_type() == NSFS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_only_ips_with_live_namespaces() {
        let dir = std::env::temp_dir().join(format!("minik8s-ips-{}", std::process::id()));
        let records = IpamStore::open(&dir).unwrap();
        let put = |last: u8, uid: &str, netns: &str| {
            let record = IpRecord { pod_uid: uid.into(), netns: netns.into() };
            records.put([10, 244, 1, last].into(), &record).unwrap();
        };
        put(3, "alive", "/proc/self/ns/net");
        put(4, "dead", "/nowhere");
        put(5, "no-namespace-any-more", "/etc/hostname");
        put(200, "of-another-network", "/proc/self/ns/net");
        fs::write(records.dir.join("10.244.1.6"), "torn").unwrap();

        let mut allocator = records.restore("10.244.1.0/29".parse().unwrap()).unwrap();
        assert_eq!(allocator.get("alive"), Some([10, 244, 1, 3].into()));
        assert_eq!(records.get([10, 244, 1, 3].into()).map(|record| record.pod_uid).as_deref(), Some("alive"));
        assert_eq!(allocator.get("dead"), None);
        assert_eq!(allocator.allocate("new").unwrap(), IpAddr::from([10, 244, 1, 4]));
        assert_eq!(fs::read_dir(&records.dir).unwrap().count(), 1);
        records.remove([10, 244, 1, 3].into()).unwrap();
        records.remove([10, 244, 1, 3].into()).unwrap();
        fs::remove_dir_all(&dir).unwrap();
    }
}
