//! Exec and attach: relays streams between a client and a process, independent of the wire protocol.

use std::time::Duration;

use axum::{
    extract::State,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use runtime::{AttachSpec, ContainerId, ExecSession, ExecSpec, ExitStatus, RunState};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};
use utils::with_causes;

use super::{
    KubeletState, NamedPath, TargetContainer, query, query_flag,
    remote_command::{Channel, ClientInput, Disconnected, Remote, Upgrade},
    resolve_target,
};

/// The read size in bytes.
const BLOCK_SIZE: usize = 32 * 1024;
/// The kernel's limit for one argument, applied to the whole command.
const MAX_COMMAND_BYTES: usize = 128 << 10;
/// For a terminal or an attach, whose output is complete when the exit is reported.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

pub(super) async fn exec(state: State<KubeletState>, path: NamedPath, uri: Uri, upgrade: Upgrade) -> Response {
    let query = query(&uri);
    let (target, id) = match running_container(&state, &path).await {
        Ok(found) => found,
        Err(response) => return *response,
    };
    let spec = ExecSpec {
        command: query.iter().filter(|(key, _)| key == "command").map(|(_, value)| value.clone()).collect(),
        tty: query_flag(&query, "tty"),
        stdin: query_flag(&query, "stdin"),
        stdout: query_flag(&query, "stdout"),
        stderr: query_flag(&query, "stderr") && !query_flag(&query, "tty"),
        env: Vec::new(),
    };
    if let Err(text) = validate_command(&spec.command) {
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    drop(target);
    let command = spec.command.clone();
    // With a TTY, stderr is merged into stdout.
    let stderr_channel = if spec.tty { Channel::Stdout } else { Channel::Stderr };
    upgrade.accept(move |mut remote| async move {
        let session = match remote.wait_for_start(state.runtime.exec(&id, spec)).await {
            // Like a shell: the error goes to stderr, with the matching exit code.
            Err(runtime::Error::Command { code, message }) => {
                if remote.send(stderr_channel, format!("{message}\n").as_bytes()).await.is_ok() {
                    let outcome = Ok(ExitStatus { code });
                    remote.end(&final_status(&outcome, Some(&command)).to_string()).await;
                }
                return;
            }
            session => session,
        };
        run_session(remote, session.map_err(|error| with_causes(&error)), Some(&command)).await;
    })
}

pub(super) async fn attach(state: State<KubeletState>, path: NamedPath, uri: Uri, upgrade: Upgrade) -> Response {
    let query = query(&uri);
    let (target, id) = match running_container(&state, &path).await {
        Ok(found) => found,
        Err(response) => return *response,
    };
    let containers = target.pod.spec.iter().flat_map(|s| &s.containers);
    let tty = containers.filter(|c| c.name == target.container).any(|c| c.tty == Some(true));
    let spec = AttachSpec {
        stdin: query_flag(&query, "stdin"),
        stdout: query_flag(&query, "stdout"),
        stderr: query_flag(&query, "stderr") && !tty,
    };
    upgrade.accept(move |mut remote| async move {
        let session = remote.wait_for_start(state.runtime.attach(&id, spec)).await;
        run_session(remote, session.map_err(|error| with_causes(&error)), None).await;
    })
}

/// Rejects commands that are empty, contain NUL or are too long.
fn validate_command(command: &[String]) -> Result<(), &'static str> {
    if command.is_empty() {
        return Err("you must specify at least 1 command");
    }
    if command.iter().any(|word| word.contains('\0')) {
        return Err("the command contains a NUL character");
    }
    if command.iter().map(String::len).sum::<usize>() > MAX_COMMAND_BYTES {
        return Err("the command is longer than 128 KiB");
    }
    Ok(())
}

/// The running attempt of the container that the path names.
async fn running_container(
    state: &State<KubeletState>,
    path: &NamedPath,
) -> Result<(TargetContainer, ContainerId), Box<Response>> {
    let target = resolve_target(state, path)?;
    let uid = target.pod.metadata.uid.clone().unwrap_or_default();
    let states = state.runtime.status(&uid).await.unwrap_or_default();
    let container_state =
        states.into_iter().find(|s| s.id.name == target.container && matches!(s.state, RunState::Running { .. }));
    match container_state {
        Some(container_state) => Ok((target, container_state.id)),
        None => {
            let text = format!("container not found ({:?}): it is not running", target.container);
            Err(Box::new((StatusCode::NOT_FOUND, text).into_response()))
        }
    }
}

/// Relays until the process exits or the client leaves. `command` is `None` for attach, which reports no exit code.
async fn run_session(mut remote: Remote, session: Result<ExecSession, String>, command: Option<&[String]>) {
    let outcome = match session {
        Ok(session) => match relay(&mut remote, session).await {
            Ok(outcome) => outcome,
            Err(Disconnected) => return,
        },
        Err(error) => Err(error),
    };
    remote.end(&final_status(&outcome, command).to_string()).await;
}

