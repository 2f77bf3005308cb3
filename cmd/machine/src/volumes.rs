//! The local volumes on a node's disk.

use std::path::Path;

use anyhow::Result;
use node::{
    paths::Paths,
    volumes::{local, local::VolumeDirectory},
};

pub fn list(data_dir: &Path) -> Result<Vec<VolumeDirectory>> {
    Ok(local::list(&Paths::new(data_dir).storage())?)
}
