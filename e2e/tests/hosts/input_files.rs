//! User-written files are accepted in the encodings and forms that editors produce.

use std::{fs, path::Path, process::Stdio};

use anyhow::{Context, Result, bail, ensure};
use e2e::{
    Cluster,
    host::{Running, binary, stdout_of},
    wait,
    wait::seconds,
};
use serde_json::{Value, json};

/// Runs every check on one cluster, and reports all that fail.
#[test]
fn files_are_read_as_editors_save_them() -> Result<()> {
    let mut cluster = Cluster::start("inputs", &["a"])?;
    write_manifests_and_static_pods(&cluster)?;
    let mut results = vec![
        ("request bodies", request_bodies(&cluster)),
        ("kubeconfigs", kubeconfigs(&cluster)),
        ("passphrase", passphrase(&cluster)),
        ("server files", server_files(&cluster)),
        ("errors", errors(&cluster)),
        ("manifests", manifests(&cluster)),
        ("static pods", static_pods(&cluster)),
        ("log", log(&cluster)),
    ];
    results.push(("token file", token_file(&mut cluster)));
    results.push(("registries", registries(&mut cluster)));
    report_failures(results)
}

fn report_failures<'a>(results: impl IntoIterator<Item = (&'a str, Result<()>)>) -> Result<()> {
    let failures: Vec<String> =
        results.into_iter().filter_map(|(name, result)| Some(format!("{name}: {:#}", result.err()?))).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// As Windows PowerShell's `>` writes text.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn utf16_big_endian(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// Writes a file in the cluster's directory, in one step, and returns its path.
fn write(cluster: &Cluster, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
    let (partial, path) = (cluster.path("partial"), cluster.path(name));
    fs::create_dir_all(path.parent().context("no parent directory")?)?;
    fs::write(&partial, content)?;
    fs::rename(&partial, &path)?;
    Ok(path.display().to_string())
}

/// Runs a command on the server's host.
fn minik8s(cluster: &Cluster, args: &[&str]) -> Result<String> {
    stdout_of(cluster.server_host.command(&binary()?.to_string_lossy()).args(args).output()?, &args.join(" "))
}

fn config_map(name: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata:\n  a: &a caf\u{e9}\n")
}

fn many_aliases(name: &str) -> String {
    (0..150).fold(config_map(name), |text, n| text + &format!("  k{n}: *a\n"))
}

fn pod(name: &str, annotation: &str, mode: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata:
  name: {name}
  annotations:
    description: {annotation}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{{name: web, image: nginx}}]
  volumes:
  - name: info
    downwardAPI:
      defaultMode: {mode}
"
    )
}

/// `m/manifests` is applied by the server, and `a/agent/pod-manifests` holds the static pods of node `a`. Mode 0644 is
/// 420 in decimal. `hunter2` stands for a secret, which no log or error may show.
fn write_manifests_and_static_pods(cluster: &Cluster) -> Result<()> {
    // Control characters in a manifest or file name must not be able to forge a log line.
    let forged = "apiVersion: v1\nkind: \"X\\e[31m\\r\\nFORGED line\"\nmetadata: {name: x}\n";
    for (name, content) in [
        ("m/manifests/upper.YAML", config_map("upper").into_bytes()),
        ("m/manifests/utf16.yaml", utf16(&config_map("utf16"))),
        ("m/manifests/aliases.yaml", many_aliases("aliases").into()),
        ("m/manifests/octal.yaml", pod("octal", "a", "0644").into()),
        ("m/manifests/duplicate.yaml", (config_map("duplicate") + "  a: hunter2\n").into()),
        ("m/manifests/forged.yaml", forged.into()),
        ("m/manifests/skipped\nFORGED name.txt", Vec::new()),
        ("a/agent/pod-manifests/upper.YML", pod("upper", "a", "420").into()),
        ("a/agent/pod-manifests/utf16.yaml", utf16_big_endian(&pod("utf16", "a", "420"))),
        ("a/agent/pod-manifests/octal.yaml", pod("octal", "a", "0644").into()),
        ("a/agent/pod-manifests/null.yaml", pod("empty", "", "420").into()),
        ("a/agent/pod-manifests/wrong.yaml", pod("wrong", "a", "[]").into()),
        ("a/agent/pod-manifests/skipped.txt", Vec::new()),
    ] {
        write(cluster, name, content)?;
    }
    Ok(())
}

