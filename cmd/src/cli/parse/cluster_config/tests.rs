use std::fmt::Write;

use clap::CommandFactory;

use super::*;
use crate::cli::flags::Cli;

const KIND: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";
const K3D: &str = "kind: Simple\napiVersion: k3d.io/v1alpha5\n";

/// Describes the flags, the mirrors and the notes, or else the problems.
fn translate(head: &str, body: &str, flags: &str) -> Result<String, String> {
    let matches = Cli::command().get_matches_from(format!("minik8s dev {flags}").split_whitespace());
    let schema = Schema::of("dev");
    let environment = [("DIR".into(), "/work".into())].into();
    let given = matches.subcommand_matches("dev").unwrap();
    let input = Input { path: Path::new("f"), schema: &schema, given, environment: &environment };
    let mut report = Report::default();
    let (settings, extras) = input.translate(&format!("{head}{body}"), &mut report).expect(body);
    schema.validate(&settings, &mut report);
    report.check("dev").map_err(|error| error.to_string())?;
    let mut text = String::new();
    for setting in &settings.0 {
        writeln!(text, "--{} {};", setting.name, setting.texts().join(" ")).unwrap();
    }
    writeln!(text, "forward {:?} {}", extras.forwarded_ports, extras.registries.0).unwrap();
    writeln!(text, "API {:?}, variables {:?}", extras.api_address, extras.variables).unwrap();
    Ok(text + &report.notes.join("\n"))
}

fn assert_translates(head: &str, table: &[(&str, &[&str])]) {
    for (body, parts) in table {
        let text = translate(head, body, "").expect(body);
        assert!(parts.iter().all(|part| text.contains(part)), "{body}\n{text}");
    }
}

#[test]
fn translates_kind() {
    let table: &[(&str, &[&str])] = &[
        ("", &["--context-name kind-kind;", "--nodes 1;"]),
        ("name: A.b", &["--name a-b;", "--context-name kind-A.b;"]),
        (
            "nodes: [{role: worker, labels: {a: no}}, {labels: {b: 010}}, {}]",
            &["--nodes 3;", "--label b=010@1 a=no@2;", "one server"],
        ),
        (
            "nodes:
          - extraPortMappings: [{containerPort: 80, hostPort: 8080}, {containerPort: 81}]
          - role: worker
            extraPortMappings: [{containerPort: 53, hostPort: 5353, protocol: udp, listenAddress: '::'}]
            extraMounts: [{hostPath: ./src, containerPath: /src, readOnly: true}]",
            &["--port 8080:80 81 [::]:5353:53/udp@2;", "--mount ./src:/src:ro@2;"],
        ),
        (
            "networking:
            ipFamily: dual
            serviceSubnet: 10.0.0.0/16,fd00::/112
            apiServerPort: 7000
            disableDefaultCNI: true",
            &["--cluster-cidr 10.244.0.0/16,fd00", "--service-cidr 10.0.0.0/16,", ":7000;", "--cni-conf"],
        ),
        (
            "featureGates: {A: true}\nnodes: [{image: x}]",
            &["f: line 3: featureGates: ignored", "nodes[0].image: ignored"],
        ),
        (
            "nodes: [{}, {role: worker}]\nkubeadmConfigPatches:
          - |
            kind: JoinConfiguration
            nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: 'a=b,c=d'}]}
          - '{kind: KubeletConfiguration, maxPods: 50}'",
            &["--label a=b@2 c=d@2;", "--max-pods 50;"],
        ),
        (
            "nodes:
          - extraMounts: [{hostPath: /h, containerPath: /etc/p}]
            kubeadmConfigPatches: ['apiServer: {certSANs: [a], extraArgs: {audit-policy-file: /etc/p/a.yaml}}']",
            &["--audit-policy-file /h/a.yaml;", "certSANs: ignored"],
        ),
        (
            r#"containerdConfigPatches:
            - |
              [plugins."io.containerd.grpc.v1.cri".registry.mirrors.'localhost:5001'] # local
                endpoint = [
                  "http://kind-registry:5000", # one
                ]
              [plugins.cri.registry.configs."r.test".tls]
                insecure_skip_verify = true"#,
            &[
                "forward [5001]",
                r#""localhost:5001":{"endpoint":["http://localhost:5001"]}"#,
                r#"{"insecure_skip_verify":true}"#,
            ],
        ),
    ];
    assert_translates(KIND, table);
}

