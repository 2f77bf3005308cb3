//! `minik8s undelete`, with volumes on real nodes.

mod database;

use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::stdout_of, objects::gateway_crds, wait::seconds};
use serde_json::{Value, json};

use crate::backup::{exec, stateful_set};

const POD: &str = "-n shop files-0";
/// Notes each start, and the password that it had.
const SCRIPT: &str = "echo $password >>/data/starts; exec sleep 9999";

#[test]
fn deleted_namespace_comes_back_with_its_data() -> Result<()> {
    let cluster = &Cluster::start("undelete", &["a"])?;
    create_shop(cluster)?;
    kubectl(cluster, "-n shop create configmap obsolete")?;
    kubectl(cluster, "-n shop delete configmap obsolete --as=alice --as-group=system:masters")?;
    kubectl(cluster, "-n shop delete secret/login namespace/shop --wait=false")?;

    let plan = undelete(cluster, "namespace shop --dry-run")?;
    ensure!(plan.contains("StatefulSet shop/files: would be created"), "{plan}");
    ensure!(cluster.get("namespace shop").is_err(), "a dry run has created the namespace");
    assert_eq!(listed(cluster)?, ["ConfigMap obsolete 0", "Namespace shop 1"]);

    undelete(cluster, "namespace shop")?;
    wait_for_starts(cluster, "old\nold")?;
    ensure!(cluster.get("-n shop configmap obsolete").is_err(), "an earlier deletion was undone too");
    ensure!(undelete(cluster, "namespace shop")?.contains("created 0 objects"));

    fails(cluster, "--purge", "--yes")?;
    fails(cluster, "--purge configmap obsolete --yes", "use -n shop")?;
    ensure!(undelete(cluster, "--purge --yes")?.contains("ConfigMap shop/obsolete with the ID"));
    assert_eq!(listed(cluster)?, [""; 0]);
    Ok(())
}

#[test]
fn advice_leads_to_the_original_data() -> Result<()> {
    let cluster = &Cluster::start("undelete-advice", &["a"])?;
    create_shop(cluster)?;
    kubectl(cluster, "-n shop delete all,pvc,secret --all")?;
    undelete(cluster, "namespace shop")?;
    wait_for_starts(cluster, "old\nold")?;

    kubectl(cluster, "-n shop delete statefulset,pvc,secret --all")?;
    undelete(cluster, "statefulset files -n shop")?;
    wait_for_starts(cluster, "old\nold\nold")?;

    kubectl(cluster, "-n shop delete statefulset,pvc,secret --all")?;
    create_application(cluster, "new")?;
    let secret = advice(cluster, "secret login -n shop")?;
    let claim = advice(cluster, "statefulset files -n shop")?;
    kubectl(cluster, "-n shop delete statefulset,pvc,secret --all")?;
    undelete(cluster, &secret)?;
    undelete(cluster, claim.trim_end_matches(" --to-claim NAME"))?;
    undelete(cluster, "statefulset files -n shop")?;
    wait_for_starts(cluster, "old\nold\nold\nold")?;

    // The first deletion's volume is now in the trash under a later one.
    kubectl(cluster, "-n shop delete statefulset,pvc --all")?;
    wait_for_no_volumes(cluster)?;
    undelete(cluster, &advice(cluster, claim.trim_end_matches(" --to-claim NAME"))?)?;
    assert_eq!(read_starts(cluster, "data-files-0")?, "old\nold\nold\nold\n");
    Ok(())
}

