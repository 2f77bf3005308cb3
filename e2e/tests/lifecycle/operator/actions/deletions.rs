//! Careless deletions of an application that Helm has installed, each followed by `minik8s undelete`.

mod overlap;

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use e2e::{host::stdout_of, tools, wait};
use serde_json::{Value, json};

use self::overlap::Overlap;
use super::{moves::check_one_copy, overlaps::interrupt_or_restart};
use crate::{
    operator::{DEADLINE, ledger::check_writes, run::Operator},
    volume_move::fixture::{claim_on, records, writer_set},
};

/// Notes the password and the data that it starts with, and acknowledges each row once that is on disk.
const SCRIPT: &str = "echo $password $(ls /data) >>/acknowledged/starts
    while read row </proc/sys/kernel/random/uuid; do
      echo $row >>/data/rows && sync /data/rows && echo $row >>/acknowledged/rows; sleep 0.2
    done";
/// As in many charts, an installation generates the password, and an upgrade keeps it.
const PASSWORD: &str =
    "{{ lookup `v1` `Secret` .Release.Namespace `app` | dig `data` `password` (randAlphaNum 16 | b64enc) }}";

struct Application {
    namespace: String,
    /// Where its volume is created.
    node: &'static str,
}

pub fn claim(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, application| {
        let name = &application.namespace;
        delete_and_undo(operator, application, &format!("pvc app -n {name}"), |operator| {
            operator.kubectl(&format!("-n {name} delete pvc app --wait=false --ignore-not-found"))?;
            operator.kubectl(&format!("-n {name} scale statefulset app --replicas 0"))
        })?;
        operator.kubectl(&format!("-n {name} scale statefulset app --replicas 1")).map(drop)
    })
}

pub fn stateful_set(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, application| {
        let name = &application.namespace;
        delete_and_undo(operator, application, &format!("statefulset app -n {name}"), |operator| {
            operator.kubectl(&format!("-n {name} delete statefulset/app pvc/app --wait=false --ignore-not-found"))
        })
    })
}

pub fn release(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, application| {
        let name = &application.namespace;
        delete_and_undo(operator, application, &format!("release app -n {name}"), |operator| {
            // Helm does not retry during an election, and its --ignore-not-found hides other errors too.
            wait("helm uninstall", DEADLINE, || {
                if !operator.kubectl(&format!("-n {name} get secrets -l owner=helm -o name"))?.is_empty() {
                    helm(operator, &format!("uninstall app -n {name}"))?;
                }
                Ok(Some(()))
            })
        })?;
        // The upgrade would create what the undo has left out.
        check(operator, name)?;
        helm(operator, &format!("upgrade app {name}/chart -n {name}"))
    })
}

pub fn namespace(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, application| {
        let name = &application.namespace;
        delete_and_undo(operator, application, &format!("namespace {name}"), |operator| {
            operator.kubectl(&format!("delete namespace {name} --wait=false --ignore-not-found"))
        })
    })
}

/// The claim and the Secret go too, since a custom resource owns them.
pub fn definition(operator: &mut Operator) -> Result<()> {
    with_application(operator, |operator, application| {
        let name = &application.namespace;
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

        delete_and_undo(operator, application, &format!("crd {crd}"), |operator| {
            operator.kubectl(&format!("delete crd {crd} --wait=false --ignore-not-found"))
        })?;
        operator.kubectl(&format!("-n {name} get {crd} a"))?;
        check(operator, name)?;
        let patch = json!({"metadata": {"ownerReferences": null}});
        operator.kubectl(&format!("-n {name} patch statefulset/app pvc/app secret/app --type=merge -p {patch}"))?;
        operator.kubectl(&format!("delete crd {crd} --ignore-not-found")).map(drop)
    })
}

