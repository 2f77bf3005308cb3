//! Reads flags from the command line, the environment and the config file, in that order of precedence.
//!
//! The config file is a YAML map of flag names to values. It is converted to arguments for the flags that are not set
//! otherwise, so that clap alone defines all names and types.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::{
    ArgMatches, CommandFactory, FromArgMatches,
    error::{ContextKind, ErrorKind},
    parser::ValueSource,
};
use input::Node;

use crate::cli::{
    flags::{Cli, Command},
    help,
};

/// Parses the command line, the environment and the config file, if one is named.
pub fn parse() -> Result<Command, clap::Error> {
    parse_from(std::env::args_os().collect())
}

fn parse_from(args: Vec<OsString>) -> Result<Command, clap::Error> {
    let mut matches = help::command().try_get_matches_from(&args)?;
    if let Some((name, sub_matches)) = matches.subcommand()
        && let Some(path) = sub_matches.try_get_one::<PathBuf>("file").ok().flatten()
        && matches!(name, "server" | "agent" | "dev")
    {
        let config_error = |reason: String| {
            let message = format!("--config {}: {reason}", path.display());
            help::command().error(ErrorKind::ValueValidation, crate::cli::output::escape(&message))
        };
        let extra = arguments(name, path, sub_matches).map_err(config_error)?;
        // The file contributes only flags that are not set otherwise, so it cannot override or repeat one.
        let args = args.into_iter().chain(extra.iter().map(Argument::to_arg));
        let parsed = help::command().try_get_matches_from(args);
        matches = parsed.map_err(|error| invalid_value(&error, &extra).map_or(error, config_error))?;
    }
    let mut command = Cli::from_arg_matches(&matches)?.command;
    if let Some((_, sub_matches)) = matches.subcommand() {
        // Argument groups have IDs too, but no values.
        let source = |id: &str| sub_matches.try_contains_id(id).ok().and_then(|_| sub_matches.value_source(id));
        let ids_where = |predicate: &dyn Fn(&str) -> bool| {
            let ids = sub_matches.ids().map(clap::Id::as_str).filter(|id| predicate(id));
            ids.map(str::to_owned).collect()
        };
        let is_default = |id: &str| match source(id) {
            // A directory set in the environment is meant for the default cluster. Treat it as a default, so that `dev
            // --name` derives its own directory from it.
            Some(ValueSource::EnvVariable) => ["data_dir", "run_dir"].contains(&id),
            source => source == Some(ValueSource::DefaultValue),
        };
        let networks = match &mut command {
            Command::Dev(dev) => {
                dev.defaulted_flags = ids_where(&is_default);
                Some(&mut dev.networks)
            }
            Command::Server(server) => {
                server.explicit_flags = ids_where(&|id| source(id) == Some(ValueSource::CommandLine));
                Some(&mut server.networks)
            }
            _ => None,
        };
        if let Some(networks) = networks.filter(|_| is_default("cluster_dns")) {
            networks.default_cluster_dns();
        }
    }
    Ok(command)
}

/// One flag from a config file.
struct Argument {
    flag: String,
    /// `None` for a boolean flag.
    value: Option<String>,
    /// The line of the flag's key.
    line: usize,
}

impl Argument {
    fn to_arg(&self) -> OsString {
        let Argument { flag, value, .. } = self;
        value.as_ref().map_or_else(|| format!("--{flag}"), |value| format!("--{flag}={value}")).into()
    }
}