#[test]
fn no_workload_starts_without_its_data_or_its_password() -> Result<()> {
    let mut cluster = Cluster::start("undelete-held", &["a"])?;
    create_shop(&cluster)?;
    let is_held_back = |cluster: &Cluster| cluster.get("-n shop statefulset files").is_err();

    kubectl(&cluster, "delete namespace shop")?;
    kubectl(&cluster, "create namespace shop")?;
    kubectl(&cluster, "-n shop create secret generic login --from-literal=password=new")?;
    fails(&cluster, "namespace shop", "Secret shop/login exists with other values")?;
    ensure!(is_held_back(&cluster));
    let command = advice(&cluster, "namespace shop")?;
    kubectl(&cluster, "-n shop delete secret login")?;
    fails(&cluster, "namespace shop", "for the namespace, or --id")?;
    undelete(&cluster, &command)?;
    wait_for_starts(&cluster, "old\nold")?;

    kubectl(&cluster, "-n shop delete statefulset/files pvc/data-files-0")?;
    wait_for_no_volumes(&cluster)?;
    cluster.kill_agent(0)?;
    fails(&cluster, "statefulset files -n shop", "may be on node a")?;
    fails(&cluster, "--purge pvc other -n shop --yes", "node a")?;
    ensure!(is_held_back(&cluster));
    cluster.start_agent(0)?;
    cluster.wait("the restore", seconds(60), || undelete(&cluster, "statefulset files -n shop").map(Some))?;
    wait_for_starts(&cluster, "old\nold\nold")?;

    // The StatefulSet replaces a deleted claim with an empty one.
    kubectl(&cluster, "-n shop delete pvc data-files-0 --wait=false")?;
    fails(&cluster, "pvc data-files-0 -n shop", "once the pod files-0 has stopped")?;
    kubectl(&cluster, "-n shop delete pod files-0")?;
    wait_for_starts(&cluster, "old")?;
    fails(&cluster, "pvc data-files-0 -n shop", "--to-claim")?;
    undelete(&cluster, "pvc data-files-0 -n shop --to-claim copy")?;
    assert_eq!(read_starts(&cluster, "copy")?, "old\nold\nold\n");

    kubectl(&cluster, "delete namespace shop")?;
    wait_for_no_volumes(&cluster)?;
    let list: Value = serde_json::from_str(&undelete(&cluster, "-n shop -o json")?)?;
    ensure!(list["deletions"].as_array().and_then(|all| all.last()).is_some_and(|it| it["volumes"] == 2), "{list}");
    undelete(&cluster, "--purge pvc data-files-0 -n shop --yes")?;
    fails(&cluster, "namespace shop", "--allow-empty")?;
    ensure!(is_held_back(&cluster));
    undelete(&cluster, "namespace shop --allow-empty")?;
    wait_for_starts(&cluster, "old")?;
    assert_eq!(read_starts(&cluster, "copy")?, "old\nold\nold\n");
    Ok(())
}

#[test]
fn retained_and_static_volumes_and_custom_resources_come_back() -> Result<()> {
    let cluster = &Cluster::start("undelete-kinds", &["a"])?;
    create_shop(cluster)?;
    let volume = volume_of(cluster, "data-files-0")?;
    kubectl(cluster, &format!(r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#))?;
    let storage = json!({"storage": "1Gi"});
    let host_path = json!({"path": cluster.path("static")});
    let objects = [
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "static"},
            "spec": {"accessModes": ["ReadWriteOnce"], "capacity": storage, "hostPath": host_path}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop", "name": "static"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": storage}, "storageClassName": ""}}),
    ];
    cluster.create(&objects)?;
    assert_eq!(volume_of(cluster, "static")?, "static");
    let mut starts = "old".to_owned();
    for deletes_volumes in [false, true] {
        kubectl(cluster, "delete namespace shop")?;
        if deletes_volumes {
            kubectl(cluster, "delete pv --all")?;
        }
        undelete(cluster, "namespace shop")?;
        starts += "\nold";
        wait_for_starts(cluster, &starts)?;
        assert_eq!(volume_of(cluster, "static")?, "static");
    }

    cluster.apply(&gateway_crds())?;
    let route = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "web"},
        "spec": {"hostnames": ["web.test"]}});
    cluster.wait("a route", seconds(30), || cluster.create(std::slice::from_ref(&route)).map(Some))?;
    kubectl(cluster, "delete crd httproutes.gateway.networking.k8s.io")?;
    undelete(cluster, &format!("{} --dry-run", advice(cluster, "httproute web")?))?;
    undelete(cluster, "crd httproutes.gateway.networking.k8s.io")?;
    assert_eq!(cluster.get("httproute web")?[0]["spec"], route["spec"]);
    Ok(())
}

#[test]
fn restore_that_leaves_out_values_fails_and_can_be_repeated() -> Result<()> {
    let cluster = &Cluster::start("undelete-values", &[])?;
    kubectl(cluster, "create namespace shop")?;
    let object = |kind: &str, name: &str, value: &str| {
        let metadata = json!({"namespace": "shop", "name": name});
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"release": value}})
    };
    let named = [("Secret", "login"), ("ConfigMap", "settings"), ("Secret", "sh.helm.release.v1.db.v1")];
    cluster.create(&named.map(|(kind, name)| object(kind, name, "b2xk")))?;
    // More than one read returns.
    cluster.create(&Vec::from_iter((0..10).map(|it| object("Secret", &format!("s{it}"), &"A".repeat(100_000)))))?;
    kubectl(cluster, "delete namespace shop")?;
    let list: Value = serde_json::from_str(&undelete(cluster, "-o json")?)?;
    assert_eq!(list["deletions"][0]["objects"], 14);
    let command = format!("namespace shop --id {}", e2e::api::text(&list["deletions"][0]["id"]));

    kubectl(cluster, "create namespace shop")?;
    for (kind, name) in named {
        kubectl(cluster, &format!("-n shop delete {kind} {name} --ignore-not-found"))?;
        cluster.create(&[object(kind, name, "bmV3")])?;
        fails(cluster, &command, "not restored")?;
        kubectl(cluster, &format!("-n shop delete {kind} {name}"))?;
        undelete(cluster, &command)?;
        assert_eq!(cluster.get(&format!("-n shop {kind} {name}"))?[0]["data"]["release"], "b2xk");
    }
    assert_eq!(cluster.get("-n shop secrets")?.len(), 12);
    undelete(cluster, "--purge namespace shop --yes")?;
    assert_eq!(listed(cluster)?, [""; 0]);
    Ok(())
}