#[test]
fn translates_k3d() {
    let table: &[(&str, &[&str])] = &[
        (
            "metadata: {name: a}\nservers: 3\nagents: 1",
            &["--name a;", "--context-name k3d-a;", "--nodes 4;", "one server"],
        ),
        (
            "agents: 2\nports:
          - {port: '80:80', nodeFilters: [loadbalancer]}
          - {port: '0.0.0.0:1-2:11-12/udp', nodeFilters: ['agent:1:direct']}",
            &["--port 80:80 0.0.0.0:1:11/udp@3 0.0.0.0:2:12/udp@3;"],
        ),
        (
            "agents: 2\nvolumes:
          - {volume: '${DIR}/a:/a:ro', nodeFilters: ['agent:*']}
          - volume: $DIR
          - volume: data:/d",
            &["--mount /work/a:/a:ro@2 /work/a:/a:ro@3 /work:/work:rw;", "Docker volume", r#"variables {"DIR"}"#],
        ),
        (
            "agents: 1\noptions:
            k3s:
              nodeLabels: [{label: a=b, nodeFilters: ['agent[0]']}]
              extraArgs:
              - arg: --disable=traefik,metrics-server
              - arg: --cluster-cidr=10.1.0.0/16
              - arg: --disable-network-policy
              - {arg: '--node-taint=a=b:NoSchedule', nodeFilters: ['server:0']}",
            &[
                "--label a=b@2;",
                "--disable-metrics-api true;\n--cluster-cidr 10.1.0.0/16;\nforward",
                "ingress stays on",
                "kubectl taint",
            ],
        ),
        (
            "registries:
            create: {name: reg, hostPort: '5050'}
            config: |
              mirrors: {a.test: {endpoint: ['http://reg:5000']}, b.test: {endpoint: ['http://host.k3d.internal:5002']}}
              configs: {'host.k3d.internal:5002': {auth: {password: 0123}}}",
            &[
                "--registry-port 5050;",
                "forward [5002]",
                "--forward-host-port 5002",
                r#""a.test":{"endpoint":["http://registry.minik8s"#,
                r#""k3d-reg:5050":"#,
                "http://localhost:5002",
                r#""localhost:5002":{"auth":{"password":"0123""#,
            ],
        ),
    ];
    assert_translates(K3D, table);
}

#[test]
fn refuses_invalid_fields_and_lost_restrictions() {
    for (head, body, expected) in [
        ("kind: Deployment\n", "apiVersion: apps/v1", "line 2: apiVersion: expected kind.x-k8s.io"),
        (KIND, "nodes: 3", "line 3: nodes: expected a list"),
        (KIND, "nodes: [{role: worker}]", "needs a control plane"),
        (KIND, "nodes: [{extraPortMapping: []}]", "nodes[0].extraPortMapping: unknown field"),
        (KIND, "nodes: [{extraPortMappings: [{containerPort: 70000}]}]", "extraPortMappings[0]: expected ports"),
        (
            KIND,
            "nodes: [{extraMounts: [{hostPath: a, containerPath: /b, readOnly: maybe}]}]",
            "readOnly: expected true",
        ),
        (KIND, "networking: {podSubnet: x}", "networking.podSubnet: invalid value"),
        (KIND, "kubeadmConfigPatches: ['apiServer: {extraArgs: {audit-policy-file: /a}}']", "give --audit-policy-file"),
        (KIND, "kubeadmConfigPatches: ['{kind: KubeletConfiguration, authentication: {a: b}}']", "may restrict"),
        (
            KIND,
            "kubeadmConfigPatchesJSON6902: [{patch: '- path: /apiServer/extraArgs/oidc-client-id'}]",
            "may restrict",
        ),
        (KIND, "containerdConfigPatches: ['[plugins']", "not valid TOML"),
        (KIND, "---\nkind: Cluster", "several YAML documents"),
        (K3D, "agents: 40", "at most 32"),
        (K3D, "volumes: [{volume: '$UNSET/:/a'}]", "the variable UNSET is not set"),
        (K3D, "ports: [{port: '1:2', nodeFilters: ['agent:0']}]", "ports[0].nodeFilters[0]: expected"),
        (
            K3D,
            "options: {k3s: {extraArgs: [{arg: --kube-apiserver-arg=encryption-provider-config=/a}]}}",
            "extraArgs[0]",
        ),
    ] {
        let error = translate(head, body, "").expect_err(body);
        assert!(error.contains(expected), "{body}: {error}");
    }
}

fn k3s_arg(arg: &str) -> String {
    format!("options: {{k3s: {{extraArgs: [{{arg: '{arg}'}}]}}}}")
}

fn kubeadm_patch(kind: &str, entries: &str) -> String {
    format!("kubeadmConfigPatches: ['{{kind: {kind}, {entries}}}']")
}

fn containerd_patch(entry: &str) -> String {
    format!("containerdConfigPatches: ['plugins.cri.containerd.{entry}']")
}

#[test]
fn refuses_what_is_not_known_to_be_harmless() {
    for (head, body, expected) in [
        (K3D, k3s_arg("--kubelet-arg=address=127.0.0.1"), "other addresses"),
        (K3D, k3s_arg("--bind-address=127.0.0.1"), "may restrict"),
        (K3D, k3s_arg("--kube-apiserver-arg=service-account-max-token-expiration=1h"), "tokens would be valid"),
        (K3D, k3s_arg("--kube-apiserver-arg=runtime-config=api/all=true,batch/v1=false"), "cannot disable"),
        (K3D, k3s_arg("--kube-apiserver-arg=feature-gates=A=true,AllowServiceExternalIPs=false"), "always true"),
        (K3D, k3s_arg("--kube-apiserver-arg=audit-log-mode=blocking-strict"), "audit event"),
        (K3D, k3s_arg("--kubelet-arg=config=/a"), "not read"),
        (K3D, k3s_arg("--flannel-backend=ipsec"), "expected vxlan"),
        (K3D, k3s_arg("--selinux=True"), "SELinux"),
        (K3D, k3s_arg("--unheard-of"), "may restrict"),
        (K3D, "volumes: [{volume: './a:k3s-containerd-tmpl'}]".into(), "may restrict"),
        (K3D, "files: [{destination: /var/lib/rancher/k3s/agent/etc/kubelet.conf.d/a.conf}]".into(), "may restrict"),
        (K3D, "env: [{envVar: K3S_SELINUX=true}]".into(), "SELinux"),
        (KIND, "runtimeConfig: {batch/v1: 'false'}".into(), "cannot disable"),
        (KIND, "featureGates: {AllowServiceExternalIPs: false}".into(), "always true"),
        (KIND, kubeadm_patch("KubeletConfiguration", "enableDebuggingHandlers: false"), "no equivalent"),
        (KIND, kubeadm_patch("KubeletConfiguration", "featureGates: {AllBeta: false}"), "cannot change"),
        (KIND, kubeadm_patch("KubeProxyConfiguration", "iptables: {localhostNodePorts: false}"), "may restrict"),
        (KIND, kubeadm_patch("ClusterConfiguration", "certificateValidityPeriod: 1h"), "may restrict"),
        (KIND, containerd_patch(r#"runtimes.runc.runtime_type = "io.containerd.runsc.v1""#), "may restrict"),
    ] {
        let error = translate(head, &body, "").expect_err(&body);
        assert!(error.contains(expected), "{body}: {error}");
    }
}

#[test]
fn notes_harmless_settings() {
    for (head, body) in [
        (K3D, k3s_arg("--kube-apiserver-arg=feature-gates=A=true")),
        (K3D, k3s_arg("--kube-controller-manager-arg=horizontal-pod-autoscaler-sync-period=5s")),
        (K3D, k3s_arg("--bind-address=0.0.0.0")),
        (K3D, k3s_arg("--tls-san=a")),
        (K3D, k3s_arg("--disable-agent")),
        (K3D, "env: [{envVar: A=$UNSET}]".into()),
        (K3D, "files: [{source: a, destination: k3s-manifests/config.yaml}]".into()),
        (KIND, "runtimeConfig: {api/alpha: 'false', a/v1: 'true'}".into()),
        (KIND, kubeadm_patch("KubeletConfiguration", "maxParallelImagePulls: 6")),
        (KIND, kubeadm_patch("ClusterConfiguration", "kubernetesVersion: v1, etcd: {local: {dataDir: /a}}")),
        (KIND, "kubeadmConfigPatchesJSON6902: [{patch: '- path: /apiServer/certSANs/-'}]".into()),
        (KIND, containerd_patch(r#"snapshotter = "native""#)),
    ] {
        assert_translates(head, &[(&body, &["ignored: "])]);
    }
}

#[test]
fn refuses_config_files_of_k3s() {
    for body in [
        "volumes: [{volume: './a:/etc/rancher/k3s/config.yaml'}]",
        "volumes: [{volume: './a:/etc/rancher/k3s/config.yaml.d/a.yaml:ro'}]",
        "volumes: [{volume: 'named:/etc/rancher/'}]",
        "files: [{source: a, destination: /etc/rancher/k3s/a/../config.yaml}]",
        "env: [{envVar: K3S_CONFIG_FILE=/a}]",
        &k3s_arg("--config=/a"),
    ] {
        let error = translate(K3D, body, "--config f").expect_err(body);
        assert!(error.contains("k3s' config file is not read"), "{body}: {error}");
    }
}

#[test]
fn translates_kubeadm_settings_that_have_flags() {
    for (kind, entries, expected) in [
        (
            "KubeletConfiguration",
            "evictionHard: {memory.available: 1Gi, nodefs.available: 0%}",
            "--eviction-hard memory.available<1Gi,nodefs.available<0%;",
        ),
        ("KubeletConfiguration", "systemReserved: {cpu: 1, memory: 1Gi}", "--system-reserved cpu=1,memory=1Gi;"),
        ("KubeletConfiguration", "kubeReserved: {cpu: 1}", "--kube-reserved cpu=1;"),
        ("KubeletConfiguration", "allowedUnsafeSysctls: [net.a, net.b]", "--allowed-unsafe-sysctls net.a,net.b;"),
        ("KubeletConfiguration", "podPidsLimit: 100", "--pod-max-pids 100;"),
        ("KubeletConfiguration", "memorySwap: {swapBehavior: LimitedSwap}", "--swap-behavior LimitedSwap;"),
        ("null", "maxPods: 50", "--max-pods 50;"),
        ("KubeProxyConfiguration", "nodePortAddresses: [10.0.0.0/8]", "--nodeport-addresses 10.0.0.0/8;"),
        ("ClusterConfiguration", "networking: {dnsDomain: a.test}", "--cluster-domain a.test;"),
    ] {
        assert_translates(KIND, &[(&kubeadm_patch(kind, entries), &[expected])]);
    }
}

#[test]
fn patch_of_a_worker_does_not_configure_the_api_server() {
    for kind in ["ClusterConfiguration", "null"] {
        let patch = kubeadm_patch(kind, "apiServer: {extraArgs: {service-node-port-range: 1-9}}");
        let text = translate(KIND, &format!("nodes: [{{}}, {{role: worker, {patch}}}]"), "").unwrap();
        assert!(text.contains("patches of the first node") && !text.contains("1-9"), "{text}");
    }
}

#[test]
fn api_server_of_root_is_at_localhost_unless_the_file_has_an_address() {
    let table: &[(&str, &[&str])] = &[
        ("networking: {ipFamily: ipv6, apiServerAddress: 127.0.0.1}", &["API None"]),
        ("networking: {apiServerAddress: 127.0.0.1}\nnodes: [{}, {role: worker}]", &["API None"]),
        ("networking: {apiServerPort: 7000}", &["--bind 127.0.0.1:7000;"]),
        ("networking: {apiServerAddress: 0.0.0.0}", &["API Some(0.0.0.0)"]),
    ];
    if !is_rootless() {
        assert_translates(KIND, table);
    }
}

#[test]
fn flags_take_precedence() {
    let body = "name: a\nkubeadmConfigPatches: ['apiServer: {extraArgs: {audit-policy-file: /a}}']";
    let text = translate(KIND, body, "--name b --audit-policy-file p").unwrap();
    assert!(text.starts_with("--context-name kind-b;\n--nodes 1;\nforward"), "{text}");
}

#[test]
fn answers_the_flags_of_other_tools() {
    for (flag, expected) in
        [("--kubernetes-version=v1.30.0", "no other version"), ("--feature-gates", "no feature gates")]
    {
        let args = ["minik8s", "dev", flag].map(Into::into);
        let parsed =
            crate::cli::parse::parse_from(&args, &Environment::new(), Path::new("/dev/null"), &mut Report::default());
        assert!(parsed.unwrap_err().to_string().contains(expected), "{flag}");
    }
}
