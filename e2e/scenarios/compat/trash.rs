//! Takes a cluster with a filled trash back to 0.3.0, which has no trash, and upgrades it again.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use e2e::{Cluster, compat::shell};

use crate::upgrade::{DEADLINE, create_claim, exec, start_writer};

const REPOSITORY: &str = "--repository repository --passphrase-file passphrase";

pub fn run(from: &Path, to: &Path) -> Result<()> {
    let mut cluster = Cluster::start_binary("trash", &["a"], from.to_owned(), &[])?;
    create_shop(&cluster, "backed up")?;
    fs::write(cluster.path("passphrase"), "a passphrase for the test")?;
    shell::run(&cluster, &format!("$MINIK8S backup create {REPOSITORY}"))?;

    restart_with(&mut cluster, to)?;
    check_shop(&cluster, "backed up", "backed up")?;
    exec(&cluster, "printf deleted >/data/file")?;
    delete_shop(&cluster)?;

    restart_with(&mut cluster, from)?;
    ensure!(cluster.kubectl(&["get", "namespace", "shop", "--ignore-not-found"])?.is_empty(), "the namespace is back");
    create_shop(&cluster, "newer")?;

    restart_with(&mut cluster, to)?;
    check_shop(&cluster, "newer", "newer")?;
    let id = shell::run(&cluster, r#"$MINIK8S undelete -o json | jq -r '.deletions[] | select(.name == "shop").id'"#)?;
    delete_shop(&cluster)?;
    for (command, file, password) in [
        ("undelete namespace shop".to_owned(), "newer", "newer"),
        (format!("undelete namespace shop --id {}", id.trim()), "deleted", "backed up"),
        (format!("backup restore --namespace shop {REPOSITORY}"), "backed up", "backed up"),
    ] {
        shell::run(&cluster, &format!("$MINIK8S {command}"))?;
        check_shop(&cluster, file, password)?;
        delete_shop(&cluster)?;
    }
    println!("ok: the trash outlasts a rollback, and a backup from before the upgrade restores");
    Ok(())
}

/// Fails if the new claim has another's data.
fn create_shop(cluster: &Cluster, content: &str) -> Result<()> {
    let password = format!("--from-literal=password={content}");
    cluster.kubectl(&["create", "namespace", "shop"])?;
    cluster.kubectl(&["-n", "shop", "create", "secret", "generic", "password", &password])?;
    create_claim(cluster)?;
    start_writer(cluster)?;
    exec(cluster, &format!("test ! -e /data/file && printf '{content}' >/data/file")).map(drop)
}

fn check_shop(cluster: &Cluster, file: &str, password: &str) -> Result<()> {
    cluster.pods_ready_in("shop", "app=writer", 1, DEADLINE)?;
    let script = "cat /data/file; echo; cat /secret/password";
    let found = cluster.wait("working exec", DEADLINE, || exec(cluster, script).map(Some))?;
    ensure!(found == format!("{file}\n{password}"), "expected {file:?} and {password:?}, but the pod reads {found:?}");
    Ok(())
}

fn delete_shop(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["delete", "namespace", "shop", "--timeout=120s"])?;
    cluster.wait("no volumes", DEADLINE, || Ok(cluster.get("pv")?.is_empty().then_some(())))
}

fn restart_with(cluster: &mut Cluster, binary: &Path) -> Result<()> {
    cluster.stop_agent(0)?;
    cluster.stop_server()?;
    cluster.binary = binary.to_owned();
    cluster.start_server()?;
    cluster.start_agent(0)?;
    cluster.wait_nodes_ready()
}
