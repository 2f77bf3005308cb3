//! The standby process, which answers queries from the last known state while no agent runs.
//!
//! It shares the agent's sockets, and sleeps until the agent's end of its standard input closes: at a stop, an exec or
//! a crash. The next agent gets the sockets from it through [`control`], and then starts a standby process of its own.
//!
//! It answers the queries that it has read, and exits, when:
//! - its control socket is removed or replaced;
//! - it has had no agent for `ORPHAN_TIMEOUT`;
//! - a process opens the agent's lock without a connection to the control socket. That is release 0.3.0, which must
//!   bind the address itself. See `api::release_0_3_0`.

pub mod control;

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            fs::MetadataExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        inotify::{AddWatchFlags, InitFlags, Inotify},
        socket::MsgFlags,
    },
};
use parking_lot::RwLock;
use shared::last_known::SavedState;
use utils::fd_passing;

use super::{Server, settings::Settings, sockets::Sockets};
use crate::{failure_detector, proxy::index::Index};

/// How long the process serves without an agent, as the ingress proxy does.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(120);

/// The command line that runs [`run`]. The agent appends the settings.
#[derive(Clone, Debug)]
pub struct Program {
    /// The agent's own binary, even after its file was replaced.
    pub path: PathBuf,
    pub args: Vec<String>,
}

/// Runs the process, on a thread without a runtime. `agent_lock` is the file in the run directory that agents lock.
pub fn run(settings: &str, agent_lock: &str) -> io::Result<()> {
    let mut standby = Standby::inherit(serde_json::from_str(settings)?, agent_lock)?;
    let result = standby.serve();
    if let Some(server) = standby.server.take() {
        block_on(server.stop())?;
    }
    result
}

struct Standby {
    settings: Settings,
    sockets: Sockets,
    /// `None` while the agent runs, and if it has saved no state. Queries then wait in the sockets.
    server: Option<Server>,
    /// The link to the agent that has started this process. `None` once it has closed.
    agent: Option<UnixStream>,
    /// Reports opens of the agent's lock, and deletions in the directory of the control socket.
    inotify: Inotify,
    listener: UnixListener,
    /// That of the listener's file.
    inode: u64,
    /// Closed after the sockets, since a client may be waiting to bind their address.
    clients: Vec<UnixStream>,
}

impl Standby {
    /// Reads the message of [`control::spawn`].
    fn inherit(settings: Settings, agent_lock: &str) -> io::Result<Standby> {
        let agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut inode = [0; 8];
        let (_, fds) = fd_passing::receive(agent.as_fd(), &mut inode, MsgFlags::empty())?;
        let [udp, tcp, listener] =
            <[OwnedFd; 3]>::try_from(fds).map_err(|_| io::Error::other("the agent has passed no sockets"))?;
        let listener = UnixListener::from(listener);
        listener.set_nonblocking(true)?;
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
        inotify.add_watch(&settings.run_dir.join(agent_lock), AddWatchFlags::IN_OPEN)?;
        inotify.add_watch(&settings.run_dir.join(control::DIR), AddWatchFlags::IN_DELETE)?;
        Ok(Standby {
            settings,
            sockets: Sockets { udp: udp.into(), tcp: tcp.into() },
            server: None,
            agent: Some(agent),
            inotify,
            listener,
            inode: u64::from_ne_bytes(inode),
            clients: Vec::new(),
        })
    }

    /// Returns when the process must exit.
    fn serve(&mut self) -> io::Result<()> {
        while self.owns_control_socket() && self.wait_for_event()? {
            // Before the connections, since an agent connects before it opens the lock.
            let events = self.inotify.read_events().unwrap_or_default();
            while let Ok((client, _)) = self.listener.accept() {
                self.clients.push(client);
            }
            self.clients.retain(|client| control::serve_client(client, &self.sockets));
            let has_agent_stopped = self.agent.take_if(|agent| !control::serve_client(agent, &self.sockets)).is_some();
            if self.is_orphaned() && events.iter().any(|event| event.mask.contains(AddWatchFlags::IN_OPEN)) {
                break;
            }
            if has_agent_stopped {
                self.server = block_on(start_server(&self.settings, &self.sockets))?;
            }
        }
        Ok(())
    }

    fn owns_control_socket(&self) -> bool {
        fs::metadata(control::socket_path(&self.settings.run_dir)).is_ok_and(|file| file.ino() == self.inode)
    }

    fn is_orphaned(&self) -> bool {
        self.agent.is_none() && self.clients.is_empty()
    }

    /// Returns `false` at the [`ORPHAN_TIMEOUT`].
    fn wait_for_event(&self) -> io::Result<bool> {
        let streams = self.agent.iter().chain(&self.clients).map(|stream| stream.as_fd());
        let sources = streams.chain([self.inotify.as_fd(), self.listener.as_fd()]);
        let mut fds: Vec<PollFd<'_>> = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = if self.is_orphaned() {
            PollTimeout::try_from(ORPHAN_TIMEOUT).map_err(io::Error::other)?
        } else {
            PollTimeout::NONE
        };
        match poll(&mut fds, timeout) {
            Ok(ready) => Ok(ready > 0),
            Err(Errno::EINTR) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

async fn start_server(settings: &Settings, sockets: &Sockets) -> Option<Server> {
    let saved = SavedState::load(&settings.data_dir.join("network")).await?;
    let services = saved.services.into_iter().map(Arc::new);
    let slices = saved.slices.into_iter().map(Arc::new);
    let mut index = Index::new(services, slices, saved.namespaces.iter(), saved.nodes.iter());
    index.avoided = failure_detector::saved_verdicts(&settings.run_dir).await;
    let index = Arc::new(RwLock::new(Some(index)));
    Server::start(settings, sockets, index, Arc::default(), Arc::new(settings.open_egress())).await.ok()
}

/// The server has a thread of its own, so no runtime has to outlast the call.
fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work))
}
