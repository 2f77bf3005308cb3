//! Finds the kubeconfig that a command uses.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use crate::cli::flags::{LocalCluster, UserCluster};

/// Picks the files that kubectl would read, unless a flag selects a cluster. The local server comes last, so that its
/// admin never replaces a configured user.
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

/// Picks the kubeconfig: `--kubeconfig`, then the one in the data directory, then KUBECONFIG.
pub fn for_admin(local_cluster: &LocalCluster, explicit_path: Option<PathBuf>) -> Result<PathBuf> {
    let data_dir = local_cluster.data_dir();
    let data_dir_kubeconfig = data_dir.join("kubeconfig.yaml");
    match explicit_path {
        Some(path) => Ok(path),
        None if data_dir_kubeconfig.exists() => Ok(data_dir_kubeconfig),
        // KUBECONFIG is a list. Like kubectl, skip files that do not exist.
        None => env::var_os("KUBECONFIG")
            // Never fall back to another cluster if the user selected one.
            .filter(|_| !local_cluster.is_non_default())
            .and_then(|paths| env::split_paths(&paths).find(|path| path.is_file()))
            .with_context(|| {
                let display_path = data_dir.display();
                match data_dir_kubeconfig.try_exists() {
                    Ok(_) => format!(
                        "no server found in {display_path}: run this on a server, or set --data-dir, --name or --kubeconfig"
                    ),
                    Err(error) => format!("cannot read {display_path}: {error}. Run this as root, or set --kubeconfig"),
                }
            }),
    }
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
