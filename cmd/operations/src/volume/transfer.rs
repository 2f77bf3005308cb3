//! Transfers a volume between two nodes for `minik8s volume move`. Every step can be repeated.

use std::{
    io::{self, Read, Write},
    sync::{Arc, atomic::Ordering},
};

use admin_client::AdminClient;
pub use files::pass::Pass;
use reporting::{Cause, Context, Error, Progress, Reporter, Result, ensure};
use reqwest::Body;
use utils::text::{printable, size};
use volume_protocol::{
    Frame, Volume,
    moves::{MAX_INDEX_BYTES, Message, Move, Reply, Request, SourceStep, TargetStep},
    pipe,
};

use super::lock::Lock;
use crate::node_client::NodeClient;

/// Of a text that a node has sent.
const MAX_MESSAGE_CHARS: usize = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

/// What volumes may take on a node, while it stays clear of its eviction thresholds.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
    pub has_quotas: bool,
}

pub struct Transfer<'a> {
    pub server: &'a AdminClient,
    pub reporter: &'a Reporter,
    pub(super) lock: &'a Lock<'a>,
    pub from: &'a str,
    pub to: &'a str,
    pub namespace: &'a str,
    pub claim: &'a str,
    pub handle: &'a str,
}

pub async fn usage(server: &AdminClient, node: &str, handle: &str) -> Result<Usage> {
    let client = NodeClient { server, node };
    check_version(&client).await?;
    let reply = ask(&client, Request::Usage { handle: handle.to_owned() }).await?;
    Ok(Usage { bytes: reply.bytes, inodes: reply.inodes })
}

pub async fn space(server: &AdminClient, node: &str) -> Result<Space> {
    let client = NodeClient { server, node };
    check_version(&client).await?;
    let reply = ask(&client, Request::Space).await?;
    Ok(Space { bytes: reply.bytes, inodes: reply.inodes, has_quotas: reply.has_quotas })
}

impl Space {
    /// Subtracts a volume, or says why it does not fit.
    pub fn take(&mut self, usage: Usage, capacity_bytes: u64) -> Result<()> {
        let needed = size(usage.bytes);
        ensure!(
            usage.bytes <= self.bytes,
            "not enough disk space: it has {needed}, and only {} are free above the eviction threshold",
            size(self.bytes)
        );
        ensure!(
            usage.inodes <= self.inodes,
            "it has {} files, and only {} inodes are free above the eviction threshold",
            usage.inodes,
            self.inodes
        );
        ensure!(
            !self.has_quotas || usage.bytes <= capacity_bytes,
            "it has {needed}, and the node enforces its capacity of {}: expand the claim first",
            size(capacity_bytes)
        );
        self.bytes -= usage.bytes;
        self.inodes -= usage.inodes;
        Ok(())
    }
}

impl Transfer<'_> {
    /// Must precede the first pass. Includes [`Transfer::reopen`].
    pub async fn begin(&self) -> Result<()> {
        let volume_bytes = usage(self.server, self.from, self.handle).await?.bytes;
        check_version(&self.target()).await?;
        self.on_target(TargetStep::Begin { volume_bytes }).await.map(drop)
    }

    /// Takes back a commit, if any, so that another pass can follow.
    pub async fn reopen(&self) -> Result<()> {
        self.on_target(TargetStep::Begin { volume_bytes: 0 }).await.map(drop)
    }

    /// Relays the target's index to the source, and the source's changes to the target. Returns the bytes of data sent.
    pub async fn pass(&self, pass: Pass, progress: &Progress) -> Result<u64> {
        let source = self.source();
        let target = self.target();
        let index_request = encode(Request::Target(self.subject(), TargetStep::Index));
        let send_request = encode(Request::Source(self.subject(), SourceStep::Send(pass)));
        let (_, send_request) = stream(&target, index_request.into(), send_request, append_index).await?;

        let (sender, chunks) = pipe::outgoing();
        // Stays open to the end, so that the source's error is reported and not the target's about a short stream.
        let body = sender.clone();
        body.send(encode(Request::Target(self.subject(), TargetStep::Receive(pass))).into())
            .await
            .map_err(Error::library)?;
        let mut out = pipe::writer(sender);
        let done = Arc::clone(&progress.done);
        let relay = move |sent: &mut u64, message: &Message, payload: &[u8]| {
            if let Message::Progress(bytes) = message {
                done.fetch_add(*bytes, Ordering::Relaxed);
                return Ok(());
            }
            *sent += payload.len() as u64;
            out.write_all(&message.encode())?;
            out.write_all(payload)?;
            if matches!(message, Message::Heartbeat | Message::End(_)) { out.flush() } else { Ok(()) }
        };
        let send = async {
            match stream(&source, send_request.into(), 0, relay).await {
                // The target's error follows, and says more.
                Err(error) if body.is_closed() => Ok(Err(error)),
                result => result.map(Ok),
            }
        };
        let (sent, _) = tokio::try_join!(send, stream(&target, Body::wrap_stream(chunks), (), ignore))?;
        sent.map(|(_, bytes)| bytes)
    }

    /// Puts the verified copy in place. Returns where the target keeps an older copy that it had.
    pub async fn commit(&self) -> Result<Option<String>> {
        self.on_target(TargetStep::Commit).await
    }

    /// Fails unless the PersistentVolume and its data are on the target.
    pub async fn delete_source(&self) -> Result<()> {
        self.on_target(TargetStep::Confirm).await.context("the source is kept until the target confirms its copy")?;
        if let Some(dir) = self.on_source(SourceStep::Delete).await? {
            let reason = "it changed after the final pass, is read-only, a symlink or a mount point, or is \
                          used by another volume";
            self.warn_kept(self.from, &dir, reason);
        }
        Ok(())
    }

    pub async fn abort_source(&self) -> Result<()> {
        self.on_source(SourceStep::Abort).await.map(drop)
    }

    pub async fn abort_target(&self) -> Result<()> {
        if let Some(dir) = self.on_target(TargetStep::Abort).await? {
            self.warn_kept(self.to, &dir, "pods may have written to it");
        }
        Ok(())
    }

    fn warn_kept(&self, node: &str, dir: &str, reason: &str) {
        self.reporter.warning(format!("{}/{}: kept {dir} on node {node}, since {reason}", self.namespace, self.claim));
    }

    async fn on_source(&self, step: SourceStep) -> Result<Option<String>> {
        let reply = ask(&self.source(), Request::Source(self.subject(), step)).await?;
        Ok(reply.kept.map(|dir| printable(&dir, MAX_MESSAGE_CHARS)))
    }

    async fn on_target(&self, step: TargetStep) -> Result<Option<String>> {
        let reply = ask(&self.target(), Request::Target(self.subject(), step)).await?;
        Ok(reply.kept.map(|dir| printable(&dir, MAX_MESSAGE_CHARS)))
    }

    fn source(&self) -> NodeClient<'_> {
        NodeClient { server: self.server, node: self.from }
    }

    fn target(&self) -> NodeClient<'_> {
        NodeClient { server: self.server, node: self.to }
    }

    fn subject(&self) -> Move {
        let volume = Volume { handle: self.handle.into(), namespace: self.namespace.into(), claim: self.claim.into() };
        Move { id: self.lock.record.id.clone(), volume, holder: self.lock.next_request() }
    }
}

