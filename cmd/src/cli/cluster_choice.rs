//! Chooses the cluster of a command. `docs/install/cluster-access.md` tells users the same.
//!
//! The flags come first: `--kubeconfig`, then `--data-dir` or `--name`, then `--context` in kubectl's files. Without
//! any, the command's [`Order`] decides.
//!
//! Invariant: while kubectl points to another local cluster, or KUBECONFIG to no file, a command changes this machine's
//! default cluster only if a flag or an answer selects it.

mod data_dir;
mod kubectl;

use std::{
    env,
    path::{Path, PathBuf},
};

use admin_client::{AdminClient, KubeContext};
use anyhow::{Context, Result, bail, ensure};
use machine::paths::shell_word;
use reporting::one_line;
use utils::{text::escape, user::is_rootless};

use super::{
    flags::{LocalCluster, RunningServer, UserCluster},
    output::errln,
    prompt,
};

/// What the user has given.
pub struct Selection<'a> {
    pub local: &'a LocalCluster,
    pub kubeconfig: Option<&'a Path>,
    pub context: Option<&'a str>,
    /// What precedes `kubeconfig` and `context` in the names of the flags.
    pub flag_prefix: &'static str,
    /// The URL of a cluster that the command copies from, and so cannot mean.
    pub source_server: Option<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// kubectl's files, then this machine's server, whose admin must never replace a configured user.
    Kubectl,
    /// This machine's server, then KUBECONFIG. So a command on a server never changes the cluster that kubectl happens
    /// to point to. A rootless cluster does not make a workstation a server, and comes last.
    Server,
    /// Like `Server`, and then `~/.kube/config`.
    ServerThenKubectl,
    /// Without root, kubectl's cluster if that is on this machine. Then this machine's server.
    LocalOnly,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Read,
    Change,
    /// With `--yes`, which rules out any question.
    ConfirmedChange,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "no server found in {}: run this on a server, or set --data-dir, --name, {flag_prefix}kubeconfig or \
     {flag_prefix}context",
    data_dir.display()
)]
pub struct NoServer {
    data_dir: PathBuf,
    flag_prefix: &'static str,
}

/// Returns a client for the command's cluster. Names the cluster on standard error if the command changes it.
pub fn choose(selection: &Selection<'_>, order: Order, effect: Effect) -> Result<AdminClient> {
    let mut chosen = selection.look_up(order)?;
    let has_flag = selection.kubeconfig.is_some() || selection.context.is_some() || selection.local.is_selected();
    if !has_flag && order != Order::Kubectl {
        let other = kubectl::other_local_cluster(&chosen).filter(|other| !selection.is_source(other));
        chosen = settle(chosen, other, effect, selection.flag_prefix)?;
    }
    if effect != Effect::Read {
        errln!("cluster: {}", describe(&chosen));
    }
    let failed = format!("cannot use {}", chosen.files);
    // kubectl refuses this. The admin commands check the CA.
    ensure!(
        order != Order::Kubectl || !chosen.skips_tls_verify || chosen.ca_pem.is_none(),
        "{failed}: set either certificate-authority or insecure-skip-tls-verify"
    );
    AdminClient::new(chosen).context(failed)
}

/// Returns the cluster for a side effect that is harmless in any cluster. Prints nothing, and starts no login. Without
/// `flags`, only their variables apply.
pub fn find_quietly(flags: Option<&RunningServer>) -> Option<AdminClient> {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
    let local =
        LocalCluster { data_dir: variable("MINIK8S_DATA_DIR").map(PathBuf::from), name: variable("MINIK8S_NAME") };
    let selection = flags.map_or_else(|| Selection::new(&local, None, None), RunningServer::selection);
    let context = selection.look_up(Order::Server).ok().filter(|context| context.plugin.is_none())?;
    AdminClient::new(context).ok()
}

