//! Transfers volumes to and from a node, through the API server's node proxy.

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use admin_client::{AdminClient, Transport};
use backup::Reader;
use files::Visitor;
use futures_util::{StreamExt, TryStreamExt};
use reporting::{Cause, Context, Reporter, Result, bail, ensure};
use reqwest::{Body, Method, StatusCode};
use serde_json::Value;
use tokio::time::timeout;
use utils::spawn_blocking;
use volume_protocol::{
    Frame, Request, Summary,
    handle::Handle,
    pipe::{self, Chunks},
};

use crate::backup::{entries, manifest::SavedVolume};

/// A working node sends heartbeats. Longer than the server's own timeouts, whose errors say more.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub struct NodeClient<'a> {
    pub server: &'a AdminClient,
    pub node: &'a str,
}

impl NodeClient<'_> {
    /// Sends a request, and reads the response on a blocking thread. Dropping the future makes those reads fail.
    pub async fn call<T: Send + 'static>(
        &self,
        body: Body,
        read: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut chunks = self.open(body).await?;
        let (mut input, feed) = pipe::incoming(&mut chunks, STALL_TIMEOUT);
        let (result, ()) = tokio::join!(spawn_blocking(move || read(&mut input)), feed);
        Ok(result??)
    }

    pub async fn status(&self, volume: &SavedVolume) -> Result<Summary> {
        let handle = volume.id().handle;
        if !matches!(Handle::parse(&handle), Handle::Local(_)) {
            self.check_current().await?;
        }
        self.status_of(handle).await
    }

    /// Fails for a node that knows only the volumes of the local provisioner. See `api::release_0_3_0`.
    pub async fn check_current(&self) -> Result<()> {
        let outdated = || Cause::Refused("its release reads only volumes of the local provisioner: upgrade it".into());
        ensure!(self.version().await? >= volume_protocol::VERSION, outdated());
        Ok(())
    }

    /// Returns the node's [`volume_protocol::VERSION`], which is in the status of any volume, also a missing one.
    pub async fn version(&self) -> Result<u32> {
        Ok(self.status_of("none".to_owned()).await?.version)
    }

    /// Refuses a node that is too old. Every operation begins with this.
    pub async fn status_of(&self, handle: String) -> Result<Summary> {
        let status = timeout(STALL_TIMEOUT, self.ask(Request::Status { handle })).await;
        let status = status.ok().context("the node does not respond")??;
        let too_old = || Cause::Refused("the node's release is too old for this command: upgrade it".to_owned());
        ensure!(status.version >= volume_protocol::MIN_VERSION, too_old());
        Ok(status)
    }

    /// Sends a request that has no files in either direction.
    pub async fn ask(&self, request: Request) -> Result<Summary> {
        self.call(Frame::Request(request).encode().into(), read_summary).await
    }

    /// Replaces the volume's directory if `status` says that it exists.
    pub async fn restore(
        &self,
        reader: &Arc<Reader>,
        volume: &SavedVolume,
        status: Summary,
        reporter: &Reporter,
    ) -> Result<Summary> {
        let progress = reporter.progress(&format!("restoring {volume}"), volume.bytes);
        let request = Request::Restore(volume.restore_request(status.exists));
        let (reader, volume, done) = (Arc::clone(reader), volume.clone(), Arc::clone(&progress.done));
        self.upload(request, move |visit| entries::load(&reader, &volume, &done, visit)).await
    }

    /// Sends a request, and the entries that `produce` visits on a blocking thread. The node sees a complete stream
    /// only if `produce` succeeds.
    pub async fn upload(
        &self,
        request: Request,
        produce: impl FnOnce(&mut Visitor<'_>) -> io::Result<()> + Send + 'static,
    ) -> Result<Summary> {
        let (sender, chunks) = pipe::outgoing();
        // Holds the body open, so that the producer's error is reported and not the node's about a short stream.
        let body = sender.clone();
        let upload = spawn_blocking(move || {
            let mut out = pipe::writer(sender);
            out.write_all(&Frame::Request(request).encode())?;
            produce(&mut |entry, content| volume_protocol::write_entry(entry, content, &mut out))?;
            out.write_all(&Frame::End(Summary::default()).encode())?;
            out.flush()
        });
        let producer_error = async move { upload.await.ok()?.err().filter(|_| !body.is_closed()) };
        tokio::select! {
            result = self.call(Body::wrap_stream(chunks), read_summary) => result,
            Some(error) = producer_error => Err(error.into()),
        }
    }

    async fn open(&self, body: Body) -> Result<Chunks> {
        let path = format!("/api/v1/nodes/{}/proxy{}", self.node, volume_protocol::PATH);
        let request = self.server.with_transport(Transport::Streams).request(Method::POST, &path).body(body);
        let response = timeout(STALL_TIMEOUT, request.send()).await.ok().context("the node does not respond")??;
        let status = response.status();
        if status.is_success() {
            return Ok(response.bytes_stream().map_err(io::Error::other).boxed());
        }
        let body: Value = serde_json::from_slice(&response.bytes().await?).unwrap_or_default();
        let message = body["message"].as_str().unwrap_or(status.as_str());
        if status == StatusCode::FORBIDDEN {
            bail!(Cause::Refused(message.to_owned()));
        }
        bail!("{message}")
    }
}

fn read_summary(input: &mut dyn Read) -> io::Result<Summary> {
    volume_protocol::read_entries(input, &mut |_, _| Err(io::Error::other("the node sent an unexpected file")))
}
