//! Pre-upgrade snapshots, rollbacks, and the refusal of newer formats.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::binary, objects::web_server, servers::Server, wait::seconds};

/// The release to upgrade from: `MINIK8S_PREVIOUS_BIN`, which `make compat` sets, or else the binary under test.
pub fn previous_binary() -> Result<PathBuf> {
    std::env::var_os("MINIK8S_PREVIOUS_BIN").map(PathBuf::from).map_or_else(binary, Ok)
}

/// Runs a shell command on the first server's host, in the cluster's directory. `$M` is the cluster's binary.
pub fn run(cluster: &Cluster, line: &str) -> Result<String> {
    let (dir, binary) = (cluster.dir.path().display(), cluster.binary.display());
    cluster.server_host.sh(&format!("set -e; cd {dir}; M='timeout 120 {binary}'; {line}"))
}

fn expect_failure(cluster: &Cluster, line: &str, expected: &str) -> Result<()> {
    let error = run(cluster, line).err().with_context(|| format!("{line} succeeded"))?;
    ensure!(error.to_string().contains(expected), "{error}");
    Ok(())
}

fn snapshots(cluster: &Cluster, server: &str) -> Result<Vec<String>> {
    let found = run(cluster, &format!("find {server} -path '*/pre-upgrade/*' | sort"))?;
    Ok(found.lines().map(str::to_owned).collect())
}

