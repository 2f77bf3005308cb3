//! The console's own responses: JSON, and failures as a Kubernetes Status.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use reporting::Cause;
use serde_json::{Value, json};

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: StatusCode,
    pub message: String,
}

impl Failure {
    pub fn new(code: StatusCode, message: &str) -> Failure {
        Failure { code, message: message.to_owned() }
    }

    pub fn bad_request(message: &str) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn forbidden(message: &str) -> Failure {
        Failure::new(StatusCode::FORBIDDEN, message)
    }

    pub fn not_found() -> Failure {
        Failure::new(StatusCode::NOT_FOUND, "the console has no such path, or not with this method")
    }

    pub fn bad_gateway(message: &str) -> Failure {
        Failure::new(StatusCode::BAD_GATEWAY, message)
    }

    pub fn to_status(&self) -> Value {
        let reason = self.code.canonical_reason().unwrap_or_default().replace(' ', "");
        json!({
            "apiVersion": "v1", "kind": "Status", "status": "Failure",
            "code": self.code.as_u16(), "reason": reason, "message": self.message,
        })
    }
}

pub fn json(code: StatusCode, body: &Value) -> Response {
    (code, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

impl From<Failure> for Cause {
    fn from(failure: Failure) -> Cause {
        Cause::Message(failure.message)
    }
}
