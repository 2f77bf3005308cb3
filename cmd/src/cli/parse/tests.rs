use std::time::Duration;

use clap::CommandFactory;

use super::*;
use crate::cli::flags::{Kubeconfig, RunningServer, SnapshotAction, Token, TokenAction, Uninstall};

fn parsed(args: &[&str]) -> Result<Command, String> {
    let args: Vec<_> = std::iter::once("minik8s").chain(args.iter().copied()).map(OsString::from).collect();
    parse_from(&args, &std::env::vars_os().collect(), Path::new("/dev/null"), &mut Report::default())
        .map_err(|e| e.to_string())
}

#[test]
fn clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn names_the_flag_that_disables_a_component() {
    for (line, expected) in [
        ("server --disable-servicelb", "did you mean --disable servicelb?"),
        ("server --disable-load-balancer", "did you mean --disable servicelb?"),
        ("server --disable-traefik", "did you mean --disable-ingress?"),
        ("server --disable-servicelbb", "it has --disable servicelb, --disable-agent, --disable-dns"),
        ("agent --disable-coredns", "`minik8s server` has --disable-dns"),
        ("dev --disable-servicelb", "did you mean --controllers='*,-service'?"),
        ("server --disable kube-proxy", "use --disable-kube-proxy"),
        ("server --disable dns", "use --disable-dns"),
        ("server --disable ingress", "use --disable-ingress"),
        ("server --disable servicelbb", "servicelb, traefik; other components have flags"),
    ] {
        let error = parsed(&Vec::from_iter(line.split(' '))).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn reads_token_from_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, " m8s1.a.b \nmore\n").expect("written");
    let path = file.to_str().expect("UTF-8");
    let join = ["agent", "--join", "https://h:1"];
    let Ok(Command::Agent(flags)) = parsed(&[&join[..], &["--token-file", path]].concat()) else {
        panic!("an agent is expected")
    };
    assert_eq!(flags.token_file.read_or(None).expect("read").as_deref(), Some("m8s1.a.b"));
    assert_eq!(flags.token_file.read_or(Some("other".into())).expect("read").as_deref(), Some("m8s1.a.b"));
    let Ok(Command::Agent(flags)) = parsed(&[&join[..], &["--token", "m8s1.x.y"]].concat()) else {
        panic!("an agent is expected")
    };
    assert_eq!(flags.token_file.read_or(flags.token.clone()).expect("given").as_deref(), Some("m8s1.x.y"));
    assert_eq!(Command::Agent(flags).secret(), Some("m8s1.x.y"));
    std::fs::write(&file, "\n").expect("written");
    let Ok(Command::Server(flags)) = parsed(&["server", "--join", "https://h:1", "--token-file", path]) else {
        panic!("a server is expected")
    };
    assert!(flags.token_file.read_or(None).is_err_and(|e| e.to_string().contains(path)), "an empty file");
    assert!(parsed(&["server", "--join", "https://h:1"]).is_ok(), "a member needs no token");
}

#[test]
fn parses_token_subcommands() {
    let Ok(Command::Token(Token { action: None, .. })) = parsed(&["token"]) else { panic!("expected no subcommand") };
    let Ok(Command::Token(Token { action: Some(TokenAction::Create { ttl, .. }), .. })) =
        parsed(&["token", "create", "--ttl", "30m", "--data-dir", "/srv/x"])
    else {
        panic!("expected token create")
    };
    assert_eq!(ttl, Duration::from_secs(1800));
    assert!(parsed(&["token", "rm"]).is_err() && parsed(&["token", "rm", "abc"]).is_ok());
}

#[test]
fn node_flags_require_node() {
    let node = |args: &[&str]| match parsed(&[&["server"], args].concat()) {
        Ok(Command::Server(flags)) => flags.node().map(|node| node.map(|node| node.node_name)),
        other => panic!("{other:?}"),
    };
    assert_eq!(node(&[]), Ok(None));
    assert_eq!(node(&["--node"]), Ok(Some(None)));
    assert_eq!(node(&["--node", "--node-name", "a"]), Ok(Some(Some("a".to_owned()))));
    for (flag, value) in [("--node-name", "a"), ("--node-label", "a=b"), ("--node-ip", "10.0.0.1")] {
        assert!(node(&[flag, value]).is_err_and(|e| e.starts_with(flag) && e.contains("add --node")), "{flag}");
    }
}

