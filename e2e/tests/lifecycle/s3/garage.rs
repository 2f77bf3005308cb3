//! Garage on a test host, with the bucket, keys and port of [`S3`](super::S3).

use std::{fs, path::Path};

use anyhow::Result;
use e2e::{
    host::{Host, Running},
    tools,
    wait::{seconds, wait},
};

use super::{ACCESS_KEY, DOMAIN, PORT, SECRET_KEY};

pub fn start(host: &Host, dir: &Path) -> Result<Running> {
    let config = format!(
        "metadata_dir = 'meta'
         data_dir = 'data'
         db_engine = 'sqlite'
         replication_factor = 1
         rpc_bind_addr = '127.0.0.1:3901'
         rpc_public_addr = '127.0.0.1:3901'
         rpc_secret = '{SECRET_KEY}'
         [s3_api]
         s3_region = 'us-east-1'
         api_bind_addr = '0.0.0.0:{PORT}'
         root_domain = '.{DOMAIN}'"
    );
    fs::create_dir(dir)?;
    fs::write(dir.join("garage.toml"), config)?;
    let program = tools::find("garage")?;
    let mut command = host.command(&program);
    command.args(["-c", "garage.toml", "server"]).current_dir(dir).env("RUST_LOG", "error");
    let process = Running(command.spawn()?);
    let garage = |arguments: &str| host.sh(&format!("cd {} && {program} -c garage.toml {arguments}", dir.display()));
    wait("ready Garage", seconds(120), || garage("status").map(Some))?;
    let node = garage("node id -q | cut -d@ -f1")?;
    garage(&format!("layout assign -z test -c 10G {node}"))?;
    garage("layout apply --version 1")?;
    garage(&format!("key import --yes {ACCESS_KEY} {SECRET_KEY}"))?;
    garage("bucket create backups")?;
    garage(&format!("bucket allow --read --write --key {ACCESS_KEY} backups"))?;
    Ok(process)
}
