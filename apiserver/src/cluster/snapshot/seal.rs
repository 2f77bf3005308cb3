//! The key with which a command encrypts the snapshot that it downloads. The process around the API server derives it.

use std::sync::Arc;

use api::cluster_api::paths;
use http::HeaderValue;
use kinds::status::Status;

use crate::{Server, cluster::ClusterState, request::query::Query};

/// The response header that has the key.
pub const SEAL_HEADER: &str = "minik8s-snapshot-seal";
const PARAMETER: &str = "seal";

/// Returns the value of [`SEAL_HEADER`]. Blocks.
pub type SealSource = Arc<dyn Fn(SealFormat) -> Result<String, String> + Send + Sync>;

/// The formats in which a snapshot may be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealFormat {
    Any,
    /// For a rollback. See [`api::release_0_3_0`].
    SingleSecret,
}

impl SealFormat {
    /// The path of a snapshot that comes with its key.
    pub fn path(self) -> String {
        format!("{}?{PARAMETER}={}", paths::SNAPSHOT, self.name())
    }

    pub(super) fn requested(query: &Query) -> Result<Option<SealFormat>, Status> {
        let Some(name) = query.get(PARAMETER) else { return Ok(None) };
        let format = [SealFormat::Any, SealFormat::SingleSecret].into_iter().find(|format| format.name() == name);
        format.map(Some).ok_or_else(|| Status::bad_request(format!("{PARAMETER} must be any or single")))
    }

    fn name(self) -> &'static str {
        match self {
            SealFormat::Any => "any",
            SealFormat::SingleSecret => "single",
        }
    }
}

impl Server {
    pub fn register_snapshot_seal(
        &self,
        source: impl Fn(SealFormat) -> Result<String, String> + Send + Sync + 'static,
    ) {
        let _ = self.app.cluster.snapshot_seal.set(Arc::new(source));
    }
}

pub(super) async fn header(cluster: &ClusterState, format: SealFormat) -> Result<HeaderValue, Status> {
    let source = cluster.snapshot_seal.get().cloned();
    let source = source.ok_or_else(|| Status::service_unavailable("the server is still starting"))?;
    let text = utils::spawn_blocking(move || source(format)).await.map_err(Status::internal)?;
    let mut value = HeaderValue::try_from(text.map_err(Status::bad_request)?).map_err(Status::internal)?;
    value.set_sensitive(true);
    Ok(value)
}
