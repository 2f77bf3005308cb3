//! Servers that have lost files, a disk or their membership, and `uninstall` among a user's files.

use anyhow::{Result, ensure};
use e2e::{Cluster, compat::shell::run, host::binary, machine::Machine, servers::Server, wait::seconds};

#[test]
fn server_with_missing_files_changes_nothing() -> Result<()> {
    const CHECKSUMS: &str = "find m -type f | sort | xargs md5sum";
    let mut cluster = Cluster::start("lost-files", &[])?;
    run(&cluster, "cp m/kubeconfig.yaml user.yaml; cp m/server-token kept-token; $MINIK8S snapshot save saved.tar")?;
    refuses(&cluster, "server reset --force", "is running")?;
    cluster.stop_server()?;
    for name in ["tls/ca.key", "tls/ca.crt", "tls/service-account.key", "tls", "tls/token.key", "store"] {
        let before = run(&cluster, &format!("mv m/{name} hidden; {CHECKSUMS}"))?;
        refuses(&cluster, "server", name)?;
        ensure!(run(&cluster, CHECKSUMS)? == before, "a start without {name} has changed files");
        run(&cluster, &format!("mv -T hidden m/{name}"))?;
    }
    run(&cluster, "rm -r m/tls; $MINIK8S snapshot restore --keys-only --token-file kept-token saved.tar")?;

    refuses(&cluster, "server reset", "the only server")?;
    run(&cluster, "$MINIK8S server reset --force >reset.txt")?;
    refuses(&cluster, "server", "start it with --join")?;
    run(&cluster, "grep -o ' mv .*' reset.txt | sh -e")?;
    cluster.start_server()?;
    run(&cluster, "kubectl --kubeconfig user.yaml get namespaces").map(drop)
}

#[test]
fn server_that_missed_a_ca_rotation_joins_after_a_reset() -> Result<()> {
    const VOLUME: &str = "s2/agent/storage/pvc-1";
    let mut cluster = Cluster::start("missed-ca", &[])?;
    let mut second = Server::join(&mut cluster, "s1", "10.77.0.101")?;
    let mut third = Server::join(&mut cluster, "s2", "10.77.0.102")?;
    third.kill();
    run(&cluster, &format!("mkdir -p {VOLUME}; touch {VOLUME}/file; mv s2/store/member ."))?;
    let start = format!("{} server --data-dir {}", cluster.binary.display(), cluster.path("s2").display());
    let error = third.host.sh(&format!("! timeout 60 {start} --advertise-address 10.77.0.102 2>&1"))?;
    ensure!(error.contains("store/member is missing"), "{error}");
    run(&cluster, "mv member s2/store")?;

    cluster.wait("removal", seconds(60), || run(&cluster, "$MINIK8S remove 10.77.0.102").map(Some))?;
    run(&cluster, "rm m/token s1/server-token; $MINIK8S certificate rotate-ca; cmp m/server-token s1/server-token")?;
    let join = "server --data-dir s2 --join https://10.77.0.1:6443 --token-file m/server-token";
    refuses(&cluster, join, "`minik8s server reset`")?;
    second.kill();
    cluster.wait("loss of quorum", seconds(60), || Ok(cluster.kubectl(&["get", "--raw", "/readyz"]).err()))?;
    refuses(&cluster, "server reset --data-dir s1", "no other server is ready")?;
    second.start(&cluster)?;
    run(&cluster, "$MINIK8S server reset --data-dir s2")?;
    third.start(&cluster)?;
    run(&cluster, &format!("test -e {VOLUME}/file"))?;

    // A new cluster at the first server's address is no reason to give up a store.
    drop((second, third));
    cluster.kill_server()?;
    run(&cluster, "rm -r m")?;
    cluster.start_server()?;
    refuses(&cluster, "server reset --data-dir s1", "no other server is ready")
}

#[test]
fn installed_server_needs_its_disks_and_uninstall_keeps_other_files() -> Result<()> {
    let machine = Machine::start(&binary()?)?;
    machine.sh("mkdir data disk disk/store disk/tls; mount --bind disk data
         mount -t tmpfs store data/store; mount -t tmpfs tls data/tls
         dist/minik8s install server --disable-agent --bind 127.0.0.1:6443 --data-dir data
         grep -x 'RequiresMountsFor=\"/run/data/store\"' /etc/systemd/system/minik8s.service
         systemctl stop minik8s; mount -t tmpfs empty data")?;
    for command in ["timeout 60 minik8s server", "minik8s install"] {
        let error = machine.sh(&format!("! {command} 2>&1"))?;
        ensure!(error.contains("If its disk is not mounted"), "{command}: {error}");
    }
    ensure!(machine.sh("flock service.lock ls -A data")?.is_empty());
    machine.sh("umount data; minik8s install; systemctl stop minik8s")?;
    machine.sh("minik8s server reset --force --new-cluster; minik8s install")?;

    machine.sh("mkdir -p data/nodes/2; touch data/nodes/2/notes data/tls/own.key; minik8s uninstall --yes")?;
    let left = machine.sh("find data -type f | sort | xargs")?;
    ensure!(left.trim() == "data/nodes/2/notes data/tls/own.key", "{left}");
    let error = machine.sh("! dist/minik8s uninstall --yes --data-dir data 2>&1")?;
    ensure!(error.contains("no minik8s data found"), "{error}");
    Ok(())
}

fn refuses(cluster: &Cluster, args: &str, expected: &str) -> Result<()> {
    let output = run(cluster, &format!("timeout 60 $MINIK8S {args} 2>&1 || echo status $?"))?;
    ensure!(output.contains(expected) && output.ends_with("status 1\n"), "{args}: {output}");
    Ok(())
}
