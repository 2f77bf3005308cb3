//! Two servers with nodes, an agent, a bucket and a development cluster. Uses only what 0.3.0 has too.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    cluster::remove_node,
    dev_machine::Machine,
    images,
    servers::Server,
    wait::{seconds, wait},
};

use super::{
    disk,
    needles::{Needles, Scope, marker},
    processes::{Sampler, Targets},
    search::{CONTROL, Finding, Place, Search},
    secrets, viewer,
};
use crate::{
    backup::Backups,
    s3::{ACCESS_KEY, S3, SECRET_KEY},
    upgrade::run as run_on_server,
};

const SERVERS: [&str; 2] = ["m", "s1"];
const MACHINES: [&str; 3] = ["m", "s1", "a"];
const LOGS: [&str; 6] = ["server.log", "s1.log", "a.log", "commands.log", "backup.log", "dev-start.log"];
/// Where the user has put a snapshot and a backup.
const SAVED_DIRS: [&str; 2] = ["saved", "repository"];
const AGENT_SECRET: &str = "the shared secret of agents";
const FIRST_HELM_VALUE: &str = "a value that the error of a deleted Helm Job quotes";

/// Runs the clusters with `binary`, upgrades them to `upgrade` halfway, and returns the secrets that can be found.
/// What `binary` has logged or uploaded before an upgrade does not count.
pub fn run(test: &str, binary: &Path, upgrade: Option<&Path>) -> Result<Vec<Finding>> {
    let mut needles = Needles::default();
    let mut dev = Machine::new(&format!("{test}-dev"))?;
    binary.clone_into(&mut dev.binary);
    let mut cluster = Cluster::start_binary(test, &[], binary.to_owned(), &[])?;
    let _server_nodes = ServerNodes(cluster.dir.path().to_owned());
    let s3 = S3::start(&cluster.client_host)?;
    let backups = Backups::in_directory(&cluster)?;
    let mut sampler = Sampler::start(targets(&cluster, &dev));

    needles.add("the backup passphrase", Scope::Everywhere, fs::read(cluster.path("passphrase"))?.trim_ascii());
    needles.add("the S3 secret key", Scope::Everywhere, SECRET_KEY.as_bytes());
    needles.mark(AGENT_SECRET, Scope::Everywhere);
    let mut second = join_machines(&mut cluster, &s3)?;
    for command in ["token", "token create"] {
        let output = run_on_server(&cluster, &format!("$M {command} --data-dir m 2>>commands.log"))?;
        ensure!(needles.add_credentials(&format!("the result of `{command}`"), &output)? > 0, "{command}: no token");
    }

    let manifest = secrets::manifest(&cluster, &mut needles)?;
    cluster.apply(&manifest)?;
    start_dev(&cluster, &dev)?;
    deploy_to_dev(&dev, &manifest)?;
    let _repository = secrets::create_helm_chart(&cluster)?;
    secrets::fail_helm(&cluster, &mut needles, FIRST_HELM_VALUE)?;
    secrets::remove_values(&cluster, &mut needles)?;
    wait_until_used(&cluster, &second, &dev)?;

    let mut old_objects = BTreeSet::new();
    if let Some(new) = upgrade {
        wait_for_snapshots(&cluster, &s3)?;
        // The old release has copied it into Events and a pod's status, which are stored in clear.
        needles.remove(FIRST_HELM_VALUE);
        add_credentials(&cluster, &dev, &mut needles)?;
        sampler = Sampler::start(targets(&cluster, &dev));
        upgrade_cluster(&mut cluster, &mut second, &s3, new)?;
        old_objects = s3.keys()?;
        upgrade_dev(&cluster, &mut dev, new)?;
        wait_until_used(&cluster, &second, &dev)?;
        wait_until_sealed(&cluster)?;
    }

    secrets::fail_helm(&cluster, &mut needles, "a value that Helm's error quotes")?;
    cluster.kubectl(&["delete", "secret", "deleted"])?;
    dev.sh("kubectl delete secret deleted")?;
    fs::write(cluster.path("backup.log"), backups.run(&cluster, "create")?)?;
    run_on_server(&cluster, "mkdir saved; $M snapshot save --data-dir m saved/manual.snapshot >>commands.log 2>&1")?;
    wait_for_snapshots(&cluster, &s3)?;
    add_credentials(&cluster, &dev, &mut needles)?;
    viewer::create(&cluster, &mut needles)?;

    let mut search = Search::new(needles)?;
    viewer::search(&cluster, &mut search)?;
    sampler.finish(&mut search)?;
    search_bucket(&cluster, &s3, &old_objects, &mut search)?;
    for log in LOGS {
        search.scan(Place::Log, log, &fs::read(cluster.path(log))?);
    }
    for dir in data_dirs(&cluster, &dev).into_iter().chain(SAVED_DIRS.map(|name| cluster.path(name))) {
        disk::search(&dir, &mut search)?;
    }
    search.finish()
}

