//! The error of an engine: a typed cause, on which code decides, and the steps that failed because of it.

use std::{
    fmt::{self, Display, Formatter},
    io,
};

use reqwest::StatusCode;
use utils::OpaqueError;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// `{}` shows the steps and the cause, and `{:#}` also what led to that cause.
#[derive(Debug)]
pub struct Error {
    cause: Box<Cause>,
    /// The innermost first.
    steps: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// Only the user can act on it: a check has failed, or the input is invalid.
    #[error("{0}")]
    Message(String),
    /// The same step may succeed soon, as when a node restarts or a controller has yet to act.
    #[error("{0}")]
    Temporary(String),
    #[error("interrupted")]
    Interrupted,
    /// The request was not sent.
    #[error(
        "the server at {server} is not responding ({}). Check that it is running and reachable",
        reason.to_lowercase()
    )]
    Unreachable { server: String, reason: String },
    #[error("the server at {server} is not responding (no response). Check that it is running and reachable")]
    TimedOut { server: String },
    /// In TLS 1.3, a client learns only after the handshake that its certificate was refused.
    #[error(
        "the connection to {server} was closed ({reason}). If this repeats, the server may refuse the client \
         certificate: see `minik8s kubeconfig`"
    )]
    Disconnected { server: String, reason: String },
    /// The API server has responded with a failure.
    #[error("{server} responded: {message}")]
    Status { server: String, code: StatusCode, message: String },
    /// The kubeconfig's credential plugin has failed.
    #[error("{0}")]
    Credentials(String),
    /// A node or a server does not take this request, and a retry does not change that.
    #[error("{0}")]
    Refused(String),
    #[error("this command's move has expired, or another command has taken it over: run it again")]
    MoveLockLost,
    /// The backup lacks a volume's data. Repeating the restore does not help.
    #[error("{0}")]
    MissingVolume(String),
    /// No known secret opens a snapshot.
    #[error("{0}")]
    NeedsPassphrase(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The error of another crate. See [`Error::library_cause`].
    #[error(transparent)]
    Library(Box<dyn std::error::Error + Send + Sync>),
}

impl Error {
    pub fn message(text: impl Display) -> Error {
        Cause::Message(text.to_string()).into()
    }

    pub fn library(error: impl std::error::Error + Send + Sync + 'static) -> Error {
        Cause::Library(Box::new(error)).into()
    }

    pub fn kind(&self) -> &Cause {
        &self.cause
    }

    /// The error of another crate, if the cause is an `E`.
    pub fn library_cause<E: std::error::Error + 'static>(&self) -> Option<&E> {
        let Cause::Library(error) = self.kind() else { return None };
        error.downcast_ref()
    }

    /// Adds the step that has failed because of this error.
    pub fn context(mut self, step: impl Display) -> Error {
        self.steps.push(step.to_string());
        self
    }

    /// The status with which the API server has refused a request.
    pub fn status(&self) -> Option<StatusCode> {
        match *self.cause {
            Cause::Status { code, .. } => Some(code),
            _ => None,
        }
    }

    /// Why the API server has given no response, if that is the cause.
    pub fn connection_failure(&self) -> Option<&str> {
        match self.kind() {
            Cause::Unreachable { reason, .. } | Cause::Disconnected { reason, .. } => Some(reason),
            Cause::TimedOut { .. } => Some("no response"),
            _ => None,
        }
    }

    /// Whether a step that is safe to repeat should be repeated. All commands share this rule.
    pub fn is_transient(&self) -> bool {
        match *self.cause {
            Cause::Status { code, .. } => code.is_server_error() || code == StatusCode::TOO_MANY_REQUESTS,
            Cause::Temporary(_) => true,
            _ => self.connection_failure().is_some(),
        }
    }

    /// For a refusal that the caller knows to be [temporary](Cause::Temporary).
    pub fn into_temporary(self) -> Error {
        Cause::Temporary(format!("{self:#}")).into()
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for step in self.steps.iter().rev() {
            write!(f, "{step}: ")?;
        }
        if f.alternate() { f.write_str(&utils::with_causes(self.kind())) } else { self.cause.fmt(f) }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}

impl<C: Into<Cause>> From<C> for Error {
    fn from(cause: C) -> Error {
        Error { cause: Box::new(cause.into()), steps: Vec::new() }
    }
}

impl From<String> for Cause {
    fn from(text: String) -> Cause {
        Cause::Message(text)
    }
}

impl From<nix::Error> for Cause {
    fn from(errno: nix::Error) -> Cause {
        Cause::Io(errno.into())
    }
}

/// For the components' errors. This crate does not depend on the components, so that it compiles beside them.
impl<E: OpaqueError<Cause>> From<E> for Cause {
    fn from(error: E) -> Cause {
        Cause::Library(Box::new(error))
    }
}

macro_rules! library_errors {
    ($($error:ty),* $(,)?) => {$(
        impl From<$error> for Cause {
            fn from(error: $error) -> Cause {
                Cause::Library(Box::new(error))
            }
        }
    )*};
}

// The common ones. Others go through `Error::library`.
library_errors!(
    client::Error,
    client::api_reader::ResponseError,
    input::Error,
    input::kubeconfig::Error,
    reqwest::Error,
    std::num::ParseIntError,
    std::num::TryFromIntError,
    std::array::TryFromSliceError,
    tokio::task::JoinError,
    tokio::time::error::Elapsed
);

/// Says which step has failed, or what a missing value means.
pub trait Context<T>: Sized {
    fn with_context<D: Display>(self, step: impl FnOnce() -> D) -> Result<T>;

    fn context(self, step: impl Display) -> Result<T> {
        self.with_context(|| step)
    }
}

impl<T, E: Into<Error>> Context<T> for Result<T, E> {
    fn with_context<D: Display>(self, step: impl FnOnce() -> D) -> Result<T> {
        self.map_err(|error| error.into().context(step()))
    }
}

impl<T> Context<T> for Option<T> {
    fn with_context<D: Display>(self, message: impl FnOnce() -> D) -> Result<T> {
        self.ok_or_else(|| Error::message(message()))
    }
}

/// Returns an error with a [`Cause`], or with a formatted [`Cause::Message`].
#[macro_export]
macro_rules! bail {
    ($format:literal $($arguments:tt)*) => {
        return Err($crate::Error::from(format!($format $($arguments)*)))
    };
    ($cause:expr $(,)?) => {
        return Err($crate::Error::from($cause))
    };
}

/// Like [`bail`], unless a condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($cause:tt)+) => {
        if !$condition {
            $crate::bail!($($cause)+);
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opaque_error_keeps_its_message_and_its_type() {
        #[derive(Debug, PartialEq, thiserror::Error)]
        #[error("locked")]
        struct Locked;
        impl<T> OpaqueError<T> for Locked {}

        let error = Error::from(Locked).context("open the store");
        assert_eq!(error.to_string(), "open the store: locked");
        assert_eq!(error.library_cause::<Locked>(), Some(&Locked));
        assert!(error.library_cause::<io::Error>().is_none());
    }

    #[test]
    fn cause_survives_the_steps_around_it() {
        for (code, is_transient) in [(401, false), (404, false), (409, false), (429, true), (500, true), (503, true)] {
            let code = StatusCode::from_u16(code).unwrap();
            let error = Error::from(Cause::Status { server: "a".into(), code, message: "no".into() });
            let error = error.context("cannot list pods").context("source cluster");
            assert_eq!(error.to_string(), "source cluster: cannot list pods: a responded: no");
            assert_eq!((error.status(), error.is_transient()), (Some(code), is_transient));
        }
    }
}
