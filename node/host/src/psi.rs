//! Pressure stall information (PSI) of the host and of cgroups. It serializes as in the Summary API. Touches no disk.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Psi {
    pub cpu: PsiStats,
    pub memory: PsiStats,
    pub io: PsiStats,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct PsiStats {
    /// At least one task waited for the resource.
    pub some: PsiData,
    /// All tasks that were not idle waited for it.
    pub full: PsiData,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct PsiData {
    /// In microseconds, which the kubelet passes on from cAdvisor too.
    pub total: u64,
    /// Percentages of the last 10, 60 and 300 seconds.
    pub avg10: f64,
    pub avg60: f64,
    pub avg300: f64,
}

impl Psi {
    /// Returns `None` if the kernel lacks PSI, or has it disabled.
    pub fn of_host() -> Option<Psi> {
        Psi::read(|resource| Path::new("/proc/pressure").join(resource))
    }

    pub(super) fn of_cgroup(dir: &Path) -> Option<Psi> {
        Psi::read(|resource| dir.join(format!("{resource}.pressure")))
    }

    fn read(path: impl Fn(&str) -> PathBuf) -> Option<Psi> {
        let stats = |resource: &str| {
            let text = fs::read_to_string(path(resource)).ok()?;
            // The CPU has no `full` line before Linux 5.13.
            let full = PsiData::parse(&text, "full").unwrap_or_default();
            Some(PsiStats { some: PsiData::parse(&text, "some")?, full })
        };
        Some(Psi { cpu: stats("cpu")?, memory: stats("memory")?, io: stats("io")? })
    }
}

impl PsiData {
    pub fn seconds(&self) -> f64 {
        self.total as f64 / 1e6
    }

    fn parse(text: &str, kind: &str) -> Option<PsiData> {
        let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
        let field = |prefix: &str| line.split(' ').find_map(|field| field.strip_prefix(prefix));
        Some(PsiData {
            total: field("total=")?.parse().ok()?,
            avg10: field("avg10=")?.parse().ok()?,
            avg60: field("avg60=")?.parse().ok()?,
            avg300: field("avg300=")?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fake::Tree;

    #[test]
    fn reads_cgroup_pressure() {
        let tree = Tree::v2("cpu");
        assert_eq!(tree.cgroups.psi("/a"), None);
        let values = "avg10=1.50 avg60=2.00 avg300=0.25 total=";
        tree.write("a/cpu.pressure", &format!("some {values}1\n"));
        tree.write("a/memory.pressure", &format!("some {values}3\nfull {values}2\n"));
        tree.write("a/io.pressure", &format!("some {values}5\nfull {values}4\n"));
        let psi = tree.cgroups.psi("/a").expect("pressure");
        assert_eq!(psi.cpu.some, PsiData { total: 1, avg10: 1.5, avg60: 2.0, avg300: 0.25 });
        assert_eq!([psi.cpu.full.total, psi.memory.full.total, psi.io.some.total], [0, 2, 5]);
    }
}
