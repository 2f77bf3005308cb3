//! Has a binary check this machine's configuration, which may have been edited since the last start.

use std::{
    ffi::OsString,
    io,
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use reporting::{Context, Result, bail};
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use super::process;

pub const SUBCOMMAND: &str = "upgrade-check";
/// The argument with which the check asks only whether a release without the cluster's settings could take over.
pub const ROLLBACK_MODE: &str = "rollback";
/// `EX_CONFIG` of sysexits(3). A binary that crashes exits with another code.
pub const REFUSAL_CODE: u8 = 78;
/// That of clap for an unknown command.
const USAGE_CODE: i32 = 2;
/// The check reads a few small files.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Fails if `binary` refuses the configuration. One that crashes or hangs is left to its trial.
pub(super) async fn run(binary: &Path) -> Result<()> {
    check(binary, &[SUBCOMMAND]).await
}

/// Fails if `binary` knows nothing of the cluster's settings, and this machine's flags lack some. See
/// `api::release_0_3_0`.
pub(super) async fn check_rollback(binary: &Path) -> Result<()> {
    let mut help = Command::new(binary);
    help.arg0("minik8s").args(["settings", "--help"]).stdin(Stdio::null()).kill_on_drop(true);
    match timeout(TIMEOUT, help.output()).await {
        Ok(Ok(output)) if output.status.code() == Some(USAGE_CODE) => {
            check(process::RUNNING_BINARY.as_ref(), &[SUBCOMMAND, ROLLBACK_MODE]).await
        }
        _ => Ok(()),
    }
}

/// Returns the command line to check. It comes through the standard input, because it may hold secrets.
pub fn read_arguments() -> Result<Vec<OsString>> {
    serde_json::from_reader(io::stdin())
        .ok()
        .with_context(|| format!("`{SUBCOMMAND}` is started only by a server or an agent"))
}

async fn check(binary: &Path, args: &[&str]) -> Result<()> {
    if let Ok(Ok(output)) = timeout(TIMEOUT, execute(binary, args)).await
        && output.status.code() == Some(REFUSAL_CODE.into())
    {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

async fn execute(binary: &Path, args: &[&str]) -> io::Result<Output> {
    let mut command = Command::new(binary);
    command.arg0("minik8s").args(args).kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(&serde_json::to_vec(process::arguments())?).await?;
    }
    child.wait_with_output().await
}