#[test]
fn variables_apply_only_to_commands_that_use_them() {
    // The variables are set only in a child process, because concurrent tests read the environment.
    const CHILD_VARIABLES: [&str; 2] = ["MINIK8S_REGISTRIES", "MINIK8S_DATA_DIR"];
    if std::env::var_os(CHILD_VARIABLES[0]).is_some() {
        let Ok(Command::Server(flags)) = parsed(&["server"]) else { panic!("a server is expected") };
        assert!(flags.node.registries.is_some() && flags.node().is_ok_and(|node| node.is_none()));
        let Ok(Command::Dev(flags)) = parsed(&["dev", "--name", "b"]) else { panic!("a dev cluster is expected") };
        assert_eq!(flags.data.data_dir, Path::new("/x"));
        assert!(
            flags.defaulted_flags.iter().any(|flag| flag == "data_dir"),
            "MINIK8S_DATA_DIR applies to the default cluster"
        );
        return;
    }
    let name = "cli::parse::tests::variables_apply_only_to_commands_that_use_them";
    let mut child = std::process::Command::new(std::env::current_exe().expect("this test"));
    let output = child.args(["--exact", name]).envs(CHILD_VARIABLES.map(|name| (name, "/x"))).output().expect("run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
}

#[test]
fn name_selects_the_data_directory() {
    let dir = |args: &[&str]| match parsed(args).expect("parsed") {
        Command::Kubeconfig(Kubeconfig { cluster, .. })
        | Command::Token(Token { cluster, .. })
        | Command::Uninstall(Uninstall { cluster, .. })
        | Command::Snapshot { action: SnapshotAction::Ls { cluster, .. } }
        | Command::Status { server: RunningServer { cluster, .. }, .. } => cluster.data_dir(),
        Command::Image(image) => image.cluster().data_dir(),
        other => panic!("{other:?}"),
    };
    for command in [&["kubeconfig"][..], &["token"], &["status"], &["uninstall"], &["snapshot", "ls"], &["image", "ls"]]
    {
        assert_eq!(dir(command), Path::new("/var/lib/minik8s"), "{command:?}");
        let named = [command, &["--name", "b"]].concat();
        assert_eq!(dir(&named), Path::new("/var/lib/minik8s-b"), "{command:?}");
        assert!(parsed(&[&named[..], &["--data-dir", "/x"]].concat()).is_err(), "{command:?}");
    }
}

#[test]
fn cluster_dns_defaults_into_service_cidr() {
    let cidr_flag = " --service-cidr 10.1.0.0/16";
    for (args, want, formatted_flags) in [
        (&["server"][..], "10.96.0.10", ""),
        (&["server", "--service-cidr", "10.1.0.0/16"], "10.1.0.10", cidr_flag),
        (&["server", "--service-cidr", "10.0.0.0/8"], "10.96.0.10", " --service-cidr 10.0.0.0/8"),
        (&["dev", "--name", "b", "--service-cidr", "10.1.0.0/16"], "10.1.0.10", cidr_flag),
        (&["server", "--service-cidr", "fd00:1::/112"], "fd00:1::a", " --service-cidr fd00:1::/112"),
        (
            &["server", "--service-cidr", "fd00:1::/112,10.96.0.0/16"],
            "fd00:1::a",
            " --service-cidr fd00:1::/112,10.96.0.0/16",
        ),
        (
            &["server", "--service-cidr", "10.1.0.0/16", "--cluster-dns", "10.1.0.5"],
            "10.1.0.5",
            " --service-cidr 10.1.0.0/16 --cluster-dns 10.1.0.5",
        ),
    ] {
        let networks = match parsed(args).expect("parsed") {
            Command::Server(flags) => flags.networks,
            Command::Dev(flags) => flags.networks,
            other => panic!("{other:?}"),
        };
        assert_eq!(networks.cluster_dns.to_string(), want, "{args:?}");
        assert_eq!(networks.non_default_flags(), formatted_flags, "{args:?}");
    }
}

#[test]
fn load_balancer_pool_must_not_overlap_cluster_cidrs() {
    for (pool, expected) in [
        ("10.0.0.5-10.0.0.9,fd77::100/120", Ok(" --load-balancer-pool 10.0.0.5-10.0.0.9,fd77::100-fd77::1ff")),
        ("10.0.0.5,10.244.7.7", Err("--load-balancer-pool 10.244.7.7 overlaps --cluster-cidr 10.244.0.0/16")),
        ("10.95.0.1-10.97.0.1", Err("overlaps --service-cidr 10.96.0.0/16")),
        ("10.0.0.5-9", Err("'--load-balancer-pool <RANGE>': must be such as")),
    ] {
        let formatted_flags = parsed(&["dev", "--load-balancer-pool", pool]).and_then(|command| match command {
            Command::Dev(flags) => flags.networks.pool().map(|_| flags.networks.non_default_flags()),
            other => panic!("{other:?}"),
        });
        match expected {
            Ok(expected) => assert_eq!(formatted_flags.as_deref(), Ok(expected)),
            Err(expected) => {
                assert!(formatted_flags.as_ref().is_err_and(|reason| reason.contains(expected)), "{formatted_flags:?}")
            }
        }
    }
}

#[test]
fn node_ip_accepts_one_address_per_family() {
    for (ips, is_valid) in [("10.0.0.1", true), ("fd00::1,10.0.0.1", true), ("10.0.0.1,10.0.0.2", false)] {
        let found = parsed(&["server", "--node", "--node-ip", ips]);
        assert_eq!(found.is_ok(), is_valid, "{ips}");
        assert!(found.err().is_none_or(|error| error.to_string().contains("--node-ip")), "{ips}");
    }
}

/// These must fail at parse time, or the cluster would start without its node.
#[test]
fn invalid_node_flags_are_usage_errors() {
    for (flag, value) in [
        ("--node-name", "A_B"),
        ("--node-label", "disk=ssd,zone"),
        ("--node-taint", "dedicated=gpu"),
        ("--allowed-unsafe-sysctls", "vm.swappiness"),
        ("--ingress-addresses", "eth0"),
        ("--ingress-trusted-proxies", "10.0.0.0/33"),
    ] {
        for command in [&["dev"][..], &["server", "--node"], &["agent"]] {
            let args = [command, &[flag, value]].concat();
            assert!(parsed(&args).is_err_and(|error| error.contains(flag)), "{args:?}");
        }
    }
}

#[test]
fn parses_encrypted_resources() {
    for (args, want) in [
        (&["server"][..], &["secrets"][..]),
        (&["server", "--encrypt", "secrets,configmaps"], &["secrets", "configmaps"]),
        (&["server", "--encrypt="], &[""]),
    ] {
        let Ok(Command::Server(flags)) = parsed(args) else { panic!("a server is expected") };
        assert_eq!(flags.encrypt.encrypt, want, "{args:?}");
    }
}

#[test]
fn image_accepts_data_dir_before_or_after_subcommand() {
    for args in [
        &["image", "--data-dir", "/x", "ls"][..],
        &["image", "ls", "--data-dir", "/x"],
        &["image", "--data-dir=/x", "gc"],
        &["image", "rm", "nginx", "--data-dir", "/x"],
        &["image", "import", "-", "--data-dir", "/x"],
    ] {
        let Ok(Command::Image(flags)) = parsed(args) else { panic!("{args:?}") };
        assert_eq!(flags.cluster().data_dir(), PathBuf::from("/x"), "{args:?}");
    }
    assert!(parsed(&["image", "rm"]).is_err_and(|e| e.contains("IMAGE")));
}

#[test]
fn dev_records_defaulted_flags() {
    let Ok(Command::Dev(flags)) = parsed(&["dev", "--name", "b", "--bind", "127.0.0.1:7000"]) else {
        panic!("a dev cluster is expected")
    };
    assert_eq!(flags.name.as_deref(), Some("b"));
    for id in ["data_dir", "run_dir", "kubelet_port", "cluster_cidr", "service_cidr", "cluster_dns"] {
        assert!(flags.defaulted_flags.iter().any(|flag| flag == id), "{id}: {:?}", flags.defaulted_flags);
    }
    assert!(!flags.defaulted_flags.iter().any(|flag| flag == "bind"), "{:?}", flags.defaulted_flags);
}

#[test]
fn config_values_that_look_like_numbers_stay_as_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("config.yaml");
    for token in ["12345678", "01234567", "1234e567", "12345e67", "0xdeadbeef", "123456789012345678901234567890"] {
        let text = format!("token: {token}\nnode: YES\nnode-name: no\nkubelet-port: 10_250\nsnapshot-keep: 010\n---\n");
        std::fs::write(&file, text).expect("written");
        let Ok(Command::Server(flags)) = parsed(&["server", "--config", file.to_str().expect("UTF-8")]) else {
            panic!("{token}")
        };
        assert_eq!((flags.token.as_deref(), flags.node.node_name.as_deref()), (Some(token), Some("no")));
        assert_eq!((flags.is_node, flags.node.kubelet_port, flags.snapshot_keep), (true, 10250, 10));
    }
}