async fn check_version(client: &NodeClient<'_>) -> Result<()> {
    client.version().await.map(drop).map_err(|error| connection_error(client, &error))
}

async fn ask(client: &NodeClient<'_>, request: Request) -> Result<Reply> {
    stream(client, encode(request).into(), (), ignore).await.map(|(reply, ())| reply)
}

/// Sends a request, and folds the messages of the response into `state`, on a blocking thread.
async fn stream<T: Send + 'static>(
    client: &NodeClient<'_>,
    body: Body,
    mut state: T,
    mut visit: impl FnMut(&mut T, &Message, &[u8]) -> io::Result<()> + Send + 'static,
) -> Result<(Reply, T)> {
    let node = client.node.to_owned();
    let read = move |input: &mut dyn Read| -> io::Result<Result<(Reply, T)>> {
        let mut payload = Vec::new();
        loop {
            let message = Message::read(input, &mut payload)?;
            if let Message::Error(text) | Message::TransientError(text) = &message {
                let is_transient = matches!(message, Message::TransientError(_));
                return Ok(Err(node_error(&node, text, is_transient)));
            }
            visit(&mut state, &message, &payload)?;
            if let Message::End(reply) = message {
                return Ok(Ok((reply, state)));
            }
        }
    };
    client.call(body, read).await.map_err(|error| connection_error(client, &error))?
}

fn append_index(request: &mut Vec<u8>, message: &Message, payload: &[u8]) -> io::Result<()> {
    request.extend_from_slice(&message.encode());
    request.extend_from_slice(payload);
    if request.len() > MAX_INDEX_BYTES { Err(io::Error::other("its index is too large")) } else { Ok(()) }
}

fn ignore(_: &mut (), _: &Message, _: &[u8]) -> io::Result<()> {
    Ok(())
}

fn encode(request: Request) -> Vec<u8> {
    Frame::Request(volume_protocol::Request::Move(request)).encode()
}

fn connection_error(client: &NodeClient<'_>, error: &Error) -> Error {
    node_error(client.node, &format!("{error:#}"), !matches!(error.kind(), Cause::Refused(_) | Cause::Credentials(_)))
}

fn node_error(node: &str, text: &str, is_transient: bool) -> Error {
    let message = format!("node {node}: {}", printable(text, MAX_MESSAGE_CHARS));
    Error::from(if is_transient { Cause::Temporary(message) } else { Cause::Refused(message) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_of_a_group_share_the_space() {
        for (bytes, inodes, has_quotas, expected) in [
            (5, 5, false, [true, true]),
            (6, 1, false, [true, false]),
            (1, 6, false, [true, false]),
            (5, 1, true, [false, false]),
        ] {
            let mut space = Space { bytes: 10, inodes: 10, has_quotas };
            assert_eq!([(); 2].map(|()| space.take(Usage { bytes, inodes }, 4).is_ok()), expected);
        }
    }
}
