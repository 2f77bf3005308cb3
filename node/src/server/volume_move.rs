//! Serves the requests of `minik8s volume move`, which arrive on the route of `volume_backup`.

use std::{
    io::{self, Read},
    mem,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use api::{
    volume_move::{MoveRecord, Phase},
    well_known::VOLUME_NODE_LABEL,
};
use client::{ListParams, object};
use files::pass::Pass;
use k8s_openapi::api::core::v1::PersistentVolume;
use shared::storage::is_reclaimable;
use tokio::time::timeout;
use utils::{spawn_blocking, with_causes};
use volume_protocol::{
    moves::{Message, Move, Reply, Request, Sink, SourceStep, TargetStep},
    pipe,
};

use crate::volumes::{
    backup::capture::NodeVolumes,
    local,
    transfer::{
        Error, source,
        target::{self, Target},
        users,
    },
};

const API_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a final pass waits for the last container, which may stop after its pod's object is gone.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CHUNK_BYTES: usize = 256 << 10;
/// Keeps the client's progress current while little has changed.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the last message of the response.
pub async fn serve(
    node: Arc<NodeVolumes>,
    request: Request,
    mut input: pipe::Reader,
    response: pipe::Sender,
) -> Message {
    let result: Result<Reply, Error> = async move {
        let assigned = timeout(API_TIMEOUT, assigned_volumes(&node, &request)).await;
        let assigned = assigned.map_err(|_| Error::Api("timed out".to_owned()))??;
        let work = move || -> Result<Reply, Error> {
            let mut output = Output { response, chunk: Vec::new(), flushed_at: Instant::now() };
            let reply = run(&node, &request, &assigned, &mut input, &mut |message, data| output.send(&message, data))?;
            output.flush()?;
            Ok(reply)
        };
        spawn_blocking(work).await.map_err(io::Error::other)?
    }
    .await;
    result.map(Message::End).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to transfer a volume");
        if error.is_transient() {
            Message::TransientError(error.to_string())
        } else {
            Message::Error(error.to_string())
        }
    })
}

/// Returns this node's PersistentVolumes with the request's handle. A cache might not have the hold or the switch yet.
async fn assigned_volumes(node: &NodeVolumes, request: &Request) -> Result<Vec<PersistentVolume>, Error> {
    let (Request::Source(request, _) | Request::Target(request, _)) = request else { return Ok(Vec::new()) };
    // Before that, a volume in use would look unused.
    node.pods.synced().await;
    let params = ListParams::labels(format!("{VOLUME_NODE_LABEL}={}", node.name));
    let list = node.client.list::<PersistentVolume>("", &params).await;
    let mut volumes = list.map_err(|error| Error::Api(with_causes(&error)))?.items;
    volumes.retain(|volume| local::handle(volume) == Some(request.volume.handle.as_str()));
    Ok(volumes)
}

fn run(
    node: &NodeVolumes,
    request: &Request,
    assigned: &[PersistentVolume],
    input: &mut dyn Read,
    sink: &mut Sink<'_>,
) -> Result<Reply, Error> {
    let is_assigned = !assigned.is_empty();
    let mut kept: Option<PathBuf> = None;
    match request {
        Request::Usage { handle } => return source::usage(&node.storage, handle),
        Request::Space => return target::space(&node.storage, &node.eviction),
        Request::Source(request, SourceStep::Send(pass)) => {
            if *pass == Pass::Final {
                wait_until_unused(node, request, assigned)?;
            }
            source::send(&node.storage, request, *pass, input, sink)?;
        }
        Request::Source(request, SourceStep::Delete) => {
            kept = source::delete(&node.storage, request, is_assigned)?;
            tracing::info!(volume = request.volume.handle, ?kept, "moved a volume to another node");
        }
        Request::Source(request, SourceStep::Abort) => {
            // If the source is lost, the command must not go on to delete the target's copy.
            if assigned.iter().any(|volume| !is_reclaimable(volume)) {
                source::directory(&node.storage, &request.volume.handle)?;
            }
            source::abort(&node.storage, request)?;
        }
        Request::Target(request, step) => {
            let target = Target::new(&node.storage, &node.eviction, &node.replicas, request)?;
            match *step {
                TargetStep::Begin { volume_bytes } => target.begin(volume_bytes, is_assigned)?,
                TargetStep::Index => target.index(sink)?,
                TargetStep::Receive(pass) => target.receive(pass, input)?,
                TargetStep::Commit => kept = target.commit(is_assigned)?,
                TargetStep::Confirm => target.confirm(is_assigned)?,
                TargetStep::Abort => kept = target.abort(is_assigned)?,
            }
        }
    }
    Ok(Reply { kept: kept.map(|dir| dir.display().to_string()), ..Reply::default() })
}

/// Fails unless this move holds the volume, and no pod can write to it until the hold ends.
fn wait_until_unused(node: &NodeVolumes, request: &Move, assigned: &[PersistentVolume]) -> Result<(), Error> {
    let is_holder = |id: Option<String>| id.as_ref() == Some(&request.holder.id);
    let is_held = |volume: &&PersistentVolume| {
        let record = volume.metadata.annotations.as_ref().and_then(MoveRecord::in_annotations);
        record.is_some_and(|record| record.id == request.id && record.phase == Phase::Held && is_holder(record.holder))
    };
    let held = assigned.iter().find(is_held).ok_or(Error::WrongPhase)?;
    let handle = &request.volume.handle;
    let admitted = users::fence(&local::directory(&node.storage, handle)?, object::revision(held));
    let dir = source::directory(&node.storage, handle)?;
    let started = Instant::now();
    while let Some(pod) = users::find(node, &request.volume, &dir, &admitted)? {
        if started.elapsed() > STOP_TIMEOUT {
            return Err(Error::InUse(pod));
        }
        std::thread::sleep(STOP_POLL_INTERVAL);
    }
    Ok(())
}

/// Sends chunks of whole messages, so that a heartbeat or an error can follow any of them.
struct Output {
    response: pipe::Sender,
    chunk: Vec<u8>,
    flushed_at: Instant,
}

impl Output {
    fn send(&mut self, message: &Message, payload: &[u8]) -> io::Result<()> {
        self.chunk.extend_from_slice(&message.encode());
        self.chunk.extend_from_slice(payload);
        if self.chunk.len() >= CHUNK_BYTES || self.flushed_at.elapsed() >= FLUSH_INTERVAL {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flushed_at = Instant::now();
        if self.chunk.is_empty() {
            return Ok(());
        }
        self.response.blocking_send(mem::take(&mut self.chunk).into()).map_err(|_| pipe::connection_lost())
    }
}
