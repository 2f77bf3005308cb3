//! CIS benchmark sections 1 to 3: control plane components, etcd, authentication and audit logging. Pure.

use api::{
    cluster_api::AuditSettings,
    json::{items, str_field},
    pod,
};
use serde_json::Value;

use super::facts::{
    Check, Cluster,
    Evaluator::{self, ByDesign, NotApplicable},
    Server, Verdict, denies_anonymous, fail, owner_only, pass, qualified_name, row, skip, strong_tls, summarize, warn,
};

const ONE_PROCESS: &str = "the control plane is one process, with no static pod manifests or component kubeconfigs";
const ALWAYS_ON: &str = "these admission plugins cannot be disabled";

pub const ALL: &[Check] = &[
    row(
        &[
            "1.1.1", "1.1.2", "1.1.3", "1.1.4", "1.1.5", "1.1.6", "1.1.7", "1.1.8", "1.1.15", "1.1.16", "1.1.17",
            "1.1.18",
        ],
        "control plane manifests and kubeconfigs have restricted permissions and ownership",
        NotApplicable(ONE_PROCESS),
    ),
    row(
        &["1.1.9", "1.1.10"],
        "CNI files have restricted permissions and ownership",
        NotApplicable("the built-in network has no CNI files; check those in --cni-conf manually"),
    ),
    row(
        &["1.1.11", "1.1.12"],
        "the store (etcd) data directory has restricted permissions and ownership",
        Evaluator::Server(store),
    ),
    row(
        &["1.1.13", "1.1.14"],
        "the admin kubeconfig has restricted permissions and ownership",
        Evaluator::Server(kubeconfig),
    ),
    row(
        &["1.1.19", "1.1.20", "1.1.21"],
        "certificates, keys, tokens and snapshots have restricted permissions and ownership",
        Evaluator::Server(keys),
    ),
    row(&["1.2.1"], "anonymous requests are denied", Evaluator::Cluster(|cluster| denies_anonymous(&cluster.probe))),
    row(&["1.2.2"], "static token file authentication is disabled", ByDesign("static token files are not supported")),
    row(&["1.2.3"], "Services do not use externalIPs", Evaluator::Cluster(external_ips)),
    row(
        &["1.2.4", "1.2.5"],
        "the API server and kubelets use mutual TLS",
        ByDesign("servers present a client certificate and verify each node's certificate against the cluster CA"),
    ),
    row(
        &["1.2.6", "1.2.7", "1.2.8"],
        "the authorization mode includes Node and RBAC",
        ByDesign("both are always enabled, and there is no AlwaysAllow mode"),
    ),
    row(&["1.2.9"], "the EventRateLimit admission plugin is enabled", Evaluator::Cluster(events)),
    row(&["1.2.10"], "the AlwaysAdmit admission plugin is disabled", ByDesign("the plugin does not exist")),
    row(&["1.2.11"], "private images are always pulled (AlwaysPullImages)", Evaluator::Cluster(private_images)),
    row(
        &["1.2.12", "1.2.13", "1.2.14"],
        "the ServiceAccount, NamespaceLifecycle and NodeRestriction admission plugins are enabled",
        ByDesign(ALWAYS_ON),
    ),
    row(&["1.2.15", "1.3.2", "1.4.1"], "profiling is disabled", ByDesign("no component has profiling endpoints")),
    row(&["1.2.16", "3.2.1"], "audit logging is enabled", Evaluator::Cluster(audit)),
    row(&["1.2.17", "1.2.18", "1.2.19"], "audit log retention is sufficient", Evaluator::Cluster(audit_retention)),
    row(&["1.2.20"], "requests time out", ByDesign("clients that stall for a minute are disconnected")),
    row(
        &["1.2.21"],
        "service account tokens are revoked with their account",
        ByDesign("each request looks up the account and the pod, Secret or node that the token is bound to"),
    ),
    row(
        &["1.2.22", "1.3.4"],
        "service account tokens have a dedicated signing key",
        ByDesign("the key is rotated yearly; see `minik8s signing status`"),
    ),
    row(
        &["1.2.23", "1.2.26", "2.4", "2.5", "2.6"],
        "store (etcd) client and peer connections use mutual TLS",
        ByDesign("the store is embedded, and servers authenticate each other with certificates from the cluster CA"),
    ),
    row(
        &["1.2.24", "1.2.25", "1.3.5"],
        "the API server uses TLS and verifies client certificates",
        ByDesign("both use the cluster CA, which is published to pods"),
    ),
    row(&["1.2.27", "1.2.28"], "Secrets are encrypted at rest", Evaluator::Cluster(encryption)),
    row(
        &["1.2.29"],
        "the API server uses only strong TLS ciphers",
        Evaluator::Cluster(|cluster| strong_tls(&cluster.probe)),
    ),
    row(
        &["1.2.30"],
        "service account token expiration is not extended",
        ByDesign("tokens are never extended; pods get a new one before expiry"),
    ),
    row(&["1.3.1"], "terminated pods do not accumulate", Evaluator::Cluster(terminated_pods)),
    row(&["1.3.3"], "controllers use individual service account credentials", NotApplicable(ONE_PROCESS)),
    row(&["1.3.6"], "kubelet server certificates are rotated", ByDesign("nodes renew them automatically")),
    row(
        &["1.3.7", "1.4.2"],
        "the controller manager and scheduler bind only to localhost",
        NotApplicable("they do not listen on any port"),
    ),
    row(&["2.1", "2.2", "2.3"], "the etcd API requires client certificates", Evaluator::Cluster(etcd)),
    row(
        &["2.7"],
        "ordinary cluster certificates do not grant access to etcd",
        ByDesign("only admin certificates are accepted"),
    ),
    row(
        &["3.1.1", "5.1.7"],
        "users do not authenticate with client certificates",
        Evaluator::Cluster(user_authentication),
    ),
    row(&["3.1.2"], "users do not authenticate with service account tokens", Evaluator::Cluster(long_lived_tokens)),
    row(&["3.1.3"], "users do not authenticate with bootstrap tokens", ByDesign("join tokens can only register nodes")),
    row(&["3.2.2"], "the audit policy covers key security concerns", Evaluator::Cluster(audit_coverage)),
];