/// The application lives for one step, so no later step restores a backup or snapshot that has it.
fn with_application(
    operator: &mut Operator,
    accident: impl FnOnce(&mut Operator, &Application) -> Result<()>,
) -> Result<()> {
    let namespace = format!("app-{}", operator.next_number());
    let application = Application { namespace, node: operator.any_of(&["a", "b"]) };
    let name = &application.namespace;
    install(operator, &application)?;
    let starts = check(operator, name)?;
    accident(operator, &application)?;
    ensure!(check(operator, name)? > starts, "the application has not started again");
    let volume = operator.kubectl(&format!("-n {name} get pvc app -o jsonpath={{.spec.volumeName}}"))?;
    check_one_copy(operator, &serde_json::from_str(&operator.kubectl(&format!("get pv {volume} -o json"))?)?)?;
    operator
        .check_and_forget_new_restore_points()
        .context("a backup or snapshot during a deletion does not restore")?;
    operator.kubectl(&format!("delete namespace {name} --ignore-not-found"))?;
    wait("deletion of the application's volume", DEADLINE, || {
        Ok((!operator.kubectl("get pv")?.contains(&format!("{name}/app"))).then_some(()))
    })?;
    operator.machines[0].run(&format!("undelete --purge -n {name} --yes")).map(drop)
}

fn install(operator: &Operator, application: &Application) -> Result<()> {
    let name = &application.namespace;
    let templates = operator.cluster.path(name).join("chart/templates");
    fs::create_dir_all(&templates)?;
    fs::write(templates.with_file_name("Chart.yaml"), "{apiVersion: v2, name: app, version: 1.0.0}")?;
    let mut set = writer_set("app", SCRIPT, &operator.cluster.path(name));
    set["spec"]["template"]["spec"]["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "app"}}]);
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "app"}, "data": {"password": PASSWORD}});
    let objects: [Value; 3] = [secret, claim_on("app", application.node), set];
    for (index, object) in objects.iter().enumerate() {
        fs::write(templates.join(format!("{index}.yaml")), format!("{object:#}"))?;
    }
    helm(operator, &format!("install app {name}/chart -n {name} --create-namespace"))
}

/// Deletes during an [`Overlap`], and runs `minik8s undelete` with `args`.
///
/// The first attempt is interrupted, or a machine restarts during it. The second, after the overlap, must succeed.
fn delete_and_undo<T>(
    operator: &mut Operator,
    application: &Application,
    args: &str,
    delete: impl FnOnce(&Operator) -> Result<T>,
) -> Result<()> {
    let overlap = Overlap::begin(operator, &application.namespace, application.node)?;
    eprintln!("  delete {args}");
    delete(operator)?;
    overlap.after_deletion(operator)?;

    let command = format!("undelete {args}");
    let server = operator.any_server();
    let mut process = operator.machines[server].spawn(&command)?;
    interrupt_or_restart(operator, &mut process)?;
    operator.recover()?;
    process.finish()?;
    let failed_job = overlap.end(operator)?;
    let server = operator.any_server();
    operator.machines[server].run(&command)?;
    failed_job.map_or(Ok(()), |job| operator.complete(job))
}

/// Waits for a new row, compares the volume with what was acknowledged, and returns the number of starts.
///
/// Each start but the first must have found the data and the first password, which the Secret must still have.
fn check(operator: &Operator, name: &str) -> Result<usize> {
    let file = |file: &str| -> PathBuf { operator.cluster.path(name).join(file) };
    operator.kubectl(&format!("-n {name} exec app-0 -- test -s /data/rows"))?;
    let before = records(&file("rows")).unwrap_or_default();
    let acknowledged =
        wait("new row", DEADLINE, || Ok(Some(records(&file("rows"))?).filter(|it| it.len() > before.len())))?;
    let rows = operator.kubectl(&format!("-n {name} exec app-0 -- cat /data/rows"))?;
    check_writes(name, &acknowledged, &rows.lines().map(str::to_owned).collect())?;
    let starts = fs::read_to_string(file("starts"))?;
    let template = "go-template={{.data.password|base64decode}}";
    let password = operator.kubectl(&format!("-n {name} get secret app -o {template}"))?;
    ensure!(starts.lines().next() == Some(&password), "the Secret has the new password {password}:\n{starts}");
    let is_with_data = |start: &str| start == format!("{password} rows");
    ensure!(starts.lines().skip(1).all(is_with_data), "it has started without its data or password:\n{starts}");
    Ok(starts.lines().count())
}

fn helm(operator: &Operator, args: &str) -> Result<()> {
    let cluster = &operator.cluster;
    let mut command = cluster.client_host.command(&tools::find("helm")?);
    command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.dir.path()).current_dir(cluster.dir.path());
    stdout_of(command.args(args.split(' ')).output()?, &format!("helm {args}")).map(drop)
}
