//! Depends on every library of the workspace, and is a dev-dependency of every crate.
//!
//! Cargo enables a library's features for the selected packages only. Without this crate, `cargo test -p store` would
//! compile tokio, hyper and all that uses them again, with fewer features than `cargo test --workspace`. Release builds
//! do not use it. `e2e/tests/tidy` checks that the list is complete.
