//! Careless deletions of an application that Helm has installed, each followed by `minik8s undelete`.

use std::{fs, path::PathBuf};

use anyhow::{Result, ensure};
use e2e::{host::stdout_of, tools, wait};
use serde_json::{Value, json};

use super::overlaps::interrupt_or_restart;
use crate::{
    operator::{DEADLINE, jobs::Job, ledger::check_writes, run::Operator},
    volume_move::fixture::{claim_on, records, writer_set},
};

/// Notes the password and the data that it starts with, and acknowledges each row once that is on disk.
const SCRIPT: &str = "echo $password $(ls /data) >>/acknowledged/starts
    while read row </proc/sys/kernel/random/uuid; do
      echo $row >>/data/rows && sync /data/rows && echo $row >>/acknowledged/rows; sleep 0.2
    done";

pub fn claim(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, name| {
        operator.kubectl(&format!("-n {name} delete pvc app --wait=false"))?;
        operator.kubectl(&format!("-n {name} scale statefulset app --replicas 0"))?;
        undo(operator, &format!("pvc app -n {name}"))?;
        operator.kubectl(&format!("-n {name} scale statefulset app --replicas 1")).map(drop)
    })
}

pub fn stateful_set(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, name| {
        operator.kubectl(&format!("-n {name} delete statefulset/app pvc/app --wait=false --ignore-not-found"))?;
        undo(operator, &format!("statefulset app -n {name}"))
    })
}

pub fn release(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, name| {
        helm(operator, &format!("uninstall app -n {name}"))?;
        undo(operator, &format!("release app -n {name}"))?;
        helm(operator, &format!("upgrade app {name}/chart -n {name}"))
    })
}

pub fn namespace(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, name| {
        operator.kubectl(&format!("delete namespace {name} --wait=false --ignore-not-found"))?;
        undo(operator, &format!("namespace {name}"))
    })
}

/// The claim and the Secret go too, since a custom resource owns them.
pub fn definition(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, name| {
        let crd = format!("shops.{name}.test");
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        operator.apply(&json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": crd},
            "spec": {"group": format!("{name}.test"), "scope": "Namespaced",
                "names": {"kind": "Shop", "plural": "shops"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}}))?;
        let api_version = format!("{name}.test/v1");
        operator
            .apply(&json!({"apiVersion": api_version, "kind": "Shop", "metadata": {"namespace": name, "name": "a"}}))?;
        let uid = operator.kubectl(&format!("-n {name} get {crd} a -o jsonpath={{.metadata.uid}}"))?;
        let owner = json!({"apiVersion": api_version, "kind": "Shop", "name": "a", "uid": uid});
        let patch = json!({"metadata": {"ownerReferences": [owner]}});
        operator.kubectl(&format!("-n {name} patch statefulset/app pvc/app secret/app --type=merge -p {patch}"))?;

        operator.kubectl(&format!("delete crd {crd} --wait=false --ignore-not-found"))?;
        undo(operator, &format!("crd {crd}"))?;
        operator.kubectl(&format!("-n {name} get {crd} a"))?;
        check(operator, name)?;
        let patch = json!({"metadata": {"ownerReferences": null}});
        operator.kubectl(&format!("-n {name} patch statefulset/app pvc/app secret/app --type=merge -p {patch}"))?;
        operator.kubectl(&format!("delete crd {crd} --ignore-not-found")).map(drop)
    })
}

/// The application lives for one step, so that no restore point has it.
fn with_application(operator: &mut Operator, accident: impl FnOnce(&mut Operator, &str) -> Result<()>) -> Result<()> {
    let name = format!("app-{}", operator.next_number());
    install(operator, &name)?;
    check(operator, &name)?;
    let job = operator.any_of(&[Job::RotateEncryptionKey, Job::RotateSigningKey, Job::RotateToken]);
    let started = operator.begin(job)?;
    accident(operator, &name)?;
    operator.complete_all(vec![started])?;
    check(operator, &name)?;
    operator.kubectl(&format!("delete namespace {name} --ignore-not-found"))?;
    wait("deletion of the application's volume", DEADLINE, || {
        Ok((!operator.kubectl("get pv")?.contains(&format!("{name}/app"))).then_some(()))
    })?;
    operator.machines[0].run(&format!("undelete --purge -n {name} --yes")).map(drop)
}

fn install(operator: &mut Operator, name: &str) -> Result<()> {
    let templates = operator.cluster.path(name).join("chart/templates");
    fs::create_dir_all(&templates)?;
    fs::write(templates.with_file_name("Chart.yaml"), "{apiVersion: v2, name: app, version: 1.0.0}")?;
    let mut set = writer_set("app", SCRIPT, &operator.cluster.path(name));
    set["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "app"}}]);
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "app"}, "stringData": {"password": name}});
    let objects: [Value; 3] = [secret, claim_on("app", operator.any_of(&["a", "b"])), set];
    for (index, object) in objects.iter().enumerate() {
        fs::write(templates.join(format!("{index}.yaml")), format!("{object:#}"))?;
    }
    helm(operator, &format!("install app {name}/chart -n {name} --create-namespace"))
}

/// The first attempt is interrupted, or a machine restarts during it.
fn undo(operator: &mut Operator, args: &str) -> Result<()> {
    let (server, command) = (operator.any_server(), format!("undelete {args}"));
    let mut process = operator.machines[server].spawn(&command)?;
    interrupt_or_restart(operator, &mut process)?;
    process.finish()?;
    operator.recover()?;
    let server = operator.any_server();
    operator.machines[server].run(&command).map(drop)
}

/// Waits for a new row, and compares the volume with what was acknowledged.
fn check(operator: &Operator, name: &str) -> Result<()> {
    let file = |file: &str| -> PathBuf { operator.cluster.path(name).join(file) };
    operator.kubectl(&format!("-n {name} exec app-0 -- test -s /data/rows"))?;
    let before = records(&file("rows")).unwrap_or_default();
    let acknowledged =
        wait("new row", DEADLINE, || Ok(Some(records(&file("rows"))?).filter(|it| it.len() > before.len())))?;
    let rows = operator.kubectl(&format!("-n {name} exec app-0 -- cat /data/rows"))?;
    check_writes(name, &acknowledged, &rows.lines().map(str::to_owned).collect())?;
    let starts = fs::read_to_string(file("starts"))?;
    let is_with_data = |start: &str| start == format!("{name} rows");
    ensure!(starts.lines().skip(1).all(is_with_data), "it has started without its data or password:\n{starts}");
    Ok(())
}

fn helm(operator: &Operator, args: &str) -> Result<()> {
    let cluster = &operator.cluster;
    let mut command = cluster.client_host.command(&tools::find("helm")?);
    command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.dir.path()).current_dir(cluster.dir.path());
    stdout_of(command.args(args.split(' ')).output()?, &format!("helm {args}")).map(drop)
}