#[test]
fn command_line_overrides_config_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("config.yaml");
    std::fs::write(&file, "data-dir: /srv/x\nbind: 127.0.0.1:7000\ntls-san: [a, b]\n").expect("written");
    let path = file.to_str().expect("UTF-8");
    let Ok(Command::Server(flags)) = parsed(&["server", "--bind", "127.0.0.1:8000", "--config", path]) else {
        panic!("a server is expected")
    };
    assert_eq!(flags.data.data_dir, PathBuf::from("/srv/x"));
    assert_eq!(flags.bind.port(), 8000, "the command line wins");
    assert_eq!(flags.tls_san, ["a", "b"]);
    assert_eq!(flags.encrypt.encrypt, ["secrets"]);

    for (text, part) in
        [("no-such: 1\n", "no flag named \"no-such\""), ("- a\n", "map of flags"), ("bind: x\n", "--bind")]
    {
        std::fs::write(&file, text).expect("written");
        let error = parsed(&["server", "--config", path]).expect_err("refused");
        assert!(error.contains(part), "{text:?}: {error}");
    }
    std::fs::write(&file, "join: https://m:6443\nkeep: true\n").expect("written");
    assert!(parsed(&["agent", "--config", path]).is_err_and(|e| e.contains("keep")));
}

/// Parses with these files in the directory of the default config file.
fn with_default_config(files: &[(&str, &str)], args: &str, variables: &[(&str, &str)]) -> Result<Command, String> {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join("config.yaml.d")).expect("created");
    for (name, text) in files {
        std::fs::write(dir.path().join(name), text).expect("written");
    }
    let args: Vec<OsString> = format!("minik8s {args}").split(' ').map(OsString::from).collect();
    let environment = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    parse_from(&args, &environment, &dir.path().join("config.yaml"), &mut Report::default()).map_err(|e| e.to_string())
}

