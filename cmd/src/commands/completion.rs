//! `minik8s completion`. The script calls this binary for each completion, with [`VARIABLE`] set.

use std::{env, ffi::OsStr, fs::File, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use api::{json::items, meta};
use clap::{Arg, Command};
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, Shell, env::Shells};
use dev_cluster::manage;
use machine::{dev::state::DEFAULT_NAME, paths::default_dev_dir};
use nix::unistd::{dup2_stderr, dup2_stdin};
use reqwest::Method;
use serde_json::Value;
use tokio::time::timeout;

use crate::cli::{
    cluster_choice::{self, Effect, Order, Selection},
    flags::LocalCluster,
    help, output,
};

const VARIABLE: &str = "MINIK8S_COMPLETE";
/// The user is waiting at the prompt.
const TIMEOUT: Duration = Duration::from_secs(3);

pub fn print_script(shell: Shell) -> Result<()> {
    let shells = Shells::builtins();
    let completer =
        shells.completer(&shell.to_string()).with_context(|| format!("there is no completion for {shell}"))?;
    let mut script = Vec::new();
    completer.write_registration(VARIABLE, "minik8s", "minik8s", "minik8s", &mut script)?;
    output::write_data(&script);
    Ok(())
}

/// Prints the candidates and exits, if the script has started this process.
pub fn complete_if_asked() {
    CompleteEnv::with_factory(|| with_completers(help::command())).var(VARIABLE).complete();
}

fn with_completers(command: Command) -> Command {
    command.mut_args(with_completer).mut_subcommands(with_completers)
}

fn with_completer(flag: Arg) -> Arg {
    let list: fn() -> Result<Vec<String>> = match flag.get_id().as_str() {
        "name" | "cluster" => cluster_names,
        "namespace" => namespaces,
        _ => return flag,
    };
    // Only the subcommands of `dev` know the cluster without a name as `default`.
    let takes_default = flag.is_positional();
    let is_namespace = flag.get_id() == "namespace";
    flag.add(ArgValueCompleter::new(move |prefix: &OsStr| {
        let mut names = list().unwrap_or_default();
        // A shell may expand what it is given, and the names come from a server.
        names.retain(|name| {
            name.starts_with(&*prefix.to_string_lossy()) && api::validation::names::dns1123_label(name).is_empty()
        });
        names.retain(|name| is_namespace || takes_default || name != DEFAULT_NAME);
        names.into_iter().map(CompletionCandidate::new).collect()
    }))
}

fn cluster_names() -> Result<Vec<String>> {
    Ok(manage::list(&typed_cluster().data_dir.unwrap_or_else(default_dev_dir))?
        .into_iter()
        .map(|cluster| cluster.name)
        .collect())
}

fn namespaces() -> Result<Vec<String>> {
    // A credential plugin must not prompt in the middle of a command line.
    let null = File::options().read(true).write(true).open("/dev/null")?;
    dup2_stdin(&null).and_then(|()| dup2_stderr(&null))?;
    let local = typed_cluster();
    let kubeconfig = typed("--kubeconfig").map(PathBuf::from);
    let context = typed("--context");
    crate::block_on(async {
        let selection = Selection::new(&local, kubeconfig.as_deref(), context.as_deref());
        let admin = cluster_choice::choose(&selection, Order::Kubectl, Effect::Read)?;
        let list: Value =
            timeout(TIMEOUT, admin.request_json(Method::GET, "/api/v1/namespaces", "list namespaces")).await??;
        Ok(items(&list, "items").iter().map(|namespace| meta::name(namespace).to_owned()).collect())
    })
}

fn typed_cluster() -> LocalCluster {
    let data_dir = typed("--data-dir").or_else(|| env::var("MINIK8S_DATA_DIR").ok());
    LocalCluster {
        data_dir: data_dir.map(PathBuf::from),
        name: typed("--name").or_else(|| env::var("MINIK8S_NAME").ok()),
    }
}

/// The value of a flag on the unfinished command line.
fn typed(flag: &str) -> Option<String> {
    // Bash makes three words of `--flag=VALUE`.
    let mut words = env::args_os().filter_map(|word| word.into_string().ok()).filter(|word| word != "=");
    let found = words.find(|word| word.split('=').next() == Some(flag))?;
    let value = found.split_once('=').map(|(_, value)| value.to_owned()).or_else(|| words.next())?;
    match value.strip_prefix("~/") {
        Some(path) => Some(format!("{}/{path}", env::var("HOME").ok()?)),
        None => Some(value),
    }
}