/// Waits until each object has the value at a JSON pointer.
fn objects_appear(cluster: &Cluster, expected: &[(&str, &str, Value)]) -> Result<()> {
    let check = |(object, pointer, value): &(&str, &str, Value)| {
        let found = cluster.get(object)?[0].pointer(pointer).cloned();
        ensure!(found.as_ref() == Some(value), "{pointer} is {found:?}");
        Ok(())
    };
    wait("objects", seconds(60), || report_failures(expected.iter().map(|it| (it.0, check(it)))).map(Some))
}

const DEFAULT_MODE_POINTER: &str = "/spec/volumes/0/downwardAPI/defaultMode";

fn manifests(cluster: &Cluster) -> Result<()> {
    let text = json!("caf\u{e9}");
    objects_appear(
        cluster,
        &[
            ("configmap upper", "/data/a", text.clone()),
            ("configmap utf16", "/data/a", text.clone()),
            ("configmap aliases", "/data/k149", text),
            ("pod octal", DEFAULT_MODE_POINTER, json!(420)),
        ],
    )
}

fn static_pods(cluster: &Cluster) -> Result<()> {
    objects_appear(
        cluster,
        &[
            ("pod upper-a", DEFAULT_MODE_POINTER, json!(420)),
            ("pod utf16-a", DEFAULT_MODE_POINTER, json!(420)),
            ("pod octal-a", DEFAULT_MODE_POINTER, json!(420)),
            ("pod empty-a", "/metadata/annotations/description", json!("")),
        ],
    )
}

fn log(cluster: &Cluster) -> Result<()> {
    wait("log lines", seconds(60), || {
        let log = fs::read_to_string(cluster.path("server.log"))? + &fs::read_to_string(cluster.path("a.log"))?;
        let appears = |fragment: &'static str, expected_count: usize| {
            let found = log.matches(fragment).count();
            (fragment, if found == expected_count { Ok(()) } else { Err(anyhow::anyhow!("appears {found} times")) })
        };
        report_failures([
            appears("duplicate.yaml: line 6: duplicate key \"a\"", 1),
            appears("wrong.yaml: line 13: spec.volumes[0].downwardAPI.defaultMode: ", 1),
            appears("skipped\\nFORGED name.txt", 1),
            appears("skipped.txt", 1),
            appears("forged.yaml", 1),
            appears("\nFORGED", 0),
            appears("\r", 0),
            appears("hunter2", 0),
        ])
        .map(Some)
    })
}

fn request_bodies(cluster: &Cluster) -> Result<()> {
    let certificate = cluster.client_certificate()?;
    let post = |format: &str, body: Vec<u8>| -> Result<Value> {
        let response = cluster.server_host.sh(&format!(
            "curl -sS --cacert {} --cert {} -H 'Content-Type: application/{format}' --data-binary @{} \
             https://{}:6443/api/v1/namespaces/default/configmaps",
            cluster.path("m/tls/ca.crt").display(),
            certificate.display(),
            write(cluster, "body", body)?,
            cluster.server_host.address,
        ))?;
        Ok(serde_json::from_str(&response)?)
    };
    let creates = |format: &str, body: Vec<u8>| {
        let response = post(format, body)?;
        ensure!(response["data"]["a"] == "caf\u{e9}", "{response}");
        Ok(())
    };
    let json = |name: &str| json!({"metadata": {"name": name}, "data": {"a": "caf\u{e9}"}}).to_string();
    let message = post("yaml", (config_map("x") + "  b: hunter2: x\n").into())?["message"].to_string();
    let is_clear = message.contains("line 6: ") && !message.contains("hunter2");
    report_failures([
        ("trailing marker", creates("yaml", (config_map("post-marker") + "---\n").into())),
        ("UTF-16", creates("yaml", utf16(&config_map("post-utf16")))),
        ("aliases", creates("yaml", many_aliases("post-aliases").into())),
        ("JSON with a byte order mark", creates("json", format!("\u{feff}{}", json("post-bom")).into())),
        ("JSON in UTF-16", creates("json", utf16(&json("post-json16")))),
        ("syntax error", is_clear.then_some(()).context(message)),
    ])
}