fn create_shop(cluster: &Cluster) -> Result<()> {
    kubectl(cluster, "create namespace shop")?;
    create_application(cluster, "old")
}

fn create_application(cluster: &Cluster, password: &str) -> Result<()> {
    kubectl(cluster, &format!("-n shop create secret generic login --from-literal=password={password}"))?;
    let mut set = stateful_set("files", &["data"], SCRIPT);
    set["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "login"}}]);
    cluster.kubectl_with_input(&["-n", "shop", "create"], &set.to_string())?;
    wait_for_starts(cluster, password)
}

fn wait_for_starts(cluster: &Cluster, expected: &str) -> Result<()> {
    cluster.wait(&format!("the starts {expected:?}"), seconds(60), || {
        let starts = exec(cluster, POD, "cat /data/starts")?;
        ensure!(starts == expected, "got {starts:?}");
        Ok(Some(()))
    })
}

fn wait_for_no_volumes(cluster: &Cluster) -> Result<()> {
    cluster.wait("no volumes", seconds(60), || Ok(cluster.get("pv")?.is_empty().then_some(())))
}

/// Waits until a claim of `shop` is bound.
fn volume_of(cluster: &Cluster, claim: &str) -> Result<String> {
    cluster.wait(&format!("the bound claim {claim}"), seconds(30), || {
        let claim = &cluster.get(&format!("-n shop pvc {claim}"))?[0];
        Ok(claim["spec"]["volumeName"].as_str().filter(|_| claim["status"]["phase"] == "Bound").map(str::to_owned))
    })
}

fn read_starts(cluster: &Cluster, claim: &str) -> Result<String> {
    Ok(std::fs::read_to_string(cluster.path("a/agent/storage").join(volume_of(cluster, claim)?).join("starts"))?)
}

/// Returns the kind, the name and the number of volumes of each deletion.
fn listed(cluster: &Cluster) -> Result<Vec<String>> {
    let list: Value = serde_json::from_str(&undelete(cluster, "-o json")?)?;
    let describe = |it: &Value| format!("{} {} {}", it["kind"], it["name"], it["volumes"]).replace('"', "");
    Ok(e2e::api::items(&list["deletions"]).iter().map(describe).collect())
}

fn kubectl(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.kubectl(&Vec::from_iter(line.split(' ')))
}

fn run(mut command: Command, args: &str) -> Result<Output> {
    let output = command.arg("undelete").args(args.split(' ')).output()?;
    eprint!(
        "$ undelete {args}\n{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output)
}

fn on_server(cluster: &Cluster) -> Command {
    let mut command = cluster.server_host.command(&cluster.binary.to_string_lossy());
    command.env("MINIK8S_DATA_DIR", cluster.path("m"));
    command
}

fn undelete(cluster: &Cluster, args: &str) -> Result<String> {
    stdout_of(run(on_server(cluster), args)?, args)
}

/// Returns the arguments of the `minik8s undelete` that a failed one suggests first.
fn advice(cluster: &Cluster, args: &str) -> Result<String> {
    let output = run(on_server(cluster), args)?;
    ensure!(!output.status.success(), "{args}: expected a failure");
    let text = String::from_utf8(output.stderr)?;
    let command = text.split('`').find_map(|part| part.strip_prefix("minik8s undelete "));
    Ok(command.with_context(|| format!("{args}: no advice"))?.to_owned())
}

fn fails(cluster: &Cluster, args: &str, expected: &str) -> Result<()> {
    let output = run(on_server(cluster), args)?;
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(expected);
    ensure!(!output.status.success() && is_explained, "{args}: expected a failure with {expected:?}");
    Ok(())
}
