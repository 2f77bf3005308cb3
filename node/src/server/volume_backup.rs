//! Sends volumes to `minik8s backup`, and receives restored and imported ones.
//!
//! The route takes only POST, which an API server forwards only for administrators.

use std::{io, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use api::pod::is_terminal;
use axum::{Router, body::Body, extract::State, routing::post};
use files::{epoch::Epoch, walk};
use futures_util::{StreamExt, TryStreamExt};
use host::disk_health::DiskFaults;
use tokio::{sync::watch, time::timeout};
use utils::spawn_blocking;
use volume_protocol::{Frame, Limits, Request, Restore, Summary, Volume, pipe, saved_files::SavedFiles};

use super::{KubeletState, volume_move};
use crate::volumes::{
    backup::{
        Error,
        capture::{Capture, NodeVolumes},
        difference::find_difference,
        location::{Location, unless_stalled},
        new_files,
        unpack::{Unpacker, has_data},
    },
    local,
    transfer::marker,
};

/// Heartbeats also show the node that a client has gone.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A client may be retrying requests to its repository.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the rest of a failed upload is read, so that the client gets the error and not a reset connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const POD_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

pub fn routes(volumes: Arc<NodeVolumes>) -> Router<KubeletState> {
    Router::new().route(volume_protocol::PATH, post(transfer)).with_state(volumes)
}

/// Responds at once, because a transfer takes longer than the API server waits for headers.
async fn transfer(State(node): State<Arc<NodeVolumes>>, body: Body) -> Body {
    let (response, chunks) = pipe::outgoing_with_timeout(IDLE_TIMEOUT);
    tokio::spawn(async move {
        let mut body = body.into_data_stream().map_err(io::Error::other).fuse().boxed();
        let (input, feed) = pipe::incoming(&mut body, IDLE_TIMEOUT);
        let (result, ()) = tokio::join!(serve(node, input, &response), feed);
        let last = result.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to back up or restore a volume");
            Some(Frame::Error(error.to_string()))
        });
        if let Some(frame) = last {
            let _ = response.send(frame.encode().into()).await;
        }
        let _ = timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.next().await {} }).await;
    });
    Body::from_stream(chunks)
}

/// Returns the last frame of the response. There is none if sending broke off, possibly within a file, or for a
/// move, which has messages of its own.
async fn serve(
    node: Arc<NodeVolumes>,
    mut input: pipe::Reader,
    response: &pipe::Sender,
) -> Result<Option<Frame>, Error> {
    let failed = |message: &str| Error::Transfer(io::Error::other(message));
    let (frame, mut input) = spawn_blocking(move || (Frame::read(&mut input), input)).await?;
    let request = match frame {
        Ok(Frame::Request(request)) => request,
        Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(Error::Transfer(error)),
        _ => return Err(failed("the node does not know this request: use the `minik8s` command of its release")),
    };
    if let Some(fault) = node.disk_faults.borrow().hung_volumes() {
        return Err(failed(&fault));
    }
    let heartbeats = Heartbeats { response, disk_faults: node.disk_faults.clone() };
    // Before that, a volume in use would look unused. A move waits itself, to report a transient error.
    if !matches!(request, Request::Move(_)) {
        timeout(POD_SYNC_TIMEOUT, node.pods.synced()).await.map_err(|_| failed("the node cannot list its pods"))?;
    }
    let summary = match request {
        Request::Status { handle } => Some(status(node, &handle).await?),
        Request::Measure { handle, max_bytes } => {
            Some(heartbeats.during(measure(&node, &handle, max_bytes, response.clone())).await?)
        }
        Request::ListNodeDirs => {
            Some(Summary { node_dirs: spawn_blocking(move || node.list_node_dirs()).await??, ..Summary::default() })
        }
        Request::CaptureWithLimits { volumes, limits } => capture(&node, &volumes, &limits, None, &heartbeats).await?,
        Request::CaptureChanges { volumes, limits } => {
            let saved = read_saved_files(&node, input).await?;
            capture(&node, &volumes, &limits, Some(Arc::new(saved)), &heartbeats).await?
        }
        Request::SendNewFiles { volumes, limits } => {
            let saved = read_saved_files(&node, input).await?;
            let locations = node.locate_all(&volumes).await?;
            let mut out = pipe::writer(response.clone());
            let sent = spawn_blocking(move || send_new_files(&locations, &saved, &limits, &mut out)).await?;
            sent.inspect_err(|error| tracing::warn!(%error, "failed to send a volume"))
                .ok()
                .map(|()| Summary::default())
        }
        Request::Move(request) => {
            let last = heartbeats.during(volume_move::serve(node, request, input, response.clone())).await;
            let _ = response.send(last.encode().into()).await;
            None
        }
        Request::Restore(request) => {
            let client = response.clone();
            let target = node.locate_target(&request.volume.handle).await?;
            let restored = spawn_blocking(move || restore(&node, &request, &target, input, &client));
            let replaced = heartbeats.during(restored).await??;
            Some(Summary { replaced: replaced.map(|dir| dir.display().to_string()), ..Summary::default() })
        }
        Request::Compare { handle } => {
            let dir = move || local::directory(&node.storage, &handle);
            let compare = move || find_difference(&dir()?, &mut input).map_err(Error::Transfer);
            let difference = heartbeats.during(spawn_blocking(compare)).await??;
            Some(Summary { difference, ..Summary::default() })
        }
    };
    Ok(summary.map(Frame::End))
}