fn kubeconfigs(cluster: &Cluster) -> Result<()> {
    let admin = write(cluster, "admin.yaml", utf16(&(fs::read_to_string(cluster.kubeconfig())? + "\n---\n")))?;
    let merge = || {
        let user_kubeconfig = write(cluster, "own.yaml", "users:\n- name: other\n  user: {token: 012345}\n---\n")?;
        let mut command = cluster.server_host.command(&binary()?.to_string_lossy());
        command
            .env("KUBECONFIG", &user_kubeconfig)
            .args(["kubeconfig", "--merge", "--data-dir"])
            .arg(cluster.path("m"));
        stdout_of(command.output()?, "kubeconfig --merge")?;
        let token = "jsonpath={.users[?(@.name==\"other\")].user.token}";
        let token = cluster.kubectl(&["--kubeconfig", &user_kubeconfig, "config", "view", "--raw", "-o", token])?;
        ensure!(token == "012345", "the other user's token became {token}");
        Ok(())
    };
    report_failures([("UTF-16", minik8s(cluster, &["status", "--kubeconfig", &admin]).map(drop)), ("merge", merge())])
}

fn passphrase(cluster: &Cluster) -> Result<()> {
    let path = |name: &str| cluster.path(name).display().to_string();
    let (with_bom, plain) =
        (write(cluster, "marked", "\u{feff}correct horse\r\n")?, write(cluster, "plain", "correct horse")?);
    let snapshot = path("saved.snapshot");
    minik8s(cluster, &["snapshot", "save", "--data-dir", &path("m"), "--passphrase-file", &with_bom, &snapshot])?;
    minik8s(
        cluster,
        &["snapshot", "restore", "--data-dir", &path("restored"), "--passphrase-file", &plain, &snapshot],
    )?;
    Ok(())
}

/// Starts a server of its own with these flags, and waits until it serves.
fn server_starts(cluster: &Cluster, flags: &[String]) -> Result<()> {
    let dir = tempfile::tempdir_in(cluster.dir.path())?;
    let log = dir.path().join("log");
    let mut command = cluster.client_host.command(&binary()?.to_string_lossy());
    command
        .args(["server", "--advertise-address", &cluster.client_host.address, "--data-dir"])
        .arg(dir.path().join("data"));
    let file = fs::File::create(&log)?;
    let mut server = Running(command.args(flags).stdout(Stdio::from(file.try_clone()?)).stderr(file).spawn()?);
    let started = wait("start or exit", seconds(60), || match server.0.try_wait()? {
        Some(_) => Ok(Some(false)),
        None => Ok(fs::read_to_string(&log)?.contains("kubeconfig: ").then_some(true)),
    })?;
    ensure!(started, "{}", fs::read_to_string(&log)?.trim());
    Ok(())
}

const POLICY: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: None\n";