#[test]
fn drop_ins_replace_or_append_in_name_order() {
    let files = [
        ("config.yaml", "tls-san: a\nnode-label: [a=1]\njoin: https://a\ntoken: of-file\nwrite-kubeconfig-mode: 0640"),
        ("config.yaml.d/2.YML", "tls-san+: c\nnode-label+: c=3\nserver: https://c"),
        ("config.yaml.d/1.yaml", "tls-san+: [b]\nnode-label: b=2"),
        ("config.yaml.d/3.yaml.bak", "invalid"),
    ];
    let parsed = with_default_config(&files, "server", &[("K3S_TOKEN", "of-variable")]);
    let Ok(Command::Server(flags)) = parsed else { panic!("{parsed:?}") };
    assert_eq!(flags.tls_san, ["a", "b", "c"]);
    assert_eq!(flags.node.node_label, ["b=2", "c=3"]);
    assert_eq!(flags.join, ["https://c"]);
    assert_eq!((flags.token.as_deref(), flags.kubeconfig.write_kubeconfig_mode), (Some("of-file"), Some(0o640)));
    let parsed = with_default_config(&files[2..], "server", &[]);
    assert!(matches!(parsed, Ok(Command::Server(flags)) if flags.tls_san == ["b"]), "drop-ins apply without the file");
}

#[test]
fn reports_all_bad_keys_with_file_and_line() {
    let files =
        [("config.yaml", "tls-sans: a\ndocker: true\nbind: hunter2"), ("config.yaml.d/a.yaml", "\nnode: maybe")];
    let error = with_default_config(&files, "server --rootless", &[("K3S_SELINUX", "true")]).expect_err("refused");
    for part in ["6 settings", "yaml: line 1: ", "yaml: line 2: docker", "line 3: bind", "a.yaml: line 2: node"] {
        assert!(error.contains(part) && !error.contains("hunter2"), "{part}: {error}");
    }
    for args in ["dev", "server recover", "agent -c /dev/null"] {
        assert!(with_default_config(&files, args, &[]).is_ok(), "{args} reads no default file");
    }
    let conflict = with_default_config(&[("config.yaml", "flannel-backend: none")], "agent --wireguard", &[]);
    assert!(conflict.is_err_and(|error| error.contains("line 1: flannel-backend")));
}

#[test]
fn finds_the_drop_in_that_replaces_a_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, drop_in) = (dir.path().join("c.yaml"), dir.path().join("c.yaml.d/a.yaml"));
    std::fs::create_dir(dir.path().join("c.yaml.d")).expect("created");
    std::fs::write(&drop_in, "tls-san+: a\nnode-name: a\nserver: https://a").expect("written");
    for (key, is_replaced) in [("tls-san", false), ("node", false), ("node-name", true), ("join", true)] {
        assert_eq!(overriding_drop_in(&path, key).as_ref(), is_replaced.then_some(&drop_in), "{key}");
    }
}