/// Removes the servers' pods when dropped. A [`Cluster`] cleans up only after its agents.
struct ServerNodes(PathBuf);

impl Drop for ServerNodes {
    fn drop(&mut self) {
        // Kills the servers first, which would start the pods again.
        remove_node("", &self.0);
        for name in SERVERS {
            let cgroup = fs::read_to_string(self.0.join(name).join("agent/id")).unwrap_or_default();
            remove_node(cgroup.trim(), &self.0);
        }
    }
}

/// Moves the first server's keys away and gives it its flags. Joins an agent and a server, and returns the latter.
fn join_machines(cluster: &mut Cluster, s3: &S3) -> Result<Server> {
    cluster.stop_server()?;
    run_on_server(cluster, "mv m/tls keys; ln -s $PWD/keys m/tls")?;
    cluster.server_flags = server_flags(cluster, s3, "m");
    cluster.start_server()?;
    let host = cluster.network.host(&cluster.test, "a", "10.77.0.11")?;
    cluster.join("a", host)?;
    cluster.server_flags = server_flags(cluster, s3, "s1");
    Server::join(cluster, "s1", "10.77.0.101")
}

/// No snapshot expires, so those from before an upgrade have to be sealed.
fn server_flags(cluster: &Cluster, s3: &S3, name: &str) -> Vec<&'static str> {
    let flags = format!(
        "--node --node-name {name}-{CONTROL} --run-dir {dir}/{name}-run --registries {dir}/registries.yaml \
         --agent-token {agent_secret} --snapshot-interval 15s --snapshot-keep 100 \
         --etcd-s3 --etcd-s3-bucket backups --etcd-s3-folder etcd --etcd-s3-access-key {ACCESS_KEY} \
         --etcd-s3-secret-key {SECRET_KEY} \
         --backup-repository s3://backups/scheduled --backup-passphrase-file {dir}/passphrase {endpoint}",
        dir = cluster.dir.path().display(),
        agent_secret = marker(AGENT_SECRET),
        endpoint = s3.flags(),
    );
    flags.leak().split_whitespace().collect()
}

fn start_dev(cluster: &Cluster, dev: &Machine) -> Result<()> {
    let output = dev.sh(&format!("$M dev --detach --nodes 2 --node-name dev-{CONTROL} 2>&1"))?;
    Ok(fs::write(cluster.path("dev-start.log"), output)?)
}

fn deploy_to_dev(dev: &Machine, manifest: &str) -> Result<()> {
    fs::write(dev.dir.path().join("secrets.yaml"), manifest)?;
    let line = format!(
        "skopeo --insecure-policy copy -q oci:{}:nginx docker-archive:image.tar:nginx:latest
         $M image import image.tar
         kubectl apply --validate=false -f secrets.yaml",
        images::layout()?.display()
    );
    dev.sh(&line).map(drop)
}

