//! CIS benchmark section 4: worker nodes. Pure.

use super::facts::{
    Check,
    Evaluator::{self, ByDesign, NotApplicable},
    Node, Verdict, denies_anonymous, owner_only, row, strong_tls, warn,
};

pub const ALL: &[Check] = &[
    row(
        &["4.1.1", "4.1.2"],
        "the kubelet service file has restricted permissions and ownership",
        Evaluator::Node(|node| owner_only(&node.units)),
    ),
    row(
        &["4.1.3", "4.1.4", "4.3.1"],
        "the kube-proxy kubeconfig and metrics port are restricted",
        NotApplicable("the agent has a built-in service proxy"),
    ),
    row(
        &["4.1.5", "4.1.6", "4.1.7", "4.1.8"],
        "the node's credentials have restricted permissions and ownership",
        Evaluator::Node(identity),
    ),
    row(
        &["4.1.9", "4.1.10"],
        "the kubelet config files have restricted permissions and ownership",
        Evaluator::Node(|node| owner_only(&node.config_files)),
    ),
    row(&["4.2.1", "4.2.2"], "the kubelet denies anonymous requests", Evaluator::Node(anonymous_access)),
    row(
        &["4.2.3"],
        "the kubelet verifies client certificates",
        ByDesign("only the API server can access pods; other clients can read metrics if authorized"),
    ),
    row(&["4.2.4"], "the kubelet read-only port is disabled", ByDesign("the port does not exist")),
    row(&["4.2.5"], "idle streaming connections time out", Evaluator::Node(|_| idle_sessions())),
    row(
        &["4.2.6"],
        "the kubelet manages its firewall rules",
        ByDesign("the agent owns and repairs its nftables tables"),
    ),
    row(
        &["4.2.7"],
        "a node cannot assume another node's name",
        ByDesign("certificates are issued only for the name that the node joined with"),
    ),
    row(
        &["4.2.8"],
        "kubelet events are rate-limited",
        ByDesign("each object gets a burst of events, then a low steady rate"),
    ),
    row(&["4.2.9"], "the kubelet serving certificate is signed by the cluster CA", ByDesign("no other CA is trusted")),
    row(&["4.2.10", "4.2.11"], "kubelet certificates are rotated", ByDesign("the agent renews them automatically")),
    row(&["4.2.12"], "the kubelet uses only strong TLS ciphers", Evaluator::Node(tls)),
    row(&["4.2.13"], "pod PIDs are limited", ByDesign("there is a limit per pod and for all pods together")),
    row(
        &["4.2.14"],
        "the RuntimeDefault seccomp profile is the default",
        ByDesign("it applies to all unprivileged containers that set no profile"),
    ),
];

/// Checks the permissions of the agent's directory and of the node's credentials in it.
fn identity(node: &Node) -> Verdict {
    owner_only(
        node.files.iter().filter(|file| ["agent", "agent/identity.json", "agent/secret"].contains(&file.name.as_str())),
    )
}

fn idle_sessions() -> Verdict {
    warn("exec and attach sessions have no idle timeout", "set TMOUT in images that are used for interactive shells")
}

fn agent_unreachable() -> Verdict {
    warn("the agent is not responding", "start the agent and run the check again")
}

fn anonymous_access(node: &Node) -> Verdict {
    node.probe.as_ref().map_or_else(agent_unreachable, denies_anonymous)
}

fn tls(node: &Node) -> Verdict {
    node.probe.as_ref().map_or_else(agent_unreachable, strong_tls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::facts::{EndpointProbe, File};

    #[test]
    fn checks_node_files_and_endpoint() {
        let file = |name: &str, mode| File { name: name.into(), mode, ..File::default() };
        let node = |mode, probe| Node {
            files: vec![file("agent/agent.lock", 0o644), file("agent/secret", mode)],
            probe,
            ..Node::default()
        };
        let good = node(0o600, Some(EndpointProbe::default()));
        assert!([identity, anonymous_access, tls].iter().all(|check| matches!(check(&good), Verdict::Pass { .. })));
        let bad = node(0o644, None);
        assert!(matches!(identity(&bad), Verdict::Fail { .. }));
        assert_eq!([anonymous_access(&bad), tls(&bad)], [agent_unreachable(), agent_unreachable()]);
    }
}