async fn status(node: Arc<NodeVolumes>, handle: &str) -> Result<Summary, Error> {
    let location = node.locate_target(handle).await?;
    let watched = location.is_external().then(|| location.dir.clone());
    let read = move |_: &dyn Fn()| {
        let Location { handle, dir, .. } = &location;
        let is_local = location.is_local();
        Ok(Summary {
            exists: dir.try_exists()?,
            has_data: !is_local && has_data(dir)?,
            was_moved_away: is_local && marker::was_moved_away(&node.storage, handle),
            was_moved_here: is_local && marker::was_moved_here(&node.storage, handle),
            version: volume_protocol::VERSION,
            ..Summary::default()
        })
    };
    unless_stalled(watched, read).await?.map_err(Error::Transfer)
}

async fn measure(node: &NodeVolumes, handle: &str, max_bytes: u64, client: pipe::Sender) -> Result<Summary, Error> {
    let dir = node.locate(handle).await?.dir;
    let watched = Some(dir.clone());
    let count = move |progress: &dyn Fn()| {
        walk::exceeds(&dir, max_bytes, &|| {
            progress();
            if client.is_closed() { Err(pipe::connection_lost()) } else { Ok(()) }
        })
    };
    let is_too_large = unless_stalled(watched, count).await?.map_err(Error::Transfer)?;
    Ok(Summary { is_too_large, ..Summary::default() })
}

async fn read_saved_files(node: &NodeVolumes, mut input: pipe::Reader) -> Result<SavedFiles, Error> {
    let storage = node.storage.clone();
    spawn_blocking(move || SavedFiles::read(&mut input, Epoch::current(&storage))).await?.map_err(Error::Transfer)
}

/// Returns `None` if sending broke off.
async fn capture(
    node: &Arc<NodeVolumes>,
    volumes: &[Volume],
    limits: &Limits,
    saved: Option<Arc<SavedFiles>>,
    heartbeats: &Heartbeats<'_>,
) -> Result<Option<Summary>, Error> {
    let mut capture = Capture::new(heartbeats.response.clone());
    let staged = heartbeats.during(capture.stage(node, volumes, limits, saved)).await;
    let log = |error: &Error| tracing::warn!(%error, "failed to send a volume");
    let send = move || (staged.map(|it| capture.send().inspect_err(log).is_ok().then_some(it)), capture);
    let (sent, capture) = spawn_blocking(send).await?;
    let removed = spawn_blocking(move || drop(capture));
    if !matches!(sent, Ok(None)) {
        heartbeats.during(removed).await?;
    }
    sent
}

fn send_new_files(
    locations: &[Location],
    saved: &SavedFiles,
    limits: &Limits,
    out: &mut dyn io::Write,
) -> io::Result<()> {
    for Location { handle, dir, .. } in locations {
        new_files::send(handle, dir, saved, limits, out)?;
    }
    out.flush()
}

fn restore(
    node: &NodeVolumes,
    request: &Restore,
    target: &Location,
    mut input: pipe::Reader,
    client: &pipe::Sender,
) -> Result<Option<PathBuf>, Error> {
    let check_unused = || {
        let volumes = std::slice::from_ref(&request.volume);
        // A pod may run on an external volume that is empty.
        let users = match (request.overwrite, target.is_external()) {
            (true, _) => node.users(volumes),
            (false, true) => node.running_users(volumes),
            (false, false) => Vec::new(),
        };
        for pod in users {
            if !is_terminal(&pod) {
                return Err(Error::pod(&pod, "it uses the volume: scale its workload to zero, or delete it"));
            }
        }
        Ok(())
    };
    check_unused()?;
    if target.is_pod_mount {
        return Err(Error::Transfer(io::Error::other("the volume is reachable only through a running pod")));
    }
    let mut unpacker = if target.is_local() {
        Unpacker::new(&node.storage, request, &node.eviction)?
    } else {
        Unpacker::at(&target.dir, request.overwrite, &node.eviction)?
    };
    volume_protocol::read_entries(&mut input, &mut |entry, content| {
        unpacker.add(entry, content).map_err(io::Error::other)
    })
    .map_err(Error::Transfer)?;
    // A client that has given up on a hung disk has reported a failure.
    let check = || if client.is_closed() { Err(Error::Transfer(pipe::connection_lost())) } else { check_unused() };
    let replaced = unpacker.commit(&check)?;
    tracing::info!(volume = request.volume.handle, ?replaced, "restored a volume from a backup");
    Ok(replaced)
}

struct Heartbeats<'a> {
    response: &'a pipe::Sender,
    disk_faults: watch::Receiver<DiskFaults>,
}

impl Heartbeats<'_> {
    /// Tells the client that `work` goes on, or that it cannot, because a disk hangs. It still awaits `work` then, which
    /// may have hooks to run.
    async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(output) = timeout(HEARTBEAT_INTERVAL, &mut work).await {
                return output;
            }
            let frame = self.disk_faults.borrow().hung_volumes().map_or(Frame::Heartbeat, Frame::Error);
            // Never waits for the client, since pods may be frozen.
            let _ = self.response.try_send(frame.encode().into());
        }
    }
}
