//! Why a container did not start, and how that is reported.

use std::io;

use client::events::EventNote;
use host::paths::UnsafeName;
use nix::errno::Errno;
use tokio::task::JoinError;
use utils::with_causes;

use crate::{podenv::env::ConfigError, volumes::VolumeError};

#[derive(Debug, thiserror::Error)]
pub enum StartFailure {
    #[error(transparent)]
    Config(#[from] ContainerConfigError),
    /// The runtime failed to create the container, for a reason that may pass.
    #[error("{0}")]
    Create(String),
    /// The command could not be started: the container counts as ended with code 128.
    #[error("{0}")]
    StartError(String),
    /// It runs, but its post-start hook failed.
    #[error("{0}")]
    Hook(String),
    #[error("the sandbox is gone")]
    NoSandbox,
    #[error("the image is gone")]
    NoImage,
}

/// Why a container's spec could not be built.
#[derive(Debug, thiserror::Error)]
pub enum ContainerConfigError {
    #[error("cannot set service variables: no API server has listed the Services yet")]
    ServicesNotListed,
    /// A device plugin or DRA driver failed.
    #[error("{0}")]
    Devices(String),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The pod refers to something that is missing, or asks for something that is invalid.
    #[error(transparent)]
    Spec(#[from] ConfigError),
    #[error(transparent)]
    Path(#[from] UnsafeName),
    #[error("prepare the container's files: {0}")]
    Files(io::Error),
    #[error("internal error: {0}")]
    Panicked(JoinError),
}

impl StartFailure {
    /// Classifies a create error. Spec errors are retried. Errors from the pod's shim process, such as a missing
    /// command, count as a failed run; otherwise they would never count toward a Job's `backoffLimit`.
    pub fn from_create(error: runtime::Error) -> StartFailure {
        match error {
            runtime::Error::NoSandbox { .. } => StartFailure::NoSandbox,
            runtime::Error::NoImage(_) => StartFailure::NoImage,
            runtime::Error::Invalid { message, .. } => ContainerConfigError::Spec(ConfigError(message)).into(),
            runtime::Error::Shim { message, .. } => StartFailure::StartError(message),
            error @ (runtime::Error::Io { .. }
            | runtime::Error::Image(_)
            | runtime::Error::Command { .. }
            | runtime::Error::Timeout { .. }) => StartFailure::Create(with_causes(&error)),
        }
    }

    /// Classifies an error from starting a container that was created.
    pub fn from_start(error: runtime::Error) -> StartFailure {
        match error {
            runtime::Error::NoSandbox { .. } => StartFailure::NoSandbox,
            runtime::Error::Shim { message, .. } => StartFailure::StartError(message),
            error => StartFailure::StartError(with_causes(&error)),
        }
    }

    /// Adds the likely cause of an `exec format error`.
    pub fn with_architecture(self, foreign: Option<&str>) -> StartFailure {
        match (self, foreign) {
            (StartFailure::StartError(message), Some(name))
                if message.ends_with(&Errno::ENOEXEC.desc().to_lowercase()) =>
            {
                StartFailure::StartError(format!("{message}; the image is built for {name:.20}, unlike this node"))
            }
            (failure, _) => failure,
        }
    }

    /// Returns the event for the failure. A lost sandbox or image has none, since it is replaced.
    pub fn event(&self) -> Option<EventNote> {
        match self {
            StartFailure::Config(_) | StartFailure::Create(_) | StartFailure::StartError(_) => {
                Some(EventNote::warning("Failed", format!("Error: {self}")))
            }
            StartFailure::Hook(_) => {
                Some(EventNote::warning("FailedPostStartHook", format!("PostStartHook failed: {self}")))
            }
            StartFailure::NoSandbox | StartFailure::NoImage => None,
        }
    }

    /// Whether the failure counts in the metric of failed container starts.
    pub fn is_container_error(&self) -> bool {
        matches!(self, StartFailure::Config(_) | StartFailure::Create(_) | StartFailure::StartError(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_create_errors() {
        let subject = || "u/c-0".to_owned();
        let message = "exec: \"x\": nowhere";
        let shim = runtime::Error::Shim { operation: "create", subject: subject(), message: message.to_owned() };
        assert!(matches!(StartFailure::from_create(shim), StartFailure::StartError(found) if found == message));
        let invalid =
            StartFailure::from_create(runtime::Error::Invalid { subject: subject(), message: "no user".to_owned() });
        assert!(matches!(invalid, StartFailure::Config(_)));
        assert_eq!(invalid.to_string(), "no user");
        let no_image = StartFailure::from_create(runtime::Error::NoImage("i".to_owned()));
        assert!(matches!(no_image, StartFailure::NoImage));
        let no_sandbox = StartFailure::from_create(runtime::Error::NoSandbox { uid: "u".to_owned() });
        assert!(matches!(no_sandbox, StartFailure::NoSandbox));
    }

    #[test]
    fn variant_determines_the_event() {
        let files = ContainerConfigError::Files(io::Error::other("disk full"));
        for (failure, expected) in [
            (StartFailure::Config(files), Some("Failed: Error: prepare the container's files: disk full")),
            (StartFailure::Create("timed out".to_owned()), Some("Failed: Error: timed out")),
            (StartFailure::Hook("exit 1".to_owned()), Some("FailedPostStartHook: PostStartHook failed: exit 1")),
            (StartFailure::NoSandbox, None),
        ] {
            let event = failure.event().map(|note| format!("{}: {}", note.reason, note.message));
            assert_eq!(event.as_deref(), expected);
        }
    }
}