fn store(server: &Server) -> Verdict {
    owner_only(server.files.iter().filter(|file| file.name == "store"))
}

fn kubeconfig(server: &Server) -> Verdict {
    owner_only(server.files.iter().filter(|file| file.name == "kubeconfig.yaml"))
}

/// Checks the permissions of certificates, keys, snapshots and join tokens.
fn keys(server: &Server) -> Verdict {
    let is_key = |name: &str| name.starts_with("tls") || name.starts_with("snapshots/") || name.ends_with("token");
    owner_only(server.files.iter().filter(|file| is_key(&file.name)))
}

fn external_ips(cluster: &Cluster) -> Verdict {
    let has_external_ips = |service: &&Value| !items(&service["spec"], "externalIPs").is_empty();
    let found: Vec<String> = cluster.list("services").iter().filter(has_external_ips).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("no Service has externalIPs"),
        false => warn(
            format!("{} set externalIPs and can intercept traffic to those addresses", summarize(&found)),
            "use LoadBalancer Services, and start servers with --enable-admission-plugins DenyServiceExternalIPs",
        ),
    }
}

fn events(cluster: &Cluster) -> Verdict {
    if cluster.settings.event_rate_limit {
        pass("EventRateLimit is configured")
    } else {
        warn(
            "event writes are not rate-limited",
            "start servers with --admission-control-config-file and configure EventRateLimit in that file",
        )
    }
}

fn private_images(cluster: &Cluster) -> Verdict {
    let skips_pull = |pod: &&Value| {
        let mut containers = items(&pod["spec"], "containers").iter().chain(items(&pod["spec"], "initContainers"));
        !items(&pod["spec"], "imagePullSecrets").is_empty()
            && containers.any(|container| str_field(container, "imagePullPolicy") != "Always")
    };
    let found: Vec<String> = cluster.list("pods").iter().filter(skips_pull).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("all pods with imagePullSecrets use imagePullPolicy: Always"),
        false => warn(
            format!(
                "other pods on the same node can run the private images of {} without credentials",
                summarize(&found)
            ),
            "start servers with --enable-admission-plugins AlwaysPullImages, and recreate these pods",
        ),
    }
}

