//! Finds the programs that `make tools` installs.

use std::{env, path::PathBuf};

use anyhow::{Context, Result, ensure};

const TOOLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/bin");
const REFERENCE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/e2e/reference/bin");

/// The `PATH` with the pinned tools first, so that plain `cargo test` uses them too.
pub fn search_path() -> String {
    format!("{TOOLS_DIR}:{}", env::var("PATH").unwrap_or_default())
}

/// Returns the path of a program, from `target/tools/bin` or the `PATH`. A missing program fails the test that needs
/// it.
pub fn find(program: &str) -> Result<String> {
    let found = env::split_paths(&search_path()).map(|directory| directory.join(program)).find(|file| file.is_file());
    Ok(found
        .with_context(|| format!("{program} is not installed: run `make tools`, or this suite's make target"))?
        .display()
        .to_string())
}

/// Returns the path of a program of the reference cluster, such as `etcd`.
pub fn reference(program: &str) -> Result<String> {
    let path = PathBuf::from(REFERENCE_DIR).join(program);
    ensure!(path.is_file(), "{program} is not built: run `make reference`");
    Ok(path.display().to_string())
}