/// Like [`choose`], for a command that works on a data directory. Returns the directory if the user has chosen another.
pub fn choose_data_dir(local: &LocalCluster, effect: Effect) -> Result<Option<PathBuf>> {
    // An agent's directory, or an empty one, has no cluster to mistake for another.
    let Ok(mut chosen) = KubeContext::of_server(&local.data_dir()) else { return Ok(None) };
    if !local.is_selected() {
        let other = kubectl::other_local_cluster(&chosen).and_then(|other| kubectl::server_of(&other));
        chosen = settle(chosen, other, effect, "--")?;
    }
    if effect != Effect::Read {
        errln!("cluster: {}", describe(&chosen));
    }
    Ok(chosen.data_dir.filter(|dir| *dir != local.data_dir()))
}

impl RunningServer {
    pub fn connect(&self, effect: Effect) -> Result<AdminClient> {
        choose(&self.selection(), Order::Server, effect)
    }

    pub fn selection(&self) -> Selection<'_> {
        Selection::new(&self.cluster, self.kubeconfig.as_deref(), self.context.as_deref())
    }
}

impl UserCluster {
    pub fn connect(&self) -> Result<AdminClient> {
        choose(
            &Selection::new(&self.cluster, self.kubeconfig.as_deref(), self.context.as_deref()),
            Order::Kubectl,
            Effect::Read,
        )
    }
}

impl Effect {
    pub fn change(yes: bool) -> Effect {
        if yes { Effect::ConfirmedChange } else { Effect::Change }
    }
}

