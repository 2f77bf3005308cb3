//! `dev stop --node` and `dev start --node`: stops one worker with its pods, as a power failure would, and starts it.
//!
//! Each worker has a socket in its directory. A request is one byte. The response follows when the work is done, and is
//! a line with the cause of a failure, or an empty one. The next start of the cluster starts every node.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    time::Duration,
};

use machine::dev::{process, state::State, workers::Worker};
use node::registration::bootstrap::stored_node_name;
use reporting::{Context, Reporter, Result, bail, ensure, one_line};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    readiness::MAX_AGENT_EXITS,
    supervisor::{Progress, Supervisor},
};

const SOCKET: &str = "control.sock";
/// A client sends its request at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `--ready-timeout`.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// After a failure such as a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Start,
    Stop,
}

/// Sends a request for `node`, a number or a name, and waits until it is done. Returns the node's name.
pub async fn send(data_dir: &Path, node: &str, request: Request) -> Result<String> {
    let state = State::load(data_dir)?.filter(|_| matches!(process::find(data_dir), Ok(Some(_))));
    let state = state.with_context(|| {
        format!("no development cluster is running in {}: `minik8s dev ls` lists them", data_dir.display())
    })?;
    let dirs = machine::dev::workers::node_dirs(data_dir, state.nodes);
    let names = Vec::from_iter(dirs.iter().map(|dir| stored_node_name(dir).ok().flatten().unwrap_or_default()));
    let by_number = node.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
    let index = by_number.filter(|index| *index < names.len()).or_else(|| names.iter().position(|name| name == node));
    let index = index.with_context(|| format!("--node {node}: the cluster has the nodes {}", names.join(", ")))?;
    ensure!(index > 0, "--node {node}: the first node runs in the server's process, and starts and stops with it");
    let exchange = async {
        let dir = File::open(&dirs[index])?;
        let mut stream = UnixStream::connect(socket_in(&dir)).await?;
        stream.write_u8(request as u8).await?;
        BufReader::new(stream).lines().next_line().await
    };
    let name = &names[index];
    match exchange.await.with_context(|| format!("cannot reach node {name}"))? {
        Some(cause) if cause.is_empty() => Ok(name.clone()),
        Some(cause) => bail!(cause),
        None => bail!("the cluster has stopped meanwhile"),
    }
}

/// A worker that responds to requests.
pub struct Control {
    worker: Worker,
    listener: UnixListener,
}

impl Control {
    pub fn bind(worker: Worker) -> Result<Control> {
        let _ = fs::remove_file(worker.dir.join(SOCKET));
        let listener = File::open(&worker.dir).and_then(|dir| UnixListener::bind(socket_in(&dir)));
        let listener = listener.with_context(|| format!("create {}", worker.dir.join(SOCKET).display()))?;
        Ok(Control { worker, listener })
    }

    /// Keeps the agent running, unless it was asked to stop, until `stop` is set. Must be polled on the main thread.
    pub async fn run(&self, supervisor: &Supervisor, mut stop: watch::Receiver<bool>, reporter: &Reporter) {
        let mut starter = None;
        loop {
            let (stop_agent, stopping) = watch::channel(false);
            let requests = async {
                let stopper = tokio::select! {
                    stopper = self.serve_running(supervisor, starter.take()) => Some(stopper),
                    _ = stop.wait_for(|stop| *stop) => None,
                };
                stop_agent.send_replace(true);
                stopper
            };
            let ((), stopper) = tokio::join!(supervisor.run(stopping, reporter), requests);
            let Some(stopper) = stopper else { return };
            supervisor.progress.send_replace(Progress { message: "it is stopped".to_owned(), ..Progress::default() });
            respond(stopper, self.worker.remove_pods().await).await;
            reporter.info(format!("node {} is stopped", supervisor.name));
            tokio::select! {
                client = self.serve_stopped() => starter = Some(client),
                _ = stop.wait_for(|stop| *stop) => return,
            }
        }
    }

    /// Returns the client that asks for a stop.
    async fn serve_running(&self, supervisor: &Supervisor, mut starter: Option<UnixStream>) -> UnixStream {
        loop {
            if let Some(starter) = starter.take() {
                respond(starter, wait_until_ready(supervisor).await).await;
            }
            match self.next().await {
                (Request::Start, client) => starter = Some(client),
                (Request::Stop, client) => return client,
            }
        }
    }

    /// Returns the client that asks for a start.
    async fn serve_stopped(&self) -> UnixStream {
        loop {
            match self.next().await {
                (Request::Start, client) => return client,
                (Request::Stop, client) => respond(client, self.worker.remove_pods().await).await,
            }
        }
    }

    async fn next(&self) -> (Request, UnixStream) {
        loop {
            let Ok((mut client, _)) = self.listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let byte = timeout(REQUEST_TIMEOUT, client.read_u8()).await.ok().and_then(io::Result::ok);
            if let Some(request) = [Request::Start, Request::Stop].into_iter().find(|it| Some(*it as u8) == byte) {
                return (request, client);
            }
        }
    }
}

async fn wait_until_ready(supervisor: &Supervisor) -> Result<()> {
    let mut progress = supervisor.progress.subscribe();
    let max_exits = progress.borrow().exits.saturating_add(MAX_AGENT_EXITS);
    let _ = timeout(READY_TIMEOUT, progress.wait_for(|it| it.is_ready || it.exits >= max_exits)).await;
    let progress = progress.borrow();
    ensure!(progress.is_ready, "node {} is not Ready: {}", supervisor.name, progress.message);
    Ok(())
}

async fn respond(mut client: UnixStream, result: Result<()>) {
    let cause = result.err().map(|error| one_line(&error)).unwrap_or_default();
    // The command may have been interrupted.
    let _ = client.write_all(format!("{cause}\n").as_bytes()).await;
}

/// Returns a path that fits into a socket address, however long that of the directory is.
fn socket_in(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()).into()
}
