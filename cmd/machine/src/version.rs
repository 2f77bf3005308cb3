//! The version of this build.

/// Identifies a build. The package version alone does not: many commits share it.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("BUILD_COMMIT"));

pub const COMMIT: &str = env!("BUILD_COMMIT");