/// Makes a stopped server's store look as if another build had used it.
fn set_record(cluster: &Cluster, format: u32, version: &str) -> Result<()> {
    Ok(fs::write(cluster.path("m/store/version.json"), format!(r#"{{"format": {format}, "version": "{version}"}}"#))?)
}

/// Follows docs/operate/upgrades.md. If the cluster starts with the binary under test, its version records are deleted,
/// as the releases before them kept none.
#[test]
fn three_servers_upgrade_and_roll_back_while_pods_run() -> Result<()> {
    let previous = previous_binary()?;
    let mut cluster = Cluster::start_binary("upgrade-back", &["a"], previous.clone(), &[])?;
    let mut others =
        [Server::join(&mut cluster, "s1", "10.77.0.101")?, Server::join(&mut cluster, "s2", "10.77.0.102")?];
    cluster.create(&web_server("a"))?;
    cluster.kubectl(&["create", "secret", "generic", "before", "--from-literal=key=value"])?;
    let container = |cluster: &Cluster| -> Result<String> {
        Ok(cluster.pods_ready("app=web", 1, seconds(90))?[0]["status"]["containerStatuses"][0]["containerID"]
            .to_string())
    };
    let container_before = container(&cluster)?;

    run(&cluster, "mkdir -p m/snapshots; $M snapshot save --data-dir m m/snapshots/mine.snapshot")?;

    cluster.binary = binary()?;
    if cluster.binary == previous {
        run(&cluster, "rm */store/version.json")?;
    }
    cluster.stop_server()?;
    cluster.start_server()?;
    println!("{}", run(&cluster, "$M status --data-dir m")?);
    for server in &mut others {
        server.kill();
        server.start(&cluster)?;
        ensure!(snapshots(&cluster, &server.name)?.len() == 1, "{} took no snapshot", server.name);
    }
    cluster.stop_agent(0)?;
    cluster.start_agent(0)?;
    let commit = format!("+{}", run(&cluster, "$M version | sed -n 's/^commit //p'")?.trim());
    cluster.wait("new version on three servers and a node", seconds(60), || {
        let status = run(&cluster, "$M status --data-dir m")?;
        ensure!(status.matches(&commit).count() == 4, "{status}");
        Ok(Some(()))
    })?;
    cluster.kubectl(&["create", "secret", "generic", "after"])?;
    cluster.wait("encryption of the earlier snapshot", seconds(60), || {
        Ok(run(&cluster, "grep -rla 'PRIVATE KEY' */snapshots || true")?.is_empty().then_some(()))
    })?;

    others.iter_mut().for_each(Server::kill);
    cluster.stop_server()?;
    cluster.stop_agent(0)?;
    cluster.binary = previous;
    let listed = run(&cluster, "$M snapshot ls --data-dir m --passphrase-file m/server-token")?;
    ensure!(listed.contains("mine.snapshot\trevision"), "{listed}");
    run(
        &cluster,
        "$M snapshot restore --in-place --data-dir m --passphrase-file m/server-token m/snapshots/pre-upgrade/*.snapshot",
    )?;
    cluster.start_server()?;
    let set_store_aside = if run(&cluster, "$M server reset --help").is_ok() {
        format!("$M server reset --data-dir $PWD --join https://{}:6443", cluster.server_host.address)
    } else {
        "mv store store.upgraded".to_owned()
    };
    for server in &mut others {
        run(&cluster, &format!("cd {}; {set_store_aside}", server.name))?;
        server.start(&cluster)?;
        let secrets = server.get_raw(&cluster, "/api/v1/namespaces/default/secrets")?;
        ensure!(secrets.contains("\"dmFsdWU=\"") && !secrets.contains("\"after\""), "{secrets}");
    }
    cluster.start_agent(0)?;
    cluster.wait("exec", seconds(60), || cluster.kubectl(&["exec", "web", "--", "true"]).map(Some))?;
    ensure!(container(&cluster)? == container_before, "the container was restarted");
    Ok(())
}

#[test]
fn each_version_gets_one_snapshot_and_three_are_kept() -> Result<()> {
    let mut cluster = Cluster::start("upgrade-keep", &[])?;
    // `None` restarts the same build.
    for (version, expected) in
        [(None, 0), (Some("v1"), 1), (None, 1), (Some("v2"), 2), (Some("v3"), 3), (Some("v4"), 3)]
    {
        cluster.stop_server()?;
        version.map_or(Ok(()), |version| set_record(&cluster, 1, version))?;
        cluster.start_server()?;
        let found = snapshots(&cluster, "m")?;
        ensure!(found.len() == expected, "after {version:?}: {found:?}");
    }
    let listed = run(&cluster, "$M snapshot ls --data-dir m")?;
    ensure!(listed.contains("-v4.snapshot\trevision") && !listed.contains("-v1.snapshot"), "{listed}");
    Ok(())
}

#[test]
fn snapshot_is_encrypted_and_its_failure_stops_the_start() -> Result<()> {
    let mut cluster = Cluster::start("upgrade-fail", &[])?;
    cluster.stop_server()?;
    set_record(&cluster, 1, "v1")?;
    expect_failure(&cluster, "touch m/snapshots; $M server --data-dir m", "--skip-upgrade-snapshot")?;
    run(&cluster, "grep v1 m/store/version.json")?;
    cluster.server_flags = vec!["--skip-upgrade-snapshot"];
    cluster.start_server()?;
    cluster.stop_server()?;

    set_record(&cluster, 1, "v2")?;
    run(&cluster, "rm m/snapshots; echo a long passphrase >passphrase")?;
    let passphrase = format!("--snapshot-passphrase-file={}", cluster.path("passphrase").display());
    cluster.server_flags = vec!["--snapshot-interval=0", passphrase.leak()];
    cluster.start_server()?;
    let listed = run(&cluster, "$M snapshot ls --data-dir m")?;
    ensure!(listed.contains("-v2.snapshot\trevision"), "{listed}");
    run(&cluster, "$M snapshot save --data-dir m m/snapshots/mine.snapshot; mkdir other; cp -r m/snapshots other")?;
    for (flag, expected) in
        [("--token-file m/server-token", "\tencrypted"), ("--passphrase-file passphrase", "\trevision")]
    {
        let listed = run(&cluster, &format!("$M snapshot ls --data-dir other {flag}"))?;
        ensure!(listed.matches(expected).count() == 2, "{flag}: {listed}");
    }
    Ok(())
}

#[test]
fn newer_formats_are_refused_and_nothing_changes() -> Result<()> {
    let mut cluster = Cluster::start("upgrade-newer", &[])?;
    run(&cluster, "$M snapshot save --data-dir m current; echo 999 >format; tar -cf future format")?;
    cluster.stop_server()?;
    set_record(&cluster, 999, "9.0.0")?;
    let files = "find m -printf '%p %s %T@\\n' | sort";
    let before = run(&cluster, files)?;
    for command in ["server", "server --skip-upgrade-snapshot", "server recover --force"] {
        expect_failure(&cluster, &format!("$M {command} --data-dir m"), "format 999 of the newer minik8s 9.0.0")?;
    }
    expect_failure(&cluster, "$M snapshot restore --in-place --data-dir m future", "format 999 of a newer release")?;
    ensure!(run(&cluster, files)? == before, "the data directory was changed");
    run(&cluster, "$M snapshot restore --in-place --data-dir m current")?;
    cluster.start_server()
}

/// Lists the pre-upgrade snapshot as an earlier release reads it: the whole server token is its passphrase.
const LIST_SNAPSHOT: &str = r"file=$(ls m/snapshots/pre-upgrade/*.snapshot)
    hex() { od -An -tx1 -v -j$1 -N$2 $file | tr -d ' \n'; }
    key=$(openssl kdf -keylen 32 -kdfopt digest:SHA256 -kdfopt iter:600000 -kdfopt hexsalt:$(hex 12 16) \
        -kdfopt pass:$(cat m/server-token) PBKDF2 | tr -d ':\n')
    tail -c +41 $file | openssl enc -d -aes-256-ctr -K $key -iv $(hex 28 12)00000002 | tar -tf -";

/// A release rejects a snapshot with a file that it does not know.
#[test]
fn snapshot_of_a_recorded_release_has_only_that_releases_files() -> Result<()> {
    let mut cluster = Cluster::start("upgrade-files", &[])?;
    for release in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/releases"))? {
        let release = release?.path();
        let (data, snapshot) = (release.join(e2e::compat::DATA_DIR_ARCHIVE), release.join(e2e::compat::SNAPSHOT));
        cluster.stop_server()?;
        run(&cluster, &format!("rm -r m; mkdir -m 700 m; tar -C m -xzf {}", data.display()))?;
        // The binary under test may be the recorded one, which would take no snapshot.
        run(&cluster, r#"find m/store -name version.json -exec sed -i 's/"binaryBytes":/&1/' {} +"#)?;
        cluster.start_server()?;
        let taken = run(&cluster, LIST_SNAPSHOT)?;
        ensure!(taken == run(&cluster, &format!("tar -tzf {}", snapshot.display()))?, "{}: {taken}", release.display());
    }
    Ok(())
}