fn server_files(cluster: &Cluster) -> Result<()> {
    let file = |flag: &str, text: &str| -> Result<String> {
        Ok(format!("--{flag}={}", write(cluster, flag, utf16(&format!("---\n{text}\n---\n")))?))
    };
    let kind = |kind: &str| format!("apiVersion: apiserver.config.k8s.io/v1\nkind: {kind}Configuration\n");
    let pod_security = "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration\n---\n";
    write(cluster, "pod-security.yaml", utf16(pod_security))?;
    let ca = write(cluster, "ca.pem", utf16(&fs::read_to_string(cluster.path("m/tls/ca.crt"))?))?;
    let webhook = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1", "certificate-authority": ca}}],
    });
    let flags = [
        file("config", "token: 0123456789\nsnapshot-keep: 1_0")?,
        file("audit-policy-file", POLICY)?,
        file("scheduler-config", "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration")?,
        file("authentication-config", &(kind("Authentication") + "jwt:"))?,
        file(
            "authorization-config",
            &(kind("Authorization") + "authorizers: [{type: Node, name: node}, {type: RBAC, name: rbac}]"),
        )?,
        file(
            "admission-control-config-file",
            &(kind("Admission") + "plugins: [{name: PodSecurity, path: pod-security.yaml}]"),
        )?,
        file("authentication-token-webhook-config-file", &webhook.to_string())?,
        "--store-quota=2Gi".to_owned(),
        "--snapshot-interval=1h30m".to_owned(),
        "--audit-log-maxsize=1Gi".to_owned(),
    ];
    // After a failure, each flag is tried alone to name all that are refused.
    server_starts(cluster, &flags).or_else(|error| {
        report_failures(flags.iter().map(|flag| (flag.as_str(), server_starts(cluster, std::slice::from_ref(flag)))))
            .and(Err(error))
    })
}

fn errors(cluster: &Cluster) -> Result<()> {
    let refuses = |flag: &str, content: &str, expected: &str| {
        let file = write(cluster, "refused.yaml", content)?;
        let Err(error) = server_starts(cluster, &[format!("--{flag}={file}")]) else { bail!("the server started") };
        let error = error.to_string();
        let is_plain = !error.contains("hunter2") && !error.contains(['\x1b', '\r']);
        ensure!(error.contains(&format!("{file}: {expected}")) && is_plain, "{error:?}");
        Ok(())
    };
    let scheduler = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\"x\\e[2J\\r\": 1";
    report_failures([
        ("syntax", refuses("config", "token: hunter2\nbind: [", "line 2: invalid YAML")),
        ("type", refuses("config", "\ntoken: {a: hunter2}", "line 2: token: ")),
        ("flag value", refuses("config", "\n\nbind: hunter2", "line 3: bind: invalid value")),
        ("empty policy", refuses("audit-policy-file", "", "the file is empty")),
        (
            "policy",
            refuses(
                "audit-policy-file",
                &format!("{POLICY}  users: hunter2"),
                "line 5: rules[0].users: expected a list",
            ),
        ),
        ("control characters", refuses("scheduler-config", scheduler, "line 3: x\\u{1b}[2J\\r: ")),
    ])
}

/// Restarts the agent, and waits until it has joined again.
fn restart_agent(cluster: &mut Cluster) -> Result<()> {
    let log = cluster.path("a.log");
    let read = |log: &Path, from: usize| fs::read(log).map(|all| String::from_utf8_lossy(&all[from..]).into_owned());
    cluster.kill_agent(0)?;
    let from = fs::read(&log)?.len();
    cluster.start_agent(0)?;
    let outcome = wait("join or exit", seconds(60), || {
        let is_outcome = |line: &&str| line.contains("has joined the cluster") || line.starts_with("minik8s: ");
        Ok(read(&log, from)?.lines().find(is_outcome).map(str::to_owned))
    })?;
    ensure!(outcome.contains("has joined"), "{outcome}");
    Ok(())
}

fn token_file(cluster: &mut Cluster) -> Result<()> {
    let token = fs::read_to_string(cluster.path("m/token"))?;
    let file = write(cluster, "token", format!("\u{feff}{}\r\n", token.trim()))?;
    cluster.workers[0].flags.push(format!("--token-file={file}"));
    let result = restart_agent(cluster);
    cluster.workers[0].flags.clear();
    result
}

fn registries(cluster: &mut Cluster) -> Result<()> {
    let mirrors = fs::read_to_string(cluster.path("registries.yaml"))?;
    write(cluster, "registries.yaml", mirrors + "configs: {}\nauths: {}\n---\n")?;
    restart_agent(cluster)
}
