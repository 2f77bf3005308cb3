//! Finds the programs that `make tools` installs.

use std::{env, path::PathBuf};

use anyhow::{Context, Result};

const TOOLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools/bin");

/// Returns the path of a program, from `target/tools/bin` or the `PATH`. A missing program fails the test that needs
/// it.
pub fn find(program: &str) -> Result<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = [PathBuf::from(TOOLS_DIR)].into_iter().chain(env::split_paths(&path));
    let found = directories.map(|directory| directory.join(program)).find(|file| file.is_file());
    Ok(found.with_context(|| format!("{program} is not installed: run `make tools`"))?.display().to_string())
}
