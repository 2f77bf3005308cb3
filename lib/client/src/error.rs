//! Client errors, with predicates like those of apimachinery's `errors` package.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;

pub type Result<T> = std::result::Result<T, Error>;

/// A failed API request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server responded with a failure `Status`.
    #[error("{}", status_text(.0))]
    Api(Box<Status>),
    /// No response arrived, or it was cut off.
    #[error("{operation}: no response from the API server")]
    Transport { operation: String, source: Box<dyn std::error::Error + Send + Sync> },
    /// The response does not have the expected format.
    #[error("{operation}: cannot decode the response")]
    Decode { operation: String, source: serde_json::Error },
    /// The request cannot be built, because of an invalid URL, certificate or name.
    #[error("{operation}")]
    Invalid { operation: String, source: Box<dyn std::error::Error + Send + Sync> },
}

impl Error {
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Api(status) => Some(status),
            Error::Transport { .. } | Error::Decode { .. } | Error::Invalid { .. } => None,
        }
    }

    fn has_code_and_reason(&self, code: i32, reason: &str) -> bool {
        self.status().is_some_and(|s| s.code == Some(code) && s.reason.as_deref() == Some(reason))
    }

    pub fn is_not_found(&self) -> bool {
        self.has_code_and_reason(404, "NotFound")
    }

    /// Another client wrote the object first. Read it again and retry.
    pub fn is_conflict(&self) -> bool {
        self.has_code_and_reason(409, "Conflict")
    }

    pub fn is_already_exists(&self) -> bool {
        self.has_code_and_reason(409, "AlreadyExists")
    }

    /// The requested revision is compacted. List again.
    pub fn is_expired(&self) -> bool {
        self.status().is_some_and(|s| s.code == Some(410))
    }

    /// The requested revision does not exist yet. For a revision seen earlier, this means that the store was restored
    /// from a snapshot. List again.
    pub fn is_revision_too_large(&self) -> bool {
        let causes = self.status().and_then(|s| s.details.as_ref()?.causes.as_ref());
        causes.into_iter().flatten().any(|c| c.reason.as_deref() == Some("ResourceVersionTooLarge"))
    }

    /// The server is up but rejects the request until an operator intervenes, for example because it cannot decrypt an
    /// object or a permission is missing.
    pub fn needs_operator(&self) -> bool {
        let code = self.status().and_then(|s| s.code);
        // Expired, throttled, unavailable and timed out: these pass without intervention.
        code.is_some_and(|code| !matches!(code, 410 | 429 | 503 | 504)) && !self.is_revision_too_large()
    }

    /// The server was unreachable or overloaded, so the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Transport { .. } => true,
            Error::Api(status) => status.code.is_some_and(|c| c == 429 || c >= 500),
            Error::Decode { .. } | Error::Invalid { .. } => false,
        }
    }
}

fn status_text(status: &Status) -> String {
    match (&status.message, &status.reason, status.code) {
        (Some(message), _, _) if !message.is_empty() => message.clone(),
        (_, Some(reason), _) => reason.clone(),
        (_, None, Some(code)) => format!("the API server responded with status {code}"),
        (_, None, None) => "the API server rejected the request without a reason".to_owned(),
    }
}
