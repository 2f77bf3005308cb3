//! How the commands choose a cluster, authenticate to it, and print what it says.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    host::binary,
    machine::Machine,
    wait::{seconds, wait},
};
use serde_json::{Value, json};

/// The first token expires with its first use. The server rejects the second, and the third credential lasts.
const PLUGIN: &str = r#"id -u >>~/runs; cat "/run/credential-$(wc -l <~/runs)""#;
const EXEC_VERSION: &str = "client.authentication.k8s.io/v1";

/// Starts the machine's default server, and one named `copy`, to which the user's kubectl points.
fn two_clusters() -> Result<Machine> {
    let machine = Machine::start(&binary()?.canonicalize()?)?;
    harness::host::sh(&format!("cp \"$(command -v kubectl)\" {}", machine.path("bin").display()))?;
    machine.sh("ln -s /run/dist/minik8s bin/
        minik8s server --bind 127.0.0.1:6443 >default.log 2>&1 &
        minik8s server --bind 127.0.0.1:7443 --data-dir /var/lib/minik8s-copy >copy.log 2>&1 &")?;
    wait("servers", seconds(30), || machine.sh("minik8s status; minik8s status --name copy").map(Some))?;
    machine.sh("minik8s kubeconfig --name copy --merge --use")?;
    Ok(machine)
}

fn assert_prints(machine: &Machine, line: &str, expected: &[&str]) -> Result<()> {
    let output = machine.sh(line)?;
    ensure!(expected.iter().all(|text| output.contains(text)), "{line}: expected {expected:?} in {output}");
    Ok(())
}

#[test]
fn users_kubeconfig_has_only_its_role_until_it_is_revoked() -> Result<()> {
    let machine = two_clusters()?;
    machine.sh("kubectl create namespace shop; kubectl create namespace blog")?;
    let issue = "minik8s kubeconfig --name copy --user ann@example.org";
    for (flags, error) in
        [("", "needs a namespace"), ("-n shop,typo", "no namespace typo"), ("-n shop --role x", "no ClusterRole")]
    {
        assert_prints(&machine, &format!("! {issue} {flags} 2>&1"), &[error])?;
    }
    assert_prints(&machine, &format!("! {issue} -n shop 2>&1 >/dev/full"), &["revoked again"])?;
    machine.sh(&format!(
        "{issue} -n shop --role edit >edit.yaml
        minik8s kubeconfig --kubeconfig root/.kube/config --user ann@example.org -n blog >view.yaml"
    ))?;
    let can = |file: &str, request: &str| {
        machine.sh(&format!("kubectl --kubeconfig {file}.yaml auth can-i {request}")).is_ok()
    };
    wait(
        "the roles' rules",
        seconds(20),
        || Ok((can("edit", "create pods") && can("view", "get pods")).then_some(())),
    )?;
    ensure!(!can("view", "create pods") && !can("view", "get pods -n shop") && !can("edit", "get pods -n blog"));

    let list = "minik8s kubeconfig ls --name copy -o json | jq -c '[.kubeconfigs[] | .role + .state] | sort'";
    machine.sh("kubectl -n shop label rolebindings --all minik8s.io/kubeconfig-")?;
    assert_prints(&machine, list, &[r#"["editValid","viewValid"]"#])?;
    for changed in ["true", "false"] {
        assert_prints(
            &machine,
            "minik8s kubeconfig revoke ann@example.org --name copy -o json | jq .changed",
            &[changed],
        )?;
    }
    assert_prints(&machine, "! kubectl --kubeconfig edit.yaml get --raw /api 2>&1", &["You must be logged in"])?;
    assert_prints(&machine, list, &[r#"["editRevoked","viewRevoked"]"#])?;
    let left = machine.sh("kubectl get rolebindings,csr -A -o name")?;
    ensure!(!left.contains("kubeconfig"), "{left}");
    Ok(())
}

#[test]
fn changes_go_to_the_chosen_cluster_and_reports_have_json() -> Result<()> {
    let machine = two_clusters()?;
    let flags = ["--data-dir /var/lib/minik8s ", "--data-dir /var/lib/minik8s-copy "];
    for command in ["token create --note ambiguous", "drain a", "dev rm", "uninstall --yes"] {
        assert_prints(&machine, &format!("! minik8s {command} 2>&1"), &["nothing was changed", flags[0], flags[1]])?;
    }
    assert_prints(&machine, "! KUBECONFIG=typo minik8s token create --note stale 2>&1", &["no existing file"])?;
    assert_prints(&machine, "minik8s token list 2>&1", &["warning: ", flags[0], flags[1]])?;
    let named = "https://127.0.0.1:6443 (/var/lib/minik8s)";
    assert_prints(&machine, "minik8s token create --note script --name default 2>&1", &[named])?;
    let start_source =
        "! minik8s import --kubeconfig /var/lib/minik8s-copy/kubeconfig.yaml --start-source -n typo 2>&1";
    assert_prints(&machine, start_source, &["no namespace typo"])?;
    machine.sh("minik8s token create --note context --context $(kubectl config current-context)
        rm root/.kube/config
        echo 2 | script -qec 'minik8s token create --note sudo' /dev/null
        export KUBECONFIG=/var/lib/minik8s-copy/kubeconfig.yaml
        echo 2 | script -qec 'minik8s token create --note variable 2>&1 | cat' /dev/null
        echo | KUBECONFIG=typo script -qc 'minik8s token create --note typo' /dev/null
        ! echo | script -qec 'minik8s token create --note unanswered' /dev/null")?;
    for (flag, notes) in [("", "script"), ("--name copy", "context,sudo,variable")] {
        // The token files are listed too, without a time of creation.
        let created = r#"[.tokens[] | select(.created != "") | .note] | sort | join(",")"#;
        let listed = machine.sh(&format!("minik8s token list {flag} -o json | jq -r '{created}'"))?;
        ensure!(listed.trim() == notes, "{flag}: {listed}");
    }

    for command in [
        "status",
        "certificate ls",
        "encryption status",
        "signing status",
        "snapshot ls",
        "upgrade --status",
        "dev ls",
        "version",
    ] {
        let report: Value =
            serde_json::from_str(&machine.sh(&format!("minik8s {command} -o json"))?).context(command)?;
        ensure!(report.is_object(), "{command}: {report}");
    }
    assert_prints(&machine, "! minik8s version 2>&1 >/dev/full", &["No space left"])?;
    assert_prints(&machine, "MINIK8S_COMPLETE=fish minik8s -- minik8s doctor --name copy -n kube-s", &["kube-system"])
}

#[test]
fn commands_renew_the_credentials_of_an_exec_plugin() -> Result<()> {
    let machine = two_clusters()?;
    machine.sh("kubectl create serviceaccount reader; kubectl create configmap page
        kubectl create clusterrolebinding reader --clusterrole cluster-admin --serviceaccount default:reader")?;
    let token = machine.sh("kubectl create token reader")?;
    let pem =
        |field| machine.sh(&format!("kubectl config view --raw -o 'jsonpath={{..client-{field}-data}}' | base64 -d"));
    let credentials = [
        json!({"token": token.trim(), "expirationTimestamp": "2000-01-01T00:00:00Z"}),
        json!({"token": "expired"}),
        json!({"clientCertificateData": pem("certificate")?, "clientKeyData": pem("key")?}),
    ];
    for (run, status) in (1..).zip(credentials) {
        let credential = json!({"apiVersion": EXEC_VERSION, "kind": "ExecCredential", "status": status});
        fs::write(machine.path(&format!("credential-{run}")), credential.to_string())?;
    }
    let mut config: Value = serde_json::from_str(&machine.sh("kubectl config view --raw -o json")?)?;
    config["users"][0]["user"] = json!({"exec": {"apiVersion": EXEC_VERSION, "command": "sh", "args": ["-c", PLUGIN]}});
    fs::write(machine.path("home/oidc"), config.to_string())?;

    let check_runs = |command: &str| {
        let runs = machine.sh("cat home/runs; rm home/runs")?;
        ensure!(runs.split_whitespace().eq(["1234"; 3]), "{command} ran the plugin as {runs:?}");
        Ok(())
    };
    for (command, expected) in [
        ("doctor configmap page", "No problems found"),
        ("history configmap page", "page"),
        ("import -n default --yes", "Imported"),
    ] {
        assert_prints(&machine, &format!("minik8s {command} --kubeconfig home/oidc"), &[expected])?;
        check_runs(command)?;
    }
    machine.sh("minik8s console --kubeconfig home/oidc --port 9480 >url 2>/dev/null &")?;
    let code = wait("login URL", seconds(30), || machine.sh("grep -Po 'code=\\K.*' url").map(Some))?;
    let session =
        machine.sh(&format!("curl -sf 127.0.0.1:9480/session -d '{}' | jq -r .token", json!({"code": code.trim()})))?;
    let url = "127.0.0.1:9480/k8s/api/v1/namespaces/default/configmaps/page";
    assert_prints(&machine, &format!("curl -sf {url} -H 'Authorization: Bearer {}'", session.trim()), &["ConfigMap"])?;
    check_runs("console")
}
