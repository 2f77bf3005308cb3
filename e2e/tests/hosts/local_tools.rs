//! `minik8s ps`, `logs` and `volume ls` on a node without a server or an agent, with its storage flags set.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Running, binary, stdout_of},
    wait::{seconds, wait},
};
use serde_json::Value;

/// `main` fails once, and then runs until `/d/stop` exists. `noisy` keeps writing to its log.
const WORKLOAD: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: main
    image: busybox
    volumeMounts: [{name: data, mountPath: /d}]
    command:
    - sh
    - -c
    - mkdir /d/ran 2>/dev/null && echo first && exit 1; seq 3; until [ -e /d/stop ]; do sleep 0.1; done; echo last; exit 7
  - {name: noisy, image: busybox, command: [sh, -c, "while seq 20; do sleep 0.1; done"]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

#[test]
fn pods_and_logs_are_shown_without_server_and_agent() -> Result<()> {
    let mut cluster = Cluster::start("local", &[])?;
    let (host, disk) = (cluster.network.host("local", "a", "10.77.0.11")?, cluster.path("disk"));
    let flags = "--container-log-max-size=1Ki --container-log-max-files=7 --default-local-storage-path";
    cluster.join(&format!("a {flags}={}", disk.display()), host.clone())?;
    let (program, data_dir) = (binary()?.display().to_string(), cluster.path("a"));
    let command = |line: &str| {
        let mut command = host.command(&program);
        command.args(line.split(' ')).arg("--data-dir").arg(&data_dir);
        command
    };
    let run = |line: &str| stdout_of(command(line).output()?, line);
    cluster.apply(WORKLOAD)?;
    cluster.wait("the second run", seconds(120), || Ok((run("logs web")? == "1\n2\n3\n").then_some(())))?;
    cluster.stop_server()?;
    cluster.stop_agent(0)?;

    let listed: Value = serde_json::from_str(&run("ps -n default -o json")?)?;
    let (pod, main) = (&listed["pods"][0], &listed["pods"][0]["containers"][0]);
    ensure!(main["state"] == "Running" && main["restartCount"] == 1 && main["pid"].is_u64(), "{listed:#}");
    ensure!(run("logs default/web -c main --previous")? == "first\n");
    ensure!(run(&format!("logs {:.13} --tail 1", main["id"].as_str().context("an ID")?))? == "3\n");

    let noisy = data_dir.join(format!("agent/logs/default_web_{}/noisy", pod["uid"].as_str().context("a UID")?));
    wait("seven log files", seconds(30), || Ok(noisy.join("0.log.6").exists().then_some(())))?;

    let volumes: Value = serde_json::from_str(&run("volume ls -o json")?)?;
    let volume = disk.join(volumes["volumes"][0]["volume"].as_str().context("a volume")?);
    let followed = cluster.path("followed");
    let mut follower = command("logs web -f --tail=1");
    let mut follower = Running(follower.stdout(fs::File::create(&followed)?).stderr(Stdio::null()).spawn()?);
    wait("the tail", seconds(30), || Ok((fs::read_to_string(&followed)? == "3\n").then_some(())))?;
    fs::write(volume.join("stop"), "")?;
    let status = wait("the end of the followed log", seconds(30), || Ok(follower.0.try_wait()?))?;
    ensure!(status.success() && fs::read_to_string(&followed)? == "3\nlast\n", "{status}");
    let table = run("ps")?;
    ensure!(table.contains(" Error:7 ") && table.contains(" Running "), "{table}");

    run("uninstall --yes")?;
    ensure!(disk.exists() && !volume.exists());
    Ok(())
}
