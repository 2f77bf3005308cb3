//! Hosts that differ from the one that builds minik8s.

use std::{fs, os::unix::fs::MetadataExt};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::sh, objects::web_server, wait::seconds};
use serde_json::{Value, json};

#[test]
fn names_of_nss_modules_resolve_without_loading_them() -> Result<()> {
    let mut cluster = Cluster::start("nss", &[])?;
    let dir = cluster.dir.path().display().to_string();
    sh(&format!("cc -shared -fPIC -o {dir}/libnss_lab.so.2 {}/tests/hosts/nss_module.c", env!("CARGO_MANIFEST_DIR")))?;
    fs::write(cluster.path("nsswitch.conf"), "hosts: files lab\ngroup: files [SUCCESS=merge] lab\n")?;
    fs::write(cluster.path("resolv.conf"), "")?;
    // The server and the agents see the files of this host.
    let launcher = format!(
        "#!/bin/sh\nexec unshare --mount --propagation unchanged sh -ec 'mount --make-rslave /
        for file in nsswitch.conf resolv.conf; do mount --bind {dir}/$file /etc/$file; done
        LD_LIBRARY_PATH={dir} exec {} \"$@\"' sh \"$@\"\n",
        cluster.binary.display()
    );
    fs::write(cluster.path("launcher.txt"), launcher)?;
    sh(&format!("install {dir}/launcher.txt {dir}/launcher"))?;
    let binary = std::mem::replace(&mut cluster.binary, format!("{dir}/launcher").into());

    cluster.stop_server()?;
    let copy = format!("--write-kubeconfig={dir}/copy.yaml").leak();
    cluster.server_flags = vec!["--disable-agent", "--tls-san=nas.local", copy, "--write-kubeconfig-group=operators"];
    cluster.start_server()?;
    cluster
        .wait("the copy", seconds(30), || Ok((fs::metadata(cluster.path("copy.yaml"))?.gid() == 4321).then_some(())))?;

    let host = cluster.network.host("nss", "a", "10.77.0.11")?;
    let line = format!(
        "agent --join https://nas.local:6443 --token-file {dir}/m/token --node-name a --data-dir {dir}/a \
         --run-dir {dir}/a-run --registries {dir}/registries.yaml --resolv-conf /dev/null"
    );
    let agent = e2e::host::Running(cluster.spawn(&host, "a", &Vec::from_iter(line.split(' ')))?);
    let result = run_pods(&cluster);
    drop(agent);
    host.sh(&format!("{} uninstall --yes --force --data-dir {dir}/a", binary.display())).and(result)
}

/// Runs pods that name the server's host in a probe and in a volume.
fn run_pods(cluster: &Cluster) -> Result<()> {
    cluster
        .wait("the node", seconds(60), || cluster.kubectl(&["wait", "--for=condition=Ready", "node/a"]).map(Some))?;
    let [mut web, _] = web_server("a");
    web["spec"]["containers"][0]["readinessProbe"]["tcpSocket"] = json!({"host": "nas.local", "port": 6443});
    let nfs = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "nfs"}, "spec": {"nodeName": "a",
        "volumes": [{"name": "v", "nfs": {"server": "nas.local", "path": "/"}}],
        "containers": [{"name": "c", "image": "nginx", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]}});
    cluster.create(&[web, nfs])?;
    cluster.pods_ready("app=web", 1, seconds(60))?;
    let events = json!(cluster.wait_for_events("nfs", "FailedMount")?).to_string();
    ensure!(events.contains("port 2049: Connection refused"), "{events}");
    Ok(())
}

#[test]
fn check_fails_where_the_node_would() -> Result<()> {
    let cluster = Cluster::start("trial", &[])?;
    let dir = cluster.dir.path().display();
    // Each case has a /run of its own, so that it records no result for other tests.
    let missing = |set_up: &str| -> Result<Vec<String>> {
        let script = format!(
            "cd {dir}; mount -t tmpfs tmpfs /run; mkdir /run/bin; nft=$(command -v nft); PATH=/run/bin:$PATH; {set_up}
            {} check -o json --data-dir {dir}/parent/data || true",
            cluster.binary.display()
        );
        fs::write(cluster.path("case.sh"), script)?;
        let output = cluster.client_host.sh(&format!("unshare --mount sh -e {dir}/case.sh"))?;
        let report: Value = serde_json::from_str(&output)?;
        let rows =
            e2e::api::items(&report["machine"]).iter().filter(|row| row["required"] == true && row["met"] == false);
        Ok(rows.map(|row| e2e::api::text(&row["title"]).to_owned()).collect())
    };
    fs::create_dir(cluster.path("parent"))?;
    let nft_without = |pattern: &str| {
        format!(
            r#"printf '#!/bin/sh\ntext=$(cat); case "$* $text" in {pattern}) exit 1; esac; echo "$text" | %s "$@"' \
                $nft >/run/bin/nft
            chmod +x /run/bin/nft"#
        )
    };
    for (set_up, expected) in [
        (":".to_owned(), &[][..]),
        (nft_without("*numgen*"), &["nftables for Services"]),
        (nft_without("-j*"), &["nftables for Services"]),
        ("mount -t tmpfs -o ro tmpfs parent".to_owned(), &["containers"]),
    ] {
        let found = missing(&set_up)?;
        ensure!(found == expected, "{set_up}: {found:?}");
    }
    ensure!(fs::read_dir(cluster.path("parent"))?.next().is_none(), "check has left files");
    Ok(())
}
