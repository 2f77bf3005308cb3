//! Knot DNS on a host of its own. A TSIG key may change the TXT records of its zones.

use std::{fs, path::PathBuf};

use anyhow::Result;
use e2e::{
    Cluster,
    host::{Host, Running},
    tools,
    wait::{seconds, wait},
};

pub const ADDRESS: &str = "10.77.0.53";
pub const KEY_NAME: &str = "minik8s";
pub const SECRET: &str = "dGhlIFRTSUcga2V5IG9mIHRoZSBETlMtMDEgdGVzdC4=";

pub struct Knot {
    host: Host,
    dir: PathBuf,
    _process: Running,
}

impl Knot {
    /// Serves one zone with these records, in the format of a zone file.
    pub fn start(cluster: &mut Cluster, zone: &str, records: &str) -> Result<Knot> {
        let host = cluster.network.host(&cluster.test, "ns", ADDRESS)?;
        let dir = cluster.path("knot");
        fs::create_dir(&dir)?;
        let path = dir.display();
        let config = format!(
            "
server:
  listen: {ADDRESS}@53
  rundir: {path}
database:
  storage: {path}
key:
  - id: {KEY_NAME}
    algorithm: hmac-sha256
    secret: {SECRET}
acl:
  - id: acme
    key: {KEY_NAME}
    action: update
    update-type: TXT
zone:
  - domain: {zone}
    file: {path}/zone
    acl: acme
"
        );
        fs::write(dir.join("knot.conf"), config)?;
        fs::write(dir.join("zone"), format!("@ SOA ns admin 1 60 60 600 60\n@ NS ns\nns A {ADDRESS}\n{records}"))?;
        let log = fs::File::create(dir.join("knot.log"))?;
        let mut command = host.command(&tools::find("knotd")?);
        command.arg("-c").arg(dir.join("knot.conf")).stdout(log.try_clone()?).stderr(log);
        let knot = Knot { host, dir, _process: Running(command.spawn()?) };
        wait("Knot", seconds(60), || Ok(knot.records("SOA")?.pop()))?;
        Ok(knot)
    }

    /// Returns one line for each record of this type.
    pub fn records(&self, record_type: &str) -> Result<Vec<String>> {
        let all = self.host.sh(&format!("knotc -s {}/knot.sock zone-read --", self.dir.display()))?;
        Ok(all.lines().filter(|line| line.contains(&format!(" {record_type} "))).map(str::to_owned).collect())
    }
}
