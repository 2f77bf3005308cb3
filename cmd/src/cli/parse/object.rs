//! Lets every command that takes an object accept both `KIND NAME` and `KIND/NAME`, as kubectl does. Pure.

use clap::error::ErrorKind;
use operations::diagnosis::target;
use utils::text::escape;

use crate::cli::flags::{Command, HistoryCommand, VolumeAction, backup::BackupAction, doctor::Doctor, node_name};

/// Joins the two words, and checks the result.
pub fn normalize(command: &mut Command) -> Result<(), clap::Error> {
    match command {
        Command::History(flags) if flags.is_for_settings() => Ok(()),
        Command::Doctor(Doctor { target: Some(object), object_name, .. })
        | Command::History(HistoryCommand { target: Some(object), object_name, .. }) => {
            join(object, object_name, "[KIND/NAME]", any_object)
        }
        Command::Undelete(flags) => match &mut flags.target {
            Some(object) => join(object, &mut flags.object_name, "[KIND/NAME]", any_object),
            None => Ok(()),
        },
        Command::Drain(drain) => join(&mut drain.node, &mut drain.object_name, "<NODE>", node),
        Command::Backup(BackupAction::RecoverNode(flags)) => {
            join(&mut flags.node, &mut flags.object_name, "<NODE>", node)
        }
        Command::Backup(BackupAction::Get(flags)) => {
            join(&mut flags.target, &mut flags.object_name, "<KIND/NAME>", any_object)
        }
        Command::Logs(logs) if logs.object_name.is_some() => {
            join(&mut logs.pod, &mut logs.object_name, "<POD>", |text| of_kind(text, &["pod", "pods", "po"]))
        }
        Command::Volume(VolumeAction::Move(flags)) if flags.object_name.is_some() => {
            let kinds = ["persistentvolumeclaim", "persistentvolumeclaims", "pvc"];
            join(&mut flags.claim, &mut flags.object_name, "<CLAIM>", |text| of_kind(text, &kinds))
        }
        _ => Ok(()),
    }
}

fn join(
    first: &mut String,
    second: &mut Option<String>,
    placeholder: &str,
    parse: impl Fn(&str) -> Result<String, String>,
) -> Result<(), clap::Error> {
    let words = Vec::from_iter([first.clone()].into_iter().chain(second.take()));
    *first = parse(&words.join("/")).map_err(|cause| {
        let message = format!("invalid value '{}' for '{placeholder}': {cause}\n", escape(&words.join(" ")));
        clap::Error::raw(ErrorKind::ValueValidation, message)
    })?;
    Ok(())
}

fn any_object(text: &str) -> Result<String, String> {
    target::split(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Gives the kind the first of its spellings.
fn of_kind(text: &str, spellings: &[&str]) -> Result<String, String> {
    match text.split_once('/') {
        Some((kind, name)) if spellings.contains(&kind) => Ok(format!("{}/{name}", spellings[0])),
        _ => Err(format!("expected NAME or `{} NAME`", spellings[0])),
    }
}

/// Also accepts `node/NAME`, which `kubectl get nodes -o name` prints.
fn node(text: &str) -> Result<String, String> {
    match text.split_once('/') {
        Some(("node" | "nodes" | "no", name)) => node_name(name),
        Some(_) => Err("expected one node, as NAME or node/NAME".to_owned()),
        None => node_name(text),
    }
}
