//! Finds the kubeconfig that a command uses. There are two orders, on purpose:
//!
//! | | [`for_user`] | [`for_admin`] |
//! |---|---|---|
//! | 1 | `--kubeconfig` | `--kubeconfig` |
//! | 2 | the server of `--data-dir` or `--name` | the server of `--data-dir` or `--name` |
//! | 3 | KUBECONFIG, or if that is unset, `~/.kube/config` | this machine's server |
//! | 4 | this machine's server | the first existing file of KUBECONFIG |
//!
//! So on a server whose kubectl points elsewhere, the two select different clusters. `docs/install/cluster-access.md`
//! tells users so. `status` changes nothing, so it tries [`in_home`] after the admin order.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};

use super::flags::{LocalCluster, UserCluster};

/// For commands that stand beside kubectl, such as `doctor`: they see its cluster, as its user. The local server comes
/// last, so that its admin never replaces a configured user.
pub fn for_user(flags: &UserCluster) -> Result<Vec<PathBuf>> {
    if let Some(file) = &flags.kubeconfig {
        return Ok(vec![file.clone()]);
    }
    if !flags.cluster.is_selected() {
        let home = env::var_os("HOME").map(PathBuf::from);
        let files = kubectl_files(&env::var_os("KUBECONFIG").unwrap_or_default(), home.as_deref())?;
        if !files.is_empty() {
            return Ok(files);
        }
    }
    let data_dir = flags.cluster.data_dir();
    let file = data_dir.join("kubeconfig.yaml");
    ensure!(
        may_exist(&file),
        "no server found in {}: set KUBECONFIG, --kubeconfig, --data-dir or --name",
        data_dir.display()
    );
    Ok(vec![file])
}

/// For commands that operate a server, such as `token`. The local server comes first, so that a command that runs on a
/// server never changes the cluster that kubectl happens to point to. A rootless cluster does not make a workstation a
/// server, so it comes after KUBECONFIG.
pub fn for_admin(local_cluster: &LocalCluster, explicit_path: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(file) = explicit_path {
        return Ok(file);
    }
    let data_dir = local_cluster.data_dir();
    let local_file = data_dir.join("kubeconfig.yaml");
    let has_local_file = local_file.try_exists();
    let is_local = matches!(has_local_file, Ok(true));
    // Never fall back to another cluster if the user selected one.
    if (!is_local || local_cluster.is_rootless_default())
        && !local_cluster.is_non_default()
        && let Some(variable) = env::var_os("KUBECONFIG")
        && let Some(file) = env::split_paths(&variable).find(|file| file.is_file())
    {
        return Ok(file);
    }
    if is_local {
        return Ok(local_file);
    }
    let data_dir = data_dir.display();
    match has_local_file {
        Ok(_) => {
            bail!("no server found in {data_dir}: run this on a server, or set --data-dir, --name or --kubeconfig")
        }
        Err(error) => bail!("cannot read {data_dir}: {error}. Run this as root, or set --kubeconfig"),
    }
}

/// Returns `~/.kube/config`, if kubectl would use it.
pub fn in_home() -> Option<PathBuf> {
    let file = Path::new(&env::var_os("HOME")?).join(".kube/config");
    (env::var_os("KUBECONFIG").unwrap_or_default().is_empty() && file.is_file()).then_some(file)
}

fn kubectl_files(variable: &OsStr, home: Option<&Path>) -> Result<Vec<PathBuf>> {
    if variable.is_empty() {
        return Ok(home.map(|home| home.join(".kube/config")).into_iter().filter(|file| may_exist(file)).collect());
    }
    let files: Vec<PathBuf> = env::split_paths(variable).filter(|file| may_exist(file)).collect();
    ensure!(!files.is_empty(), "KUBECONFIG names no existing file: {}", variable.display());
    Ok(files)
}

/// An inaccessible file counts, so that reading it reports the cause.
fn may_exist(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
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

    #[test]
    fn kubeconfig_variable_replaces_the_home_directory() -> Result<()> {
        let home = tempfile::tempdir()?;
        let files = |variable: &OsStr| kubectl_files(variable, Some(home.path()));
        assert!(files("".as_ref())?.is_empty());
        let [default, a, b, missing] = [".kube/config", "a", "b", "missing"].map(|name| home.path().join(name));
        std::fs::create_dir(home.path().join(".kube"))?;
        [&default, &a, &b].into_iter().try_for_each(|file| std::fs::write(file, ""))?;
        assert_eq!(files("".as_ref())?, [default]);
        assert_eq!(files(&env::join_paths([&b, &missing, &a])?)?, [b, a]);
        assert!(files(missing.as_os_str()).is_err());
        Ok(())
    }
}
