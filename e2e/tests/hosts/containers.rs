//! Container configuration: environment, file modes, user and resources.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

const SECRET: &str = "hunter2";

/// A pod that runs once, with the Secret's value in `$(PASSWORD)` and the volumes `scratch` and `token`.
fn pod(name: &str, mut container: Value) -> Value {
    let password = json!({"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}});
    let mut env = vec![password];
    env.extend(container["env"].as_array().cloned().unwrap_or_default());
    (container["name"], container["image"], container["env"]) = (json!("c"), json!("busybox"), json!(env));
    let token = json!({"defaultMode": 0o400, "sources": [{"serviceAccountToken": {"path": "token"}}]});
    let volumes = json!([{"name": "scratch", "emptyDir": {}}, {"name": "token", "projected": token}]);
    let spec = json!({"restartPolicy": "Never", "containers": [container], "volumes": volumes});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// Waits until the pod's container has terminated or waits with a message. Returns the reason and the message.
fn outcome(cluster: &Cluster, name: &str) -> Result<String> {
    cluster.wait(&format!("the outcome of pod {name}"), seconds(90), || {
        let pod = cluster.get(&format!("pod {name}"))?.remove(0);
        let state = &pod["status"]["containerStatuses"][0]["state"];
        let found = state.get("terminated").or(state.get("waiting").filter(|waiting| waiting["message"].is_string()));
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Ok(found.map(|state| format!("{}: {}", text(&state["reason"]), text(&state["message"]))))
    })
}

#[test]
fn expansion_is_bounded_and_never_shows_a_secret() -> Result<()> {
    let cluster = Cluster::start("expand", &["a"])?;
    // Each variable is twice as long as the one before. V15 is the first above the kernel's limit of 128 KiB.
    let double = |n: usize| json!({"name": format!("V{n}"), "value": format!("$(V{0})$(V{0})", n - 1)});
    let doubling: Vec<Value> =
        std::iter::once(json!({"name": "V0", "value": "$(PASSWORD)"})).chain((1..17).map(double)).collect();
    let sub_path = |expression: &str| json!([{"name": "scratch", "mountPath": "/s", "subPathExpr": expression}]);
    let stat = ["sh", "-c", "stat -Lc %a /t/token >/dev/termination-log"];
    let cases = [
        ("env", json!({"env": doubling}), "CreateContainerConfigError: environment variable \"V15\""),
        (
            "command",
            json!({"command": ["$(PASSWORD)"]}),
            "StartError: exec: \"$(PASSWORD)\": executable file not found",
        ),
        ("args", json!({"args": ["/$(PASSWORD)"]}), "StartError: exec: \"/$(PASSWORD)\": stat /$(PASSWORD): no such"),
        ("name", json!({"volumeMounts": sub_path(&"$(PASSWORD)".repeat(40))}), "subPath \"$(PASSWORD)$(PASSWORD)"),
        ("long", json!({"volumeMounts": sub_path(&"$(PASSWORD)".repeat(600))}), "expands to more than 4096 bytes"),
        ("mode", json!({"command": stat, "volumeMounts": [{"name": "token", "mountPath": "/t"}]}), "Completed: 400"),
    ];
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"k": SECRET}});
    cluster.create(&[secret])?;
    cluster.create(&cases.each_ref().map(|(name, container, _)| pod(name, container.clone())))?;
    let mut failures = Vec::new();
    for (name, _, expected) in cases {
        let found = outcome(&cluster, name)?;
        if !found.contains(expected) {
            failures.push(format!("pod {name}: {found:.200}"));
        }
    }
    let mut texts = vec![("API objects".to_owned(), cluster.kubectl(&["get", "pods,events", "-o", "json"])?)];
    texts.push(("the agent's log".to_owned(), fs::read_to_string(cluster.path("a.log"))?));
    for dir in fs::read_dir(cluster.path("a-run/pods"))? {
        // A pod that has ended may lose its directory at any time.
        let log = dir?.path().join("shim.log");
        texts.push((log.display().to_string(), fs::read_to_string(log).unwrap_or_default()));
    }
    failures.extend(
        texts.iter().filter(|(_, text)| text.contains(SECRET)).map(|(source, _)| format!("secret in {source}")),
    );

    // Each process must either have set its `oom_score_adj`, or have logged that it cannot, as happens without
    // CAP_SYS_RESOURCE.
    for (pid, log) in [(cluster.server_pid()?, "server.log"), (cluster.agent_pid(0)?, "a.log")] {
        let score = fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?;
        let refused = fs::read_to_string(cluster.path(log))?.contains("cannot set oom_score_adj to -999");
        if (score.trim() == "-999") == refused {
            failures.push(format!("oom_score_adj is {score}, see {log}"));
        }
    }
    ensure!(failures.is_empty(), "{failures:#?}");
    Ok(())
}
