//! Runs a plugin, bounded in time and output.

use std::{
    env, io,
    path::PathBuf,
    process::{Output, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::Command,
    time::timeout,
};

use super::calls::{self, Call, Verb};
use crate::{
    error::{Error, Result},
    nft,
};

/// Plugins take milliseconds, or seconds if they call an API or a DHCP server.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The kubelet's timeout for a new sandbox. A plugin that is killed cannot release the pod's address, and Cilium's
/// waits up to two minutes for its agent.
const ADD_TIMEOUT: Duration = Duration::from_secs(240);
/// Per stream. A result is under a kilobyte.
const MAX_OUTPUT_BYTES: u64 = 256 << 10;

/// Finds a plugin's executable.
pub fn find(bin: &[PathBuf], program: &str) -> Result<PathBuf> {
    nft::find_executable(bin.iter().cloned(), program).ok_or_else(|| {
        let dirs: Vec<String> = bin.iter().map(|dir| dir.display().to_string()).collect();
        Error::Cni(format!("the CNI plugin {program} is not in {} (--cni-bin)", dirs.join(" or ")))
    })
}

/// Runs a plugin and returns its stdout.
pub async fn run(bin: &[PathBuf], call: &Call) -> Result<Vec<u8>> {
    run_within(timeout_of(call.verb), bin, call).await
}

pub(super) fn timeout_of(verb: Verb) -> Duration {
    if verb == Verb::Add { ADD_TIMEOUT } else { PLUGIN_TIMEOUT }
}

pub(super) async fn run_within(limit: Duration, bin: &[PathBuf], call: &Call) -> Result<Vec<u8>> {
    let mut command = Command::new(find(bin, &call.program)?);
    command.envs(call.environment.iter().cloned()).env("CNI_COMMAND", call.verb.name());
    // Plugins run each other, and iptables.
    command.env("CNI_PATH", env::join_paths(bin).unwrap_or_default());
    command.env("PATH", env::join_paths(nft::program_dirs()).unwrap_or_default());
    let reason = match timeout(limit, output(command, call.input.to_string())).await {
        Ok(Ok(Output { status, stdout, .. })) if status.success() => return Ok(stdout),
        Ok(Ok(Output { status, stdout, stderr })) => calls::parse_error(&stdout)
            .unwrap_or_else(|| format!("{status}: {}", String::from_utf8_lossy(&[stdout, stderr].concat()))),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {limit:?}"),
    };
    Err(call_error(call, &reason))
}

pub fn call_error(call: &Call, reason: &str) -> Error {
    Error::Cni(format!(
        "the CNI plugin {} failed ({}): {}",
        call.program,
        call.verb.name(),
        nft::summarize_error(reason)
    ))
}

async fn output(mut command: Command, input: String) -> io::Result<Output> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn()?;
    // Reset before the plugin gets its input, and so before it spawns child processes.
    nft::reset_oom_score(&child);
    let mut group = ProcessGroupGuard(child.id().map(|id| Pid::from_raw(id.cast_signed())));
    let stdin = child.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // If the plugin stops reading, its output explains why.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let (stdout, stderr, ()) = tokio::join!(read(child.stdout.take()), read(child.stderr.take()), write);
    let status = child.wait().await?;
    // The PID may be reused from here on.
    group.0 = None;
    Ok(Output { status, stdout: stdout?, stderr: stderr? })
}

/// Reads up to the limit, then drains the pipe so that the plugin does not block.
async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        (&mut pipe).take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await?;
        tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    }
    Ok(bytes)
}

/// Kills an abandoned plugin's process group, so that it cannot re-add what DEL removes. Holds `None` once the plugin
/// has exited.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Fails only if all processes have exited.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}