/// Returns the flags from the config file that are not set on the command line or in the environment.
fn arguments(subcommand: &str, path: &Path, sub_matches: &ArgMatches) -> Result<Vec<Argument>, String> {
    let text = input::read(path).map_err(|error| error.to_string())?;
    let document = input::document(&text).map_err(|error| error.to_string())?;
    if document.is_null() {
        return Ok(Vec::new());
    }
    let flags = document.as_map().ok_or_else(|| {
        format!("line {}: expected a map of flags, such as `data-dir: /srv/minik8s`", document.line())
    })?;
    let cli = Cli::command();
    let defined_flags = cli.find_subcommand(subcommand).into_iter().flat_map(clap::Command::get_arguments);
    let defined_flags: Vec<&clap::Arg> = defined_flags.collect();
    let mut out = Vec::new();
    for (key, value) in flags {
        let (flag, line) = (key.as_text().unwrap_or_default(), key.line());
        let arg = defined_flags.iter().find(|a| a.get_long() == Some(flag) && flag != "config");
        let arg = arg.ok_or_else(|| format!("line {line}: {subcommand} has no flag named {:?}", key.redacted_key()))?;
        let source = sub_matches.value_source(arg.get_id().as_str());
        if matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            continue;
        }
        let expected = |description: &str| format!("line {line}: {flag}: expected {description}");
        for item in value.as_list().unwrap_or(std::slice::from_ref(value)) {
            if arg.get_action().takes_values() {
                let text = flag_value(flag, item).ok_or_else(|| expected("a value or a list of values"))?;
                out.push(Argument { flag: flag.to_owned(), value: Some(text), line });
            } else if item.as_bool().ok_or_else(|| expected("true or false"))? {
                out.push(Argument { flag: flag.to_owned(), value: None, line });
            }
        }
    }
    Ok(out)
}

/// Converts a YAML scalar to a flag value. The text is kept as written, except that integers such as `10_250` and
/// `0x10` become decimal. The value of `token` is never converted. Nor is a number with a leading zero, so `010` means
/// ten, as it does on the command line.
fn flag_value(flag: &str, value: &Node) -> Option<String> {
    let text = value.as_text()?;
    let has_leading_zero = matches!(text.trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9' | b'_', ..]);
    let integer = value.as_i64().filter(|_| flag != "token" && !has_leading_zero);
    Some(integer.map_or_else(|| text.to_owned(), |integer| integer.to_string()))
}

/// Rewords an error about a value from the config file, which clap would quote without its line.
fn invalid_value(error: &clap::Error, arguments: &[Argument]) -> Option<String> {
    if !matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue) {
        return None;
    }
    // Such as `--bind <ADDRESS:PORT>`.
    let usage = error.get(ContextKind::InvalidArg)?.to_string();
    let flag = usage.strip_prefix("--")?.split(' ').next()?;
    let line = arguments.iter().find(|argument| argument.flag == flag)?.line;
    let cause = std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
    Some(format!("line {line}: invalid value for --{flag}{cause}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cli::flags::{Kubeconfig, RunningServer, SnapshotAction, Token, TokenAction, Uninstall};

    fn parsed(args: &[&str]) -> Result<Command, String> {
        let args = std::iter::once("minik8s").chain(args.iter().copied()).map(OsString::from).collect();
        parse_from(args).map_err(|e| e.to_string())
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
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
        assert!(parsed(&["server", "--join", "https://h:1"]).is_err(), "--join requires a token");
    }

    #[test]
    fn parses_token_subcommands() {
        let Ok(Command::Token(Token { action: None, .. })) = parsed(&["token"]) else {
            panic!("expected no subcommand")
        };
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
        let output =
            child.args(["--exact", name]).envs(CHILD_VARIABLES.map(|name| (name, "/x"))).output().expect("run");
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
            Command::Image(image) => image.data_dir(),
            other => panic!("{other:?}"),
        };
        for command in
            [&["kubeconfig"][..], &["token"], &["status"], &["uninstall"], &["snapshot", "ls"], &["image", "ls"]]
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
                Err(expected) => assert!(
                    formatted_flags.as_ref().is_err_and(|reason| reason.contains(expected)),
                    "{formatted_flags:?}"
                ),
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
            &["image", "import", "-", "--data-dir", "/x", "--run-dir", "/y"],
        ] {
            let Ok(Command::Image(flags)) = parsed(args) else { panic!("{args:?}") };
            assert_eq!(flags.data_dir, PathBuf::from("/x"), "{args:?}");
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
            let text =
                format!("token: {token}\nnode: YES\nnode-name: no\nkubelet-port: 10_250\nsnapshot-keep: 010\n---\n");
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
}