const ENABLE_AUDIT_HINT: &str = "start servers with --audit-policy-file FILE";

fn audit(cluster: &Cluster) -> Verdict {
    match &cluster.settings.audit {
        None => fail("no audit policy is configured", ENABLE_AUDIT_HINT),
        Some(audit) => pass(format!("logging to {}", audit.log)),
    }
}

fn audit_retention(cluster: &Cluster) -> Verdict {
    let Some(AuditSettings { keep: backup_count, megabytes, .. }) = cluster.settings.audit else {
        return skip("audit logging is disabled");
    };
    if backup_count >= 10 && megabytes >= 100 {
        pass(format!("{backup_count} files of {megabytes} MB are kept, with no age limit"))
    } else {
        fail(
            format!("only {backup_count} files of {megabytes} MB are kept"),
            "start servers with --audit-log-maxbackup 10 and --audit-log-maxsize 100, or more",
        )
    }
}

fn audit_coverage(cluster: &Cluster) -> Verdict {
    match &cluster.settings.audit {
        None => skip("audit logging is disabled"),
        Some(audit) if audit.missed.is_empty() => pass("it logs Secret access, workload changes and exec into pods"),
        Some(audit) => warn(format!("not logged: {}", summarize(&audit.missed)), "add them to the audit policy"),
    }
}

fn encryption(cluster: &Cluster) -> Verdict {
    let status = &cluster.encryption;
    if !status.resources.iter().any(|resource| resource == "secrets") {
        return fail(
            "encryption of Secrets is disabled",
            "start all servers with --encrypt secrets, then run: minik8s encryption rotate",
        );
    }
    match status.remaining {
        0 => pass("encrypted with AES-256-GCM"),
        remaining => fail(format!("{remaining} values are unencrypted or use an old key"), "minik8s encryption rotate"),
    }
}

fn terminated_pods(cluster: &Cluster) -> Verdict {
    /// This many pods take a few megabytes of a server's memory.
    const MAX_TERMINATED_PODS: usize = 1000;
    let is_terminated = |pod: &&Value| pod::is_terminal_phase(pod::phase(pod));
    match cluster.list("pods").iter().filter(is_terminated).count() {
        count if count <= MAX_TERMINATED_PODS => pass(format!("{count} terminated pods")),
        count => warn(
            format!("{count} terminated pods"),
            "set ttlSecondsAfterFinished on Jobs, and run: kubectl delete pods -A --field-selector status.phase=Failed",
        ),
    }
}

fn etcd(cluster: &Cluster) -> Verdict {
    let urls = cluster.settings.etcd.iter();
    let insecure_urls: Vec<String> = urls.filter(|url| !url.starts_with("https://")).cloned().collect();
    if insecure_urls.is_empty() {
        pass("access requires an admin certificate")
    } else {
        fail(
            format!("any local user on the server can read all Secrets at {}", summarize(&insecure_urls)),
            "start servers with --etcd-listen https://127.0.0.1:2379, or without that flag",
        )
    }
}

fn user_authentication(cluster: &Cluster) -> Verdict {
    if cluster.settings.user_authentication {
        pass("an OIDC issuer or authentication webhook is configured")
    } else {
        warn(
            "no external authenticator is configured, and any copy of the admin kubeconfig has full access until it expires",
            "configure an OIDC issuer with --authentication-config FILE",
        )
    }
}