fn wait_until_used(cluster: &Cluster, second: &Server, dev: &Machine) -> Result<()> {
    secrets::wait_until_used(cluster, &[&cluster.server_host, &second.host, &cluster.workers[0].host])?;
    dev.soon_prints(&format!("kubectl get {} -o 'jsonpath={{.status.numberReady}}'", secrets::WEB), "2")?;
    // Without the password, which would be in this host's process list.
    let request = secrets::ingress_request(cluster, "127.0.0.1");
    dev.soon_prints(&format!("curl -sS -m 2 -o /dev/null -w '%{{http_code}}' {request}"), "401")
}

/// Waits for one more scheduled snapshot on the first server's disk, and one in the bucket.
fn wait_for_snapshots(cluster: &Cluster, s3: &S3) -> Result<()> {
    let count = || -> Result<(usize, usize)> {
        let files = disk::files(&cluster.path("m/snapshots"))?;
        let local = files.iter().filter(|file| file.extension().is_some_and(|it| it == "snapshot")).count();
        Ok((local, s3.keys()?.iter().filter(|key| key.starts_with("etcd/")).count()))
    };
    let (local_before, uploaded_before) = count()?;
    cluster.wait("new snapshots", seconds(120), || {
        let (local, uploaded) = count()?;
        Ok((local > local_before && uploaded > uploaded_before).then_some(()))
    })
}

/// Restarts each machine with the new binary and an empty log.
fn upgrade_cluster(cluster: &mut Cluster, second: &mut Server, s3: &S3, new: &Path) -> Result<()> {
    new.clone_into(&mut cluster.binary);
    fs::write(cluster.path("commands.log"), "")?;
    cluster.stop_server()?;
    fs::remove_file(cluster.path("server.log"))?;
    cluster.server_flags = server_flags(cluster, s3, "m");
    cluster.start_server()?;
    second.kill();
    fs::remove_file(cluster.path("s1.log"))?;
    cluster.server_flags = server_flags(cluster, s3, "s1");
    second.start(cluster)?;
    cluster.stop_agent(0)?;
    fs::remove_file(cluster.path("a.log"))?;
    cluster.start_agent(0)
}

fn upgrade_dev(cluster: &Cluster, dev: &mut Machine, new: &Path) -> Result<()> {
    dev.sh("$M dev stop; rm data/dev.log")?;
    dev.binary = new.canonicalize()?;
    start_dev(cluster, dev)
}

fn wait_until_sealed(cluster: &Cluster) -> Result<()> {
    wait("sealing of the earlier snapshots", seconds(120), || {
        let in_clear = run_on_server(cluster, "grep -rLa ^m8sSeal m/snapshots s1/snapshots || true")?;
        ensure!(in_clear.is_empty(), "{in_clear}");
        Ok(Some(()))
    })
}

fn add_credentials(cluster: &Cluster, dev: &Machine, needles: &mut Needles) -> Result<()> {
    data_dirs(cluster, dev).iter().try_for_each(|dir| needles.add_key_directory(dir))?;
    secrets::add_tokens(cluster, needles)
}

fn search_bucket(cluster: &Cluster, s3: &S3, skipped: &BTreeSet<String>, search: &mut Search) -> Result<()> {
    s3.put("control", CONTROL)?;
    // The lock of a scheduled backup may be deleted meanwhile.
    cluster.wait("download of the bucket", seconds(60), || {
        for key in s3.keys()?.difference(skipped) {
            search.scan(Place::Bucket, key, &s3.get(key)?);
        }
        Ok(Some(()))
    })
}

fn data_dirs(cluster: &Cluster, dev: &Machine) -> Vec<PathBuf> {
    MACHINES.into_iter().map(|name| cluster.path(name)).chain([dev.dir.path().join("data")]).collect()
}

fn targets(cluster: &Cluster, dev: &Machine) -> Targets {
    let hosts = MACHINES.into_iter().map(|name| format!("m8s-{}-{name}", cluster.test));
    let mut nodes = data_dirs(cluster, dev);
    nodes.push(dev.dir.path().join("data/nodes/2"));
    Targets { hosts: hosts.chain([dev.host.netns.clone()]).collect(), nodes }
}
