//! How the engines below `cmd/` report to their callers.

pub mod one_line;
pub mod progress;
