use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::{
    calls::{Call, Verb},
    *,
};

/// Any namespace will do for plugins that do nothing to it.
const NETNS: &str = "/proc/self/ns/net";

fn network(config: &Value) -> std::result::Result<Network, String> {
    Network::parse(config.to_string().as_bytes())
}

fn pod(uid: &str) -> Pod {
    let ports = json!([{"containerPort": 53, "hostPort": 5353, "protocol": "UDP"}, {"containerPort": 80}]);
    let annotations = json!({"kubernetes.io/egress-bandwidth": "1M"});
    let metadata = json!({"name": "p", "namespace": "ns", "uid": uid, "annotations": annotations});
    let spec = json!({"containers": [{"name": "c", "ports": ports}]});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

fn attachment(config: &Value) -> Result<Attachment> {
    let ranges = "10.244.1.0/24,fd00::/64".parse().ok();
    Attachment::new(network(config).unwrap(), &[], &pod("u"), Path::new("/ns"), ranges)
}

#[test]
fn invalid_config_error_names_field() {
    for (config, expected) in [
        (json!({"cniVersion": "1.0.0", "type": "a"}), "name is required"),
        (json!([]), "name is required"),
        (json!({"name": "n", "type": "a"}), "cniVersion is null, and must be 0.3.0 to 1.1.0"),
        (json!({"name": "n", "cniVersion": "0.2.0"}), "cniVersion is \"0.2.0\", and must be 0.3.0 to 1.1.0"),
        (json!({"name": "n", "cniVersion": "1.0.0"}), "invalid plugin: missing field `type`"),
        (json!({"name": "n", "cniVersion": "1.0.0", "plugins": []}), "plugins must not be empty"),
        (
            json!({"name": "n", "cniVersion": "1.0.0", "plugins": [{"type": "../sh"}]}),
            "a plugin's type is \"../sh\", and must be the name of a program",
        ),
    ] {
        assert_eq!(network(&config), Err(expected.to_owned()), "{config}");
    }
}

#[test]
fn runtime_config_follows_capabilities() {
    let config = json!({"name": "n", "cniVersion": "1.0.0", "plugins": [
        {"type": "a", "mtu": 1400, "runtimeConfig": 7, "capabilities": {"ipRanges": true, "bandwidth": false}},
        {"type": "b", "capabilities": {"portMappings": true, "bandwidth": true, "mac": true}}]});
    let (attachment, prev_result) = (attachment(&config).unwrap(), json!({"ips": []}));
    let call = |program: &str, input| Call {
        verb: Verb::Add,
        program: program.to_owned(),
        environment: [
            ("CNI_CONTAINERID", "u"),
            ("CNI_NETNS", "/ns"),
            ("CNI_IFNAME", "eth0"),
            (
                "CNI_ARGS",
                "IgnoreUnknown=1;K8S_POD_NAMESPACE=ns;K8S_POD_NAME=p;K8S_POD_INFRA_CONTAINER_ID=u;K8S_POD_UID=u",
            ),
        ]
        .map(|(name, value)| (name, value.to_owned()))
        .into(),
        input,
    };
    let first = json!({"name": "n", "cniVersion": "1.0.0", "type": "a", "mtu": 1400,
        "runtimeConfig": {"ipRanges": [[{"subnet": "10.244.1.0/24"}], [{"subnet": "fd00::/64"}]]}});
    assert_eq!(attachment.add(&attachment.network.plugins[0], None), call("a", first));
    // The burst is the minimum of 66,000 bytes, in bits.
    let second = json!({"name": "n", "cniVersion": "1.0.0", "type": "b", "prevResult": prev_result, "runtimeConfig": {
        "portMappings": [{"hostPort": 5353, "containerPort": 53, "protocol": "udp", "hostIP": ""}],
        "bandwidth": {"egressRate": 1_000_000, "egressBurst": 528_000}}});
    assert_eq!(attachment.add(&attachment.network.plugins[1], Some(&prev_result)), call("b", second));
    assert!(Attachment::new(attachment.network, &[], &pod("u"), Path::new("/ns"), None).is_err(), "no podCIDR");
}

#[test]
fn verbs_depend_on_cni_version() {
    for (mut config, expected) in [
        (json!({"cniVersion": "0.3.1"}), "DEL b, DEL a"),
        (json!({"cniVersion": "0.4.0"}), "CHECK a+, CHECK b+, DEL b+, DEL a+"),
        (json!({"cniVersion": "1.0.0", "disableCheck": true}), "DEL b+, DEL a+"),
        (json!({"cniVersion": "1.1.0", "disableGC": true}), "CHECK a+, CHECK b+, DEL b+, DEL a+"),
        (
            json!({"cniVersion": "0.3.1", "cniVersions": ["1.1.0", "2.0.0"]}),
            "CHECK a+, CHECK b+, DEL b+, DEL a+, GC a, GC b",
        ),
    ] {
        (config["name"], config["plugins"]) = (json!("n"), json!([{"type": "a"}, {"type": "b"}]));
        let attachment = Attachment { result: Some(json!({})), ..attachment(&config).unwrap() };
        let gc = if attachment.network.supports_gc() { calls::gc(&attachment.network, &[]) } else { Vec::new() };
        let format_call = |call: &Call| {
            // `+` marks a call that gets `prevResult`.
            let with_result = if call.input.get("prevResult").is_some() { "+" } else { "" };
            format!("{} {}{with_result}", call.verb.name(), call.program)
        };
        let call_log: Vec<String> =
            [attachment.check(), attachment.del(), gc].concat().iter().map(format_call).collect();
        assert_eq!(call_log.join(", "), expected, "{config}");
    }
}

#[test]
fn pod_ips_come_from_eth0() {
    let interfaces = json!([{"name": "cni0"}, {"name": "eth0", "sandbox": "/ns"}, {"name": "net1", "sandbox": "/ns"}]);
    let ip_entry = |interface: i32, address: &str| json!({"interface": interface, "address": address});
    let (v4, dual_stack) = (&[Family::V4][..], &[Family::V6, Family::V4][..]);
    for (ips, families, expected) in [
        (json!([{"version": "4", "address": "192.168.0.7/32"}]), v4, Some("192.168.0.7")),
        (
            json!([
                ip_entry(0, "10.0.0.1/24"),
                ip_entry(2, "10.1.0.2/24"),
                ip_entry(1, "10.0.0.2/24"),
                ip_entry(1, "10.0.0.3/24")
            ]),
            v4,
            Some("10.0.0.2"),
        ),
        (json!([ip_entry(1, "10.0.0.2/24"), ip_entry(-1, "fd00::2/64")]), dual_stack, Some("fd00::2,10.0.0.2")),
        (json!([ip_entry(1, "10.0.0.2/24")]), dual_stack, Some("10.0.0.2")),
        (json!([ip_entry(1, "fd00::2/64"), ip_entry(1, "none")]), v4, None),
        (json!(null), v4, None),
    ] {
        let result = json!({"interfaces": interfaces, "ips": ips});
        assert_eq!(
            calls::addresses(&result, families.iter().copied()),
            expected.map(|ips| ips.parse().unwrap()),
            "{ips}"
        );
        assert_eq!(calls::host_interfaces(&result).collect::<Vec<_>>(), ["cni0"]);
    }
}

/// A directory with configurations, shell script plugins and their call log.
struct TestDir(PathBuf);

impl TestDir {
    fn new(test: &str) -> TestDir {
        let dir = TestDir(std::env::temp_dir().join(format!("minik8s-cni-{test}-{}", std::process::id())));
        fs::create_dir_all(&dir.0).unwrap();
        dir
    }

    fn plugin(&self, name: &str, script: &str) {
        let log_call =
            format!("echo $CNI_COMMAND {name} $CNI_CONTAINERID $CNI_NETNS >>$CNI_PATH/calls; cat >$CNI_PATH/input");
        fs::write(self.0.join("script"), format!("#!/bin/sh\n{log_call}\n{script}\n")).unwrap();
        // Let `cp` create the executable. If this process wrote it, a child forked by another test could still hold it
        // open for writing, and running it would fail with ETXTBSY.
        assert!(
            std::process::Command::new("cp").args(["script", name]).current_dir(&self.0).status().unwrap().success()
        );
        fs::set_permissions(self.0.join(name), PermissionsExt::from_mode(0o755)).unwrap();
    }

    fn configure(&self, file: &str, programs: &[&str]) {
        let plugins: Vec<Value> = programs.iter().map(|program| json!({"type": program})).collect();
        fs::write(self.0.join(file), json!({"name": "n", "cniVersion": "1.1.0", "plugins": plugins}).to_string())
            .unwrap();
    }

    fn cni(&self) -> Cni {
        let dirs = Dirs { conf: self.0.clone(), bin: vec![self.0.clone()] };
        Cni::open(dirs, vec![Family::V4], Attachments::new(&self.0)).unwrap()
    }

    /// Returns and clears the call log.
    fn calls(&self) -> String {
        let calls = fs::read_to_string(self.0.join("calls")).unwrap_or_default();
        fs::write(self.0.join("calls"), "").unwrap();
        calls.replace(NETNS, "NS").lines().collect::<Vec<_>>().join(", ")
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

const SUCCESS_SCRIPT: &str = r#"echo '{"ips": [{"address": "10.1.0.2/24"}]}'"#;
const FAILURE_SCRIPT: &str = r#"echo '{"code": 7, "msg": "no way", "details": "at all"}'; exit 1"#;

#[tokio::test]
async fn added_pods_get_del_after_failure_or_config_change() {
    let dir = TestDir::new("life");
    let add = async |uid: &str, netns: &str| {
        dir.cni().add(&pod(uid), Path::new(netns), None).await.map(|ips| ips.to_string()).map_err(|it| it.to_string())
    };
    assert!(add("u", NETNS).await.unwrap_err().starts_with("there is no network configuration in "));
    dir.configure("20.conflist", &["good", "bad"]);
    dir.plugin("good", SUCCESS_SCRIPT);
    assert!(add("u", NETNS).await.unwrap_err().starts_with("the CNI plugin bad is not in "));
    dir.plugin("bad", FAILURE_SCRIPT);
    assert_eq!(add("u", NETNS).await.unwrap_err(), "the CNI plugin bad failed (ADD): no way: at all (code 7)");
    assert_eq!(dir.calls(), "ADD good u NS, ADD bad u NS, DEL bad u NS, DEL good u NS");

    dir.configure("00.txt", &["bad"]);
    dir.configure("10.json", &["good"]);
    for (uid, netns) in [("u", NETNS), ("rebooted", "/gone")] {
        assert_eq!(add(uid, netns).await.as_deref(), Ok("10.1.0.2"));
    }
    assert_eq!(dir.calls(), "ADD good u NS, ADD good rebooted /gone");

    // A restarted agent with a different configuration.
    dir.plugin("other", SUCCESS_SCRIPT);
    dir.configure("10.json", &["other"]);
    let cni = dir.cni();
    cni.collect_garbage(Some(&cni.read_config().unwrap())).await.unwrap();
    let input: Value = serde_json::from_slice(&fs::read(dir.0.join("input")).unwrap()).unwrap();
    assert_eq!(input["cni.dev/valid-attachments"], json!([{"containerID": "u", "ifname": "eth0"}]));
    assert_eq!(
        (cni.check("u").await, cni.check("rebooted").await),
        (PodNetworkStatus::Connected, PodNetworkStatus::NotAttached)
    );
    assert_eq!(dir.calls(), "DEL good rebooted, GC other, CHECK good u NS");

    dir.plugin("good", FAILURE_SCRIPT);
    assert!(matches!(cni.check("u").await, PodNetworkStatus::Faulty(reason) if reason.contains("(CHECK): no way")));
    assert!(cni.del("u").await.is_err());
    dir.plugin("good", SUCCESS_SCRIPT);
    cni.del("u").await.unwrap();
    cni.del("u").await.unwrap();
    assert_eq!(dir.calls(), "CHECK good u NS, DEL good u NS, DEL good u NS");
}

#[tokio::test]
async fn limits_plugin_time_and_output() {
    let dir = TestDir::new("bounds");
    let call = Call { verb: Verb::Add, program: "p".to_owned(), environment: Vec::new(), input: json!({}) };
    let bin = [dir.0.clone()];
    dir.plugin("p", "head -c 1000000 /dev/zero");
    assert_eq!(plugin::run(&bin, &call).await.unwrap().len(), 256 << 10);
    dir.plugin("p", "echo broken >&2; exit 3");
    let error = plugin::run(&bin, &call).await.unwrap_err();
    assert_eq!(error.to_string(), "the CNI plugin p failed (ADD): exit status: 3: broken");
    dir.plugin("p", "sleep 600");
    let error = plugin::run_within(Duration::from_millis(50), &bin, &call).await.unwrap_err();
    assert_eq!(error.to_string(), "the CNI plugin p failed (ADD): timed out after 50ms");
}

#[test]
fn add_has_the_sandbox_timeout_of_the_kubelet() {
    assert_eq!([Verb::Add, Verb::Del].map(|verb| plugin::timeout_of(verb).as_secs()), [240, 60]);
}

#[tokio::test]
async fn plugin_does_not_inherit_the_oom_score() {
    const SCORE: &str = "/proc/self/oom_score_adj";
    let dir = TestDir::new("oom");
    let call = Call { verb: Verb::Add, program: "p".to_owned(), environment: Vec::new(), input: json!({}) };
    let bin = [dir.0.clone()];
    // Any process may raise its score, but not every one may lower it.
    let original_score = fs::read_to_string(SCORE).unwrap();
    fs::write(SCORE, "999").unwrap();
    dir.plugin("p", &format!("cat {SCORE}; echo 0 >{SCORE}; cat {SCORE}"));
    let output = String::from_utf8(plugin::run(&bin, &call).await.unwrap()).unwrap();
    fs::write(SCORE, original_score).unwrap();
    let scores: Vec<&str> = output.lines().collect();
    // The plugin started with the lowest score that it can set for itself.
    assert_eq!(scores[0], scores[1]);
}
