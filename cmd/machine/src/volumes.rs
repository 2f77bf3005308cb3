//! The local volumes on a node's disk.

use std::path::Path;

use node::{
    paths::Paths,
    volumes::local::{self, VolumeDirectory},
};
use reporting::Result;

pub fn list(data_dir: &Path) -> Result<Vec<VolumeDirectory>> {
    Ok(local::list(&Paths::new(data_dir).storage())?)
}
