//! `-o json` of the commands that change something: `docs/reference/cli-conventions.md`.

use anyhow::Result;
use reqwest::StatusCode;
use serde_json::{Value, json};

use super::{
    flags::{ChangeOutput, IgnoreNotFound, Output},
    output::{self, outln},
    terminal::terminal,
};

/// A command that has yet to print its result.
#[must_use]
pub struct Change(Output);

impl ChangeOutput {
    /// Call it before anything is printed. With `-o json`, the command's text then goes to standard error.
    pub fn begin(self) -> Change {
        if self.output == Output::Json {
            output::reserve_stdout();
        }
        Change(self.output)
    }
}

impl Change {
    /// `details` is an object with the further keys of the result.
    pub fn finish(self, is_changed: bool, details: Value) -> Result<()> {
        match self.0 {
            Output::Text => Ok(()),
            Output::Json => output::json(&to_json(is_changed, details)),
        }
    }

    /// For a result that must appear only once, such as a token: as `line`, or else in the JSON.
    pub fn finish_with_line(self, line: &str, details: Value) -> Result<()> {
        if self.0 == Output::Text {
            outln!("{line}");
        }
        self.finish(true, details)
    }

    /// For an operation that records its changes with [`terminal`].
    pub fn finish_operation(self) -> Result<()> {
        self.finish(terminal().has_changes(), json!({}))
    }
}

impl IgnoreNotFound {
    /// Returns `None` for a server's 404, if the flag is set.
    pub fn filter<T>(self, result: reporting::Result<T>) -> reporting::Result<Option<T>> {
        match result {
            Err(error) if self.ignore_not_found && error.status() == Some(StatusCode::NOT_FOUND) => {
                outln!("nothing was changed: {error}");
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

fn to_json(is_changed: bool, details: Value) -> Value {
    let mut object = serde_json::Map::new();
    object.insert("changed".to_owned(), is_changed.into());
    if let Value::Object(details) = details {
        object.extend(details);
    }
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use reporting::{Cause, Error};

    use super::*;

    #[test]
    fn only_not_found_is_ignored_and_only_on_request() {
        let failure = |code: StatusCode| -> reporting::Result<()> {
            Err(Error::from(Cause::Status { server: "a".to_owned(), code, message: "no".to_owned() }))
        };
        let filter = |ignore_not_found: bool, code| IgnoreNotFound { ignore_not_found }.filter(failure(code));
        assert!(matches!(filter(true, StatusCode::NOT_FOUND), Ok(None)));
        assert!(filter(true, StatusCode::FORBIDDEN).is_err());
        assert!(filter(false, StatusCode::NOT_FOUND).is_err());
    }
}
