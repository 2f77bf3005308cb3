//! The image store's values and errors.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Access;

/// The part of an image's configuration a container needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`, in the image's order.
    pub env: Vec<String>,
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`; empty is root.
    pub user: String,
    pub stop_signal: String,
    /// Declared volumes; `None` in a record without them.
    pub volumes: Option<Vec<String>>,
    /// An OCI artifact: mountable as a volume, but not runnable.
    pub artifact: bool,
    /// The architecture that it names, unless that is the node's. It may run all the same: cross-built images often name
    /// their builder's, and the host may emulate it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_architecture: Option<String>,
}

/// An image whose layers are all unpacked on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The configuration's digest, `sha256:..`. A container status shows [`Image::repo_digest`] instead.
    pub id: String,
    /// The manifest's digest, `sha256:..`.
    pub digest: String,
    /// The normalized name, `docker.io/library/nginx:latest`; empty once its tag has moved to another image.
    pub reference: String,
    pub config: ImageConfig,
    /// Digests of the layers, lowest first.
    pub layers: Vec<String>,
    /// Compressed bytes.
    pub size: u64,
    /// Which pods may use it without pulling again.
    #[serde(default)]
    pub access: Access,
}

impl Image {
    /// What a container status shows as `imageID`: `docker.io/library/nginx@sha256:..`, or the ID if untagged.
    pub fn repo_digest(&self) -> String {
        match super::Reference::parse(&self.reference) {
            Ok(r) => format!("{}/{}@{}", r.registry, r.repository, self.digest),
            Err(_) => self.id.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PullPolicy {
    Always,
    #[default]
    IfNotPresent,
    Never,
}

/// Credentials for one registry, from a pull secret, a credential provider or the registries file.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Auth {
    Basic {
        username: String,
        password: String,
    },
    Bearer(String),
    /// An identity (refresh) token, which is exchanged for an access token.
    Identity(String),
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Auth::Basic { .. } => "Basic(..)",
            Auth::Bearer(_) => "Bearer(..)",
            Auth::Identity(_) => "Identity(..)",
        })
    }
}

/// An image error. `Clone`, because all waiters of a pull get the same result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The kubelet's `InvalidImageName`.
    #[error(transparent)]
    InvalidName(#[from] shared::image::reference::InvalidName),
    /// The kubelet's `ErrImageNeverPull`.
    #[error(
        "image \"{0}\" is not on this node, or was pulled with credentials that this pod does not have; \
         imagePullPolicy is Never"
    )]
    NeverPull(String),
    /// An endpoint asked for credentials, or rejected them.
    #[error("pull image \"{image}\": {message}")]
    Unauthorized { image: String, message: String },
    /// An endpoint returned another error status. Some report a private image as missing.
    #[error("pull image \"{image}\": {message}")]
    HttpStatus { image: String, message: String },
    /// An HTTPS endpoint does not use TLS. Only one attempt fails with this: the whole pull reports `Pull`.
    #[error("pull image \"{image}\": {message}")]
    NotTls { image: String, message: String },
    /// No endpoint delivered a usable image, for reasons other than access.
    #[error("pull image \"{image}\": {message}")]
    Pull { image: String, message: String },
    /// A download that does not match its digest. It is discarded.
    #[error("image \"{image}\": {}", self.detail())]
    Corrupt { image: String, blob: String, expected: String, got: String },
    /// A malformed or unsafe layer.
    #[error("image \"{image}\": {}", self.detail())]
    Unpack { image: String, layer: String, message: String },
    /// Containers still use the image to be removed.
    #[error("image \"{image}\" is in use by {}: delete these pods first", format_pod_list(.pods))]
    InUse { image: String, pods: Vec<String> },
    #[error("{operation} {path}: {message}")]
    Store { operation: &'static str, path: String, message: String },
}

/// Pod names listed in an in-use error.
const MAX_LISTED_PODS: usize = 5;

fn format_pod_list(names: &[String]) -> String {
    let shown = names.iter().take(MAX_LISTED_PODS).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_LISTED_PODS) {
        0 => shown,
        omitted => format!("{shown} and {omitted} more"),
    }
}

impl<T> utils::OpaqueError<T> for ImageError {}

impl ImageError {
    /// Returns why a pull failed, for messages that already name the image.
    pub fn detail(&self) -> String {
        match self {
            ImageError::Unauthorized { message, .. }
            | ImageError::HttpStatus { message, .. }
            | ImageError::NotTls { message, .. }
            | ImageError::Pull { message, .. } => message.clone(),
            ImageError::Corrupt { blob, expected, got, .. } => {
                format!("layer {blob} is corrupt: expected {expected}, got {got}")
            }
            ImageError::Unpack { layer, message, .. } => format!("unpack layer {layer}: {message}"),
            other => other.to_string(),
        }
    }

    pub fn other_credentials_may_succeed(&self) -> bool {
        matches!(self, ImageError::Unauthorized { .. } | ImageError::HttpStatus { .. })
    }

    pub fn io(operation: &'static str, path: impl AsRef<std::path::Path>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.as_ref().display().to_string();
        move |e| ImageError::Store { operation, path, message: e.to_string() }
    }

    /// Builds the error for a digest mismatch.
    pub(super) fn corrupt(image: &str, blob: &str, expected: &str, got: &str) -> Self {
        let [image, blob, expected, got] = [image, blob, expected, got].map(str::to_owned);
        ImageError::Corrupt { image, blob, expected, got }
    }
}

/// What `gc` may remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcScope {
    /// Blobs and layers no image names, and images whose tag has moved on.
    Unreferenced,
    /// Also every image no container uses.
    Unused,
}

/// What a garbage collection removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcOutcome {
    /// The names of the removed images, or their IDs if untagged.
    pub images: Vec<String>,
    /// Bytes freed.
    pub bytes: u64,
}
