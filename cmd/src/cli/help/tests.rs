//! The conventions that all commands share.

use super::*;
use crate::cli::parse;

/// A classic terminal has this many lines. The help is wrapped at this width.
const SCREEN_LINES: usize = 24;
const SCREEN_COLUMNS: usize = 100;

/// The commands that have no result to report: they run, start or stop something, or print one value or a stream.
const WITHOUT_JSON: &str = "agent, dev exec, dev stop, dev start, envtest, console, logs, backup get, completion, \
    stop, settings get";

fn all_commands() -> Vec<(String, Command)> {
    let mut all = Vec::new();
    let mut pending = vec![(String::new(), command())];
    while let Some((prefix, parent)) = pending.pop() {
        for command in parent.get_subcommands() {
            let path = format!("{prefix}{}", command.get_name());
            pending.push((format!("{path} "), command.clone()));
            all.push((path, command.clone()));
        }
    }
    all
}

fn flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|flag| flag.get_long() == Some(name))
}

fn parse_line(line: &str) -> Result<crate::cli::flags::Command, clap::Error> {
    let args = Vec::from_iter(format!("minik8s {line}").split_whitespace().map(OsString::from));
    parse::parse_from(&args, &Default::default(), "/dev/null".as_ref(), &mut Default::default())
}

#[test]
fn every_command_follows_the_conventions() {
    let entries = entries();
    let all = all_commands();
    assert_eq!(entries.len(), all.len(), "commands.txt lists each command once");
    for (path, command) in &all {
        let entry = entries.iter().find(|entry| entry.path == path).expect(path);
        assert!(!entry.examples.is_empty() && entry.examples.iter().all(|line| line.len() <= SCREEN_COLUMNS), "{path}");
        assert!(entry.common_flags.iter().all(|name| flag(command, name).is_some()), "{path}");
        for prefix in ["", "target-"] {
            let [file, context] =
                ["kubeconfig", "context"].map(|name| flag(command, &format!("{prefix}{name}")).is_some());
            assert_eq!(file, context, "{path}: --{prefix}context");
        }
        let has_json = flag(command, "output").is_some_and(|flag| {
            flag.get_short() == Some('o') && flag.get_possible_values().iter().any(|it| it.get_name() == "json")
        });
        assert_ne!(
            has_json,
            command.has_subcommands() && !["settings", "kubeconfig"].contains(&path.as_str())
                || WITHOUT_JSON.split(", ").any(|it| it == path),
            "{path}: -o json"
        );
        assert_eq!(command.find_subcommand("ls").is_some(), command.find_subcommand("list").is_some(), "{path}");
    }
}

#[test]
fn short_help_fits_on_a_screen() {
    let mut too_long = String::new();
    for path in all_commands().into_iter().map(|(path, _)| path).chain([String::new()]) {
        let line = format!("minik8s {path} -h");
        let help = short_command()
            .term_width(SCREEN_COLUMNS)
            .try_get_matches_from(line.split_whitespace())
            .unwrap_err()
            .to_string();
        if help.lines().count() > SCREEN_LINES {
            too_long += &help;
        }
    }
    assert!(too_long.is_empty(), "{too_long}");
}

#[test]
fn long_help_has_the_rest() {
    let help = |line: &str| {
        let error = parse_line(line).unwrap_err();
        assert_eq!(error.exit_code(), 0, "{line}");
        error.to_string()
    };
    for name in GROUPED_COMMANDS {
        assert!(!help(&format!("{name} -h")).contains("--max-pods"));
        assert!(
            help(&format!("{name} --help")).contains("--max-pods")
                && help(&format!("help {name}")).contains("--max-pods")
        );
    }
    let overview = help("--help");
    assert!(
        overview.contains("Troubleshooting Commands:\n  status ")
            && overview.lines().all(|line| line.len() <= SCREEN_COLUMNS),
        "{overview}"
    );
    assert!(parse_line("statsu").unwrap_err().to_string().contains("status"));
}

#[test]
fn objects_can_be_one_word_or_two() {
    let lines = [
        "doctor deploy/web",
        "history deploy/web --logs",
        "undelete pvc/data -n shop",
        "drain node/a",
        "logs pod/web",
        "volume move persistentvolumeclaim/data --to b",
        "backup get secret/db --repository r --passphrase-file p",
        "backup recover-node node/a --repository r --passphrase-file p",
    ];
    for line in lines {
        let [joined, apart] = [line, &line.replace('/', " ")].map(|line| format!("{:?}", parse_line(line).unwrap()));
        assert_eq!(joined, apart);
    }
    for (path, command) in all_commands() {
        let takes_object =
            command.get_positionals().any(|it| ["target", "node", "pod", "claim"].contains(&it.get_id().as_str()));
        assert_eq!(
            takes_object,
            lines.iter().any(|line| line.starts_with(&path) && !command.has_subcommands()),
            "{path}"
        );
    }
    for line in ["doctor deploy", "doctor deploy/web api", "drain a b", "logs web nginx", "volume move a b --to c"] {
        assert_eq!(parse_line(line).unwrap_err().exit_code(), 2, "{line}");
    }
}

#[test]
fn users_flags_never_select_the_admin_kubeconfig() {
    for flags in ["--role edit", "-n shop", "-A", "--ttl 1h", "--user ann --merge", "--user ann -n shop -A"] {
        assert_eq!(parse_line(&format!("kubeconfig {flags}")).unwrap_err().exit_code(), 2, "{flags}");
    }
    for flags in ["", "--merge --use -o json", "--user ann -n a,b -n c -o json", "ls ann", "revoke ann"] {
        assert!(parse_line(&format!("kubeconfig {flags}")).is_ok(), "{flags}");
    }
}