fn long_lived_tokens(cluster: &Cluster) -> Verdict {
    let secrets: Vec<String> = cluster.signing.keys.iter().flat_map(|key| &key.secrets).cloned().collect();
    if secrets.is_empty() {
        pass("no Secret contains a long-lived token")
    } else {
        warn(
            format!("{} contain non-expiring tokens", summarize(&secrets)),
            "delete the tokens that people use, and issue tokens for programs with `kubectl create token`",
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::check::facts::File;

    fn label(verdict: &Verdict) -> &'static str {
        match verdict {
            Verdict::Pass { .. } => "pass",
            Verdict::Warn { .. } => "warn",
            Verdict::Fail { .. } => "fail",
            Verdict::Skip { .. } => "skip",
        }
    }

    type ClusterCheck = fn(&Cluster) -> Verdict;

    #[test]
    fn checks_server_settings() {
        let audit = |keep: u64, missed: &[&str]| json!({"audit": {"log": "/l", "keep": keep, "megabytes": 100, "missed": missed}});
        let table: [(ClusterCheck, Value, &str); 12] = [
            (super::audit, json!({}), "fail"),
            (super::audit, audit(10, &[]), "pass"),
            (audit_retention, json!({"audit": null}), "skip"),
            (audit_retention, audit(10, &[]), "pass"),
            (audit_retention, audit(2, &[]), "fail"),
            (audit_coverage, audit(10, &["get secrets"]), "warn"),
            (audit_coverage, audit(10, &[]), "pass"),
            (events, json!({"eventRateLimit": true}), "pass"),
            (events, json!({}), "warn"),
            (user_authentication, json!({"userAuthentication": false}), "warn"),
            (etcd, json!({"etcd": ["https://127.0.0.1:2379"]}), "pass"),
            (etcd, json!({"etcd": ["http://127.0.0.1:2379"]}), "fail"),
        ];
        for (check, settings, want) in table {
            let cluster = Cluster { settings: from_value(settings).unwrap(), ..Cluster::default() };
            assert_eq!(label(&check(&cluster)), want, "{:?}", cluster.settings);
        }
    }

    #[test]
    fn encryption_must_be_complete() {
        for (status, want) in [
            (json!({"resources": [], "remaining": 0}), "fail"),
            (json!({"resources": ["secrets"], "remaining": 3}), "fail"),
            (json!({"resources": ["secrets"], "remaining": 0}), "pass"),
        ] {
            let cluster = Cluster { encryption: from_value(status).unwrap(), ..Cluster::default() };
            assert_eq!(label(&encryption(&cluster)), want);
        }
    }

    #[test]
    fn checks_pods_services_and_tokens() {
        let pod = |policy: &str| {
            json!({"metadata": {"name": "p", "namespace": "n"}, "status": {"phase": "Failed"},
            "spec": {"imagePullSecrets": [{"name": "s"}], "containers": [{"imagePullPolicy": policy}]}})
        };
        let service = json!({"metadata": {"name": "s", "namespace": "n"}, "spec": {"externalIPs": ["192.0.2.1"]}});
        let table: [(ClusterCheck, &'static str, Value, &str); 5] = [
            (private_images, "pods", pod("Always"), "pass"),
            (private_images, "pods", pod("IfNotPresent"), "warn"),
            (terminated_pods, "pods", pod(""), "pass"),
            (external_ips, "services", service, "warn"),
            (external_ips, "services", json!({}), "pass"),
        ];
        for (check, plural, object, want) in table {
            let mut cluster = Cluster::default();
            cluster.lists.insert(plural, vec![object]);
            assert_eq!(label(&check(&cluster)), want, "{plural}");
        }
        let signing = from_value(json!({"keys": [{"secrets": []}, {"secrets": ["n/t"]}]})).unwrap();
        assert_eq!(label(&long_lived_tokens(&Cluster { signing, ..Cluster::default() })), "warn");
    }

    #[test]
    fn each_file_belongs_to_one_check() {
        let file = |name: &str, mode| File { name: name.into(), mode, ..File::default() };
        let server_with_readable = |name: &str| Server {
            files: vec![file("store", 0o700), file("kubeconfig.yaml", 0o600), file(name, 0o644)],
        };
        for (name, want) in [
            ("tls/ca.key", ["pass", "pass", "fail"]),
            ("server-token", ["pass", "pass", "fail"]),
            ("snapshots/a.snapshot", ["pass", "pass", "fail"]),
            ("kubeconfig.yaml", ["pass", "fail", "skip"]),
            ("dev.json", ["pass", "pass", "skip"]),
        ] {
            let server = server_with_readable(name);
            assert_eq!([store, kubeconfig, keys].map(|check| label(&check(&server))), want, "{name}");
        }
    }
}
