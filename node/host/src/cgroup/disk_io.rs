//! Reads the block I/O counters of a cgroup.

use std::{collections::BTreeMap, fs};

use super::{Cgroups, usage::stat_value};

/// A cgroup's cumulative I/O on one block device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl Cgroups {
    /// Returns the counters by device path, for the devices that the cgroup has used.
    pub fn disk_io(&self, path: &str) -> BTreeMap<String, DiskIo> {
        let read_v1 = |name: &str| self.read(path, &format!("blkio.throttle.{name}_recursive"));
        let devices = match self.is_unified() {
            true => parse_v2(&self.read(path, "io.stat")),
            false => parse_v1(&read_v1("io_serviced"), &read_v1("io_service_bytes")),
        };
        let used = devices.into_iter().filter(|(_, io)| *io != DiskIo::default());
        used.map(|(number, io)| (device_path(&number).unwrap_or(number), io)).collect()
    }
}

/// Parses lines such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4`.
fn parse_v2(text: &str) -> BTreeMap<String, DiskIo> {
    let device = |line: &str| {
        let value = |prefix: &str| line.split(' ').find_map(|field| field.strip_prefix(prefix)?.parse::<u64>().ok());
        let io = DiskIo {
            reads: value("rios=")?,
            writes: value("wios=")?,
            read_bytes: value("rbytes=")?,
            written_bytes: value("wbytes=")?,
        };
        // Some kernels omit the line end after a device without counters.
        let number = line.split(' ').rfind(|field| field.contains(':'))?;
        Some((number.to_owned(), io))
    };
    text.lines().filter_map(device).collect()
}

/// Parses two files with lines such as `8:0 Read 1`.
fn parse_v1(operations: &str, bytes: &str) -> BTreeMap<String, DiskIo> {
    let device = |line: &str| {
        let (number, _) = line.split_once(" Read ")?;
        let value = |text: &str, operation: &str| stat_value(text, &format!("{number} {operation}"));
        let io = DiskIo {
            reads: value(operations, "Read")?,
            writes: value(operations, "Write")?,
            read_bytes: value(bytes, "Read")?,
            written_bytes: value(bytes, "Write")?,
        };
        Some((number.to_owned(), io))
    };
    operations.lines().filter_map(device).collect()
}

/// Turns `8:0` into `/dev/sda`. Dashboards select devices by these names.
fn device_path(number: &str) -> Option<String> {
    let target = fs::read_link(format!("/sys/dev/block/{number}")).ok()?;
    Some(format!("/dev/{}", target.file_name()?.to_str()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fake::Tree;

    #[test]
    fn reads_counters_of_used_devices() {
        let v1 = Tree::v1(&["blkio"]);
        let file = |read: u64, write: u64| format!("0:12 Read 0\n0:12 Write 0\n0:1 Read {read}\n0:1 Write {write}\n");
        v1.write("blkio/a/blkio.throttle.io_serviced_recursive", &file(1, 2));
        v1.write("blkio/a/blkio.throttle.io_service_bytes_recursive", &file(30, 40));
        let v2 = Tree::v2("io");
        v2.write("a/io.stat", "0:3 \n0:2 0:1 rbytes=30 wbytes=40 rios=1 wios=2 dbytes=0 dios=0\n");
        let expected = DiskIo { reads: 1, writes: 2, read_bytes: 30, written_bytes: 40 };
        for tree in [v1, v2] {
            assert_eq!(tree.cgroups.disk_io("/a"), BTreeMap::from([("0:1".to_owned(), expected)]));
            assert!(tree.cgroups.disk_io("/missing").is_empty());
        }
    }
}