impl<'a> Selection<'a> {
    pub fn new(local: &'a LocalCluster, kubeconfig: Option<&'a Path>, context: Option<&'a str>) -> Selection<'a> {
        Selection { local, kubeconfig, context, flag_prefix: "--", source_server: None }
    }

    fn is_source(&self, context: &KubeContext) -> bool {
        self.source_server.is_some_and(|url| url.trim_end_matches('/') == context.server.trim_end_matches('/'))
    }

    fn look_up(&self, order: Order) -> Result<KubeContext> {
        if let Some(file) = self.kubeconfig {
            return Ok(KubeContext::load(&[file.to_owned()], self.context)?);
        }
        let server_file = self.server_file();
        let has_variable = env::var_os("KUBECONFIG").is_some_and(|value| !value.is_empty());
        let mut files = match order {
            // Never fall back to another cluster if the user has selected one.
            _ if self.local.is_non_default() => Vec::new(),
            Order::Kubectl | Order::LocalOnly if self.local.is_selected() => Vec::new(),
            Order::Kubectl => kubectl::files()?,
            _ if self.context.is_some() && !self.local.is_selected() => kubectl::files()?,
            Order::LocalOnly if is_rootless() && kubectl::is_local() => kubectl::files()?,
            Order::LocalOnly => Vec::new(),
            _ if has_variable && (server_file.is_err() || self.local.is_rootless_default()) => {
                kubectl::files().unwrap_or_default()
            }
            Order::ServerThenKubectl if server_file.is_err() => {
                let files = kubectl::files()?;
                if let Some(file) = files.first() {
                    errln!("note: using the current context of {}", file.display());
                }
                files
            }
            Order::Server | Order::ServerThenKubectl => Vec::new(),
        };
        if files.is_empty() {
            files.push(server_file?);
        }
        Ok(KubeContext::load(&files, self.context)?)
    }

    fn server_file(&self) -> Result<PathBuf> {
        let data_dir = self.local.data_dir();
        let file = data_dir.join("kubeconfig.yaml");
        let flag_prefix = self.flag_prefix;
        match file.try_exists() {
            Ok(true) => Ok(file),
            Ok(false) => bail!(NoServer { data_dir, flag_prefix }),
            Err(error) => {
                bail!("cannot read {}: {error}. Run this as root, or set {flag_prefix}kubeconfig", data_dir.display())
            }
        }
    }
}

/// Asks which of two clusters to change. Fails if it cannot ask. A command that only reads gets the default.
fn settle(
    default: KubeContext,
    of_kubectl: Option<KubeContext>,
    effect: Effect,
    flag_prefix: &str,
) -> Result<KubeContext> {
    let Some(of_kubectl) = of_kubectl else { return confirm_if_variable_is_stale(default, effect, flag_prefix) };
    let [default_flag, kubectl_flag] = [&default, &of_kubectl].map(|context| escape(&flag_for(context, flag_prefix)));
    let flags = format!("{default_flag} selects the default cluster, and {kubectl_flag} selects kubectl's");
    let question = format!(
        "kubectl points to another cluster than this machine's default.\n  1) the default:  {}\n  2) kubectl's:    {}\n\
         Which cluster do you mean? [1/2] ",
        describe(&default),
        describe(&of_kubectl)
    );
    let answer = if effect == Effect::Change { prompt::ask(&question)? } else { None };
    match answer.as_deref() {
        Some("1") => Ok(default),
        // The command would have acted as a server's admin, so it does for the other one too.
        Some("2") => Ok(kubectl::server_of(&of_kubectl).unwrap_or(of_kubectl)),
        Some(_) => bail!("cancelled; nothing was changed. {flags}"),
        None => {
            let [used, other] = [&default.name, &of_kubectl.name].map(|name| escape(name));
            ensure!(
                effect == Effect::Read,
                "nothing was changed, since kubectl points to {other}, and this machine's default cluster is {used}. \
                 Add a flag: {flags}"
            );
            errln!("warning: using the default cluster {used}, although kubectl points to {other}: {flags}");
            Ok(default)
        }
    }
}

/// KUBECONFIG may have a typo, or name a cluster that has been removed since.
fn confirm_if_variable_is_stale(default: KubeContext, effect: Effect, flag_prefix: &str) -> Result<KubeContext> {
    let Some(problem) = kubectl::files().err().map(|error| one_line(&error)) else { return Ok(default) };
    let question = format!("{problem}\nDo you mean the default cluster, {}? [y/N] ", describe(&default));
    let answer = if effect == Effect::Change { prompt::ask(&question)? } else { None };
    match answer.as_deref() {
        Some("y" | "Y" | "yes") => {}
        Some(_) => bail!("cancelled; nothing was changed"),
        None if effect == Effect::Read => {
            errln!("warning: using the default cluster {}, since {problem}", default.name);
        }
        None => bail!(
            "nothing was changed, since {problem}. Correct the variable, or select the default cluster with {}",
            escape(&flag_for(&default, flag_prefix))
        ),
    }
    Ok(default)
}

fn flag_for(context: &KubeContext, prefix: &str) -> String {
    // Under sudo, kubectl's files may be another user's.
    let is_in_own_files = kubectl::files().is_ok_and(|files| env::split_paths(&context.files).eq(files));
    match &context.data_dir {
        Some(dir) => format!("--data-dir {}", shell_word(dir)),
        None if is_in_own_files => format!("{prefix}context {}", shell_word(context.name.as_ref())),
        None => format!("{prefix}kubeconfig {}", shell_word(context.files.as_ref())),
    }
}

fn describe(context: &KubeContext) -> String {
    let place = context.data_dir.as_ref().map_or_else(|| context.files.clone(), |dir| dir.display().to_string());
    escape(&format!("{} at {} ({place})", context.name, context.server))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn data_dir_or_name_selects_a_cluster() {
        for (flags, is_non_default) in
            [("minik8s", false), ("minik8s --name b", true), ("minik8s --data-dir /srv/minik8s", true)]
        {
            let command = LocalCluster::augment_args(Command::new("minik8s"));
            let matches = command.try_get_matches_from(flags.split(' ')).expect("flags");
            let local_cluster = LocalCluster::from_arg_matches(&matches).expect("flags");
            assert_eq!(local_cluster.is_non_default(), is_non_default, "{flags}");
        }
    }
}