/// Builds the final Status for the error channel.
fn final_status(outcome: &Result<ExitStatus, String>, command: Option<&[String]>) -> Value {
    match (outcome, command) {
        (Ok(ExitStatus { code: 0 }), _) | (Ok(_), None) => json!({"metadata": {}, "status": "Success"}),
        (Ok(ExitStatus { code }), Some(command)) => json!({
            "metadata": {},
            "status": "Failure",
            "reason": "NonZeroExitCode",
            "message": format!("command terminated with non-zero exit code: {} exited with {code}", command.join(" ")),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        (Err(error), _) => json!({
            "metadata": {},
            "status": "Failure",
            "reason": "InternalError",
            "message": error,
            "details": {"causes": [{"message": error}]},
            "code": 500,
        }),
    }
}

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Reads from an output stream; never resolves if it is closed or absent.
async fn read(stream: &mut Option<Reader>, buffer: &mut [u8]) -> std::io::Result<usize> {
    match stream {
        Some(stream) => stream.read(buffer).await,
        None => std::future::pending().await,
    }
}

/// Relays the streams until the process exits. The inner result is its exit status, or the error from waiting for it.
async fn relay(remote: &mut Remote, mut session: ExecSession) -> Result<Result<ExitStatus, String>, Disconnected> {
    let mut stdin = session.stdin.take();
    let (mut stdout, mut stderr) = (session.stdout.take(), session.stderr.take());
    let resizer = session.resizer.take();
    let (mut out, mut err) = (vec![0u8; BLOCK_SIZE], vec![0u8; BLOCK_SIZE]);
    let mut pending_stdin = Bytes::new();
    let has_own_pipes = resizer.is_none();
    let mut exit = None;
    loop {
        if let Some(status) = exit.take_if(|_| stdout.is_none() && stderr.is_none()) {
            return Ok(Ok(status));
        }
        tokio::select! {
            // While stdin is full nothing further is read: the client is slowed down, nothing is buffered.
            input = remote.receive(), if pending_stdin.is_empty() => match input? {
                ClientInput::Stdin(data) => pending_stdin = data,
                ClientInput::StdinEnd => stdin = None,
                ClientInput::Resize(size) => if let Some(resizer) = &resizer
                    && let Err(error) = resizer.resize(size.width, size.height).await
                {
                    tracing::debug!(%error, "failed to resize terminal");
                },
            },
            written = write(&mut stdin, &pending_stdin), if !pending_stdin.is_empty() => match written {
                Ok(count) => drop(pending_stdin.split_to(count)),
                // The process closed stdin; `wait` will report its exit.
                Err(_) => {
                    stdin = None;
                    pending_stdin.clear();
                }
            },
            count = read(&mut stdout, &mut out) => match count {
                Ok(count) if count > 0 => remote.send(Channel::Stdout, &out[..count]).await?,
                Ok(_) | Err(_) => stdout = None,
            },
            count = read(&mut stderr, &mut err) => match count {
                Ok(count) if count > 0 => remote.send(Channel::Stderr, &err[..count]).await?,
                Ok(_) | Err(_) => stderr = None,
            },
            status = session.wait(), if exit.is_none() => {
                // As under containerd, a command's pipes are read until its children have closed them too.
                if status.is_ok() && has_own_pipes {
                    exit = status.ok();
                    stdin = None;
                    continue;
                }
                // Report the exit only after all earlier output.
                drain(remote, &mut stdout, Channel::Stdout, &mut out).await?;
                drain(remote, &mut stderr, Channel::Stderr, &mut err).await?;
                return Ok(status.map_err(|error| with_causes(&error)));
            }
        }
    }
}

/// Sends the output remaining in a pipe.
async fn drain(
    remote: &mut Remote,
    stream: &mut Option<Reader>,
    channel: Channel,
    buffer: &mut [u8],
) -> Result<(), Disconnected> {
    while stream.is_some() {
        match timeout(DRAIN_TIMEOUT, read(stream, buffer)).await {
            Ok(Ok(count)) if count > 0 => remote.send(channel, &buffer[..count]).await?,
            Ok(_) | Err(_) => break,
        }
    }
    Ok(())
}

async fn write(stdin: &mut Option<Writer>, data: &[u8]) -> std::io::Result<usize> {
    match stdin {
        Some(stdin) => {
            let count = stdin.write(data).await?;
            stdin.flush().await?;
            Ok(count)
        }
        None => Ok(data.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_status_carries_exit_code() {
        assert_eq!(final_status(&Ok(ExitStatus { code: 0 }), Some(&[]))["status"], "Success");
        let failed = final_status(&Ok(ExitStatus { code: 3 }), Some(&["sh".to_owned()]));
        assert_eq!(failed["reason"], "NonZeroExitCode");
        assert_eq!(failed["details"]["causes"], json!([{"reason": "ExitCode", "message": "3"}]));
        assert_eq!(final_status(&Ok(ExitStatus { code: 3 }), None)["status"], "Success", "attach reports no exit code");
        assert_eq!(final_status(&Err("no such command".to_owned()), Some(&[]))["message"], "no such command");
    }

    #[test]
    fn rejects_invalid_commands() {
        let to_strings = |args: &[&str]| args.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        assert_eq!(validate_command(&to_strings(&["sh", "-c", ""])), Ok(()));
        for bad in [vec![], to_strings(&["a\0b"]), to_strings(&["sh", &"x".repeat(MAX_COMMAND_BYTES)])] {
            assert!(validate_command(&bad).is_err(), "{} words", bad.len());
        }
    }
}
