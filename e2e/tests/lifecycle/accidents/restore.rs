//! Restores and recoveries that are not needed, are regretted, or meet a store on its own disk.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, host::Host, servers::Server, wait::seconds};

const LOSS: &str = "warning: this discards all changes to the cluster after revision";
const REFUSAL: &str = "refusing to restore";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[test]
fn restore_spares_a_running_cluster_and_can_be_undone() -> Result<()> {
    let mut cluster = Cluster::start("restore-guard", &[])?;
    let first = cluster.server_host.clone();
    // Neither lists the other servers.
    run(&cluster, &first, "$M snapshot save old; $M backup create")?;
    run(&cluster, &first, "mkdir -p s1/store s2 disk1/lost+found disk2; mount --bind disk1 s1/store")?;
    run(&cluster, &first, "ln -s ../disk2 s2/store")?;
    let mut others =
        [Server::join(&mut cluster, "s1", "10.77.0.101")?, Server::join(&mut cluster, "s2", "10.77.0.102")?];
    cluster.kubectl(&["create", "configmap", "newer"])?;

    let spare = cluster.network.host(&cluster.test, "spare", "10.77.0.103")?;
    let output = run(&cluster, &spare, "$M backup restore --data-dir copy")?;
    ensure!(output.contains("a separate copy") && !output.contains(LOSS), "{output}");
    fails(&cluster, &others[0].host, "$M snapshot restore old --data-dir empty", REFUSAL)?;

    run(&cluster, &first, "$M certificate rotate-ca")?;
    cluster.kill_server()?;
    fails(&cluster, &first, "$M snapshot restore old --in-place", REFUSAL)?;
    fails(&cluster, &first, "$M backup restore --data-dir empty", REFUSAL)?;
    ensure!(!cluster.path("empty").exists(), "a refused restore has left files");
    fails(&cluster, &first, "rm -r m/store/log; $M backup restore --in-place", REFUSAL)?;

    ensure!(run(&cluster, &first, "$M backup restore --in-place --force")?.contains(LOSS));
    cluster.start_server()?;
    for server in &others {
        cluster.wait("rolled-back server", seconds(120), || {
            Ok((!server.get_raw(&cluster, CONFIG_MAPS)?.contains("\"newer\"")).then_some(()))
        })?;
    }
    ensure!(cluster.path("disk1/log").exists() && cluster.path("disk2/log").exists(), "a store has left its disk");

    others.iter_mut().for_each(Server::kill);
    cluster.kill_server()?;
    run(&cluster, &others[0].host, "$M snapshot restore --data-dir s1 --in-place s1/store/store.before-*")?;
    ensure!(run(&cluster, &others[0].host, "$M server recover --data-dir s1 --force")?.contains(LOSS));
    others[0].start(&cluster)?;
    others[0].get_raw(&cluster, &format!("{CONFIG_MAPS}/newer")).map(drop)
}

#[test]
fn lost_keys_come_back_without_a_rollback() -> Result<()> {
    let mut cluster = Cluster::start("restore-keys", &[])?;
    let host = cluster.server_host.clone();
    run(&cluster, &host, "$M snapshot save foreign")?;
    cluster.stop_server()?;
    fs::remove_dir_all(cluster.path("m"))?;
    cluster.start_server()?;
    run(&cluster, &host, "$M snapshot save old; $M backup create")?;
    cluster.kubectl(&["create", "secret", "generic", "newer"])?;
    run(&cluster, &host, "mv m/tls/ca.key .; $M snapshot restore --keys-only old; cmp ca.key m/tls/ca.key")?;

    run(&cluster, &host, "$M certificate rotate-ca")?;
    cluster.stop_server()?;
    fails(&cluster, &host, "mv m/tls lost; $M snapshot restore --keys-only foreign", "another cluster")?;
    run(&cluster, &host, "$M backup restore --keys-only")?;
    cluster.start_server()?;
    run(&cluster, &host, "cmp lost/ca.key m/tls/ca.key")?;
    cluster.kubectl(&["get", "secret", "newer"]).map(drop)
}

/// Runs a script in the cluster's directory, with the binary as `$M`. Returns both of its outputs.
fn run(cluster: &Cluster, host: &Host, script: &str) -> Result<String> {
    fs::write(cluster.path("passphrase"), "a passphrase for tests\n")?;
    let mut command = host.command("sh");
    command.args(["-ec", script]).current_dir(cluster.dir.path()).env("M", &cluster.binary);
    command.env("MINIK8S_DATA_DIR", cluster.path("m")).env("MINIK8S_REPOSITORY", cluster.path("repository"));
    let output = command.env("MINIK8S_PASSPHRASE_FILE", cluster.path("passphrase")).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{script}: {text}");
    Ok(text)
}

fn fails(cluster: &Cluster, host: &Host, script: &str, expected: &str) -> Result<()> {
    let result = run(cluster, host, script);
    ensure!(result.as_ref().is_err_and(|error| error.to_string().contains(expected)), "{script}: {result:?}");
    Ok(())
}
