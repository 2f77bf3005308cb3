//! `minik8s ps` and `minik8s logs`: a node's pods and their logs, without a server or a running agent.

use anyhow::{Context, Result, ensure};
use api::meta::time::human_duration;
use host::paths::Paths;
use jiff::Timestamp;
use machine::{dev::isolated::isolated_cluster, paths::RUN_DIR};
use node::{
    inspect::{
        ContainerSummary, LocalNode, LogRequest, PodSummary, State,
        select::{self, Target},
    },
    logs::Options,
};
use serde_json::json;
use utils::text::escape;

use crate::cli::{
    flags::{self, LocalCluster, Output},
    output::{self, errln, out},
};

/// As many digits of a container's ID as crictl shows.
const SHORT_ID_DIGITS: usize = 13;
const NONE: &str = "<none>";

pub async fn ps(flags: flags::Ps) -> Result<()> {
    let mut pods = open(&flags.cluster)?.pods().await?;
    output::note_one_node(&flags.cluster.data_dir());
    pods.retain(|pod| flags.namespace.as_ref().is_none_or(|namespace| pod.namespace == *namespace));
    if !flags.all {
        for pod in &mut pods {
            pod.containers.retain(|container| (container.state, container.exit_code) != (State::Terminated, Some(0)));
        }
        pods.retain(|pod| !pod.containers.is_empty());
    }
    match flags.output {
        Output::Text => out!("{}", table(&pods, Timestamp::now())),
        Output::Json => output::json(&json!({ "pods": serde_json::to_value(&pods)? }))?,
    }
    Ok(())
}

pub async fn logs(flags: flags::Logs) -> Result<()> {
    let node = open(&flags.cluster)?;
    let pods = node.pods().await?;
    let target =
        Target { name: &flags.pod, namespace: flags.namespace.as_deref(), container: flags.container.as_deref() };
    let (pod, container) = select::container(&pods, target).map_err(anyhow::Error::msg)?;
    if flags.container.is_none() && pod.containers.len() > 1 && flags.pod.ends_with(&pod.name) {
        let names: Vec<&str> = pod.containers.iter().map(|container| container.name.as_str()).collect();
        errln!("Defaulted container {:?} out of: {}", container.name, names.join(", "));
    }
    let options = Options {
        tail_lines: u64::try_from(flags.tail).ok(),
        // As for kubectl, 0 means the whole log.
        since: flags.since.filter(|since| !since.is_zero()).and_then(|since| Timestamp::now().checked_sub(since).ok()),
        timestamps: flags.timestamps,
        limit_bytes: None,
        follow: flags.follow && !flags.previous,
    };
    let request = LogRequest { options, previous: flags.previous };
    Ok(node.write_log(pod, container, &request, &mut std::io::stdout()).await?)
}

fn open(cluster: &LocalCluster) -> Result<LocalNode> {
    let data_dir = cluster.data_dir();
    let display_path = data_dir.display();
    let has_node = Paths::new(&data_dir).agent_dir().try_exists().with_context(|| format!("read {display_path}"))?;
    ensure!(
        has_node,
        "{display_path} has no node: run this on the node that has the pods, or set --data-dir or --name"
    );
    if isolated_cluster(&data_dir).is_some() && !host::isolation::is_isolated() {
        // The cluster is stopped. The host's run directory may have the original of a clone, with the same pod UIDs.
        return Ok(LocalNode::new(&data_dir, "/dev/null".into()));
    }
    let run_dir = node::uninstall::run_dir(&data_dir)?.unwrap_or_else(|| RUN_DIR.into());
    Ok(LocalNode::new(&data_dir, run_dir))
}

/// A header, and one line for each container.
fn table(pods: &[PodSummary], now: Timestamp) -> String {
    let row = |pod: &PodSummary, container: &ContainerSummary| {
        [
            Some(pod.namespace.clone()),
            Some(pod.name.clone()),
            Some(container.name.clone()),
            Some(status(container)),
            Some(container.restart_count.to_string()),
            container.started_at.map(|time| human_duration(now.as_second() - time.as_second())),
            container.pid.map(|pid| pid.to_string()),
            container.id.as_ref().map(|id| id.chars().take(SHORT_ID_DIGITS).collect()),
            container.image.clone(),
        ]
        .map(|cell| escape(cell.as_deref().unwrap_or(NONE)))
    };
    let rows = pods.iter().flat_map(|pod| pod.containers.iter().map(move |container| row(pod, container)));
    output::table(["NAMESPACE", "POD", "CONTAINER", "STATUS", "RESTARTS", "AGE", "PID", "ID", "IMAGE"], rows)
}

/// One word as in `kubectl get pods`, with the exit code of a failure.
fn status(container: &ContainerSummary) -> String {
    let word = container.reason.clone().unwrap_or_else(|| format!("{:?}", container.state));
    match container.exit_code {
        Some(code) if code != 0 => format!("{word}:{code}"),
        _ => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_one_line_per_container_whatever_its_image_name() {
        let running = ContainerSummary {
            name: "web".to_owned(),
            id: Some("f".repeat(64)),
            image: Some("nginx".to_owned()),
            state: State::Running,
            started_at: Some(Timestamp::UNIX_EPOCH),
            pid: Some(7),
            ..ContainerSummary::default()
        };
        let failed = ContainerSummary {
            name: "job".to_owned(),
            image: Some("a\n\u{1b}[2J".to_owned()),
            reason: Some("Error".to_owned()),
            exit_code: Some(3),
            restart_count: 2,
            ..ContainerSummary::default()
        };
        let (namespace, name) = ("shop".to_owned(), "p".to_owned());
        let pod = PodSummary { namespace, name, containers: vec![running, failed], ..PodSummary::default() };
        let text = table(&[pod], Timestamp::from_second(90).expect("a time"));
        let expected = [
            "NAMESPACE   POD   CONTAINER   STATUS    RESTARTS   AGE      PID      ID              IMAGE",
            "shop        p     web         Running   0          90s      7        fffffffffffff   nginx",
            "shop        p     job         Error:3   2          <none>   <none>   <none>          a\\n\\u{1b}[2J",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
