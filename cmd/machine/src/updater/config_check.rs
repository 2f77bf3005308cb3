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
/// `EX_CONFIG` of sysexits(3). A binary that crashes exits with another code.
pub const REFUSAL_CODE: u8 = 78;
/// The check reads a few small files.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Fails if `binary` refuses the configuration. One that crashes or hangs is left to its trial.
pub(super) async fn run(binary: &Path) -> Result<()> {
    if let Ok(Ok(output)) = timeout(TIMEOUT, execute(binary)).await
        && output.status.code() == Some(REFUSAL_CODE.into())
    {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Returns the command line to check. It comes through the standard input, because it may hold secrets.
pub fn read_arguments() -> Result<Vec<OsString>> {
    serde_json::from_reader(io::stdin())
        .ok()
        .with_context(|| format!("`{SUBCOMMAND}` is started only by a server or an agent"))
}

async fn execute(binary: &Path) -> io::Result<Output> {
    let mut command = Command::new(binary);
    command.arg0("minik8s").arg(SUBCOMMAND).kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(&serde_json::to_vec(process::arguments())?).await?;
    }
    child.wait_with_output().await
}
