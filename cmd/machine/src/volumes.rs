//! The local volumes on a node's disk.

use std::path::Path;

use host::paths::Paths;
use node::volumes::local::{self, VolumeDirectory};
use reporting::Result;

pub fn list(data_dir: &Path) -> Result<Vec<VolumeDirectory>> {
    Ok(local::list(&Paths::new(data_dir).storage())?)
}
