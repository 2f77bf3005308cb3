//! Recorded Kubernetes responses, for replay without a reference cluster.

use std::{
    fs,
    io::{Read, Write},
    path::Path,
};

use anyhow::{Context, Result};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{request::Request, response::NormalizedResponse};

#[derive(Deserialize, Serialize)]
pub struct Record {
    /// The objects that existed during the recording.
    pub objects: Vec<Value>,
    pub answers: Vec<(Request, NormalizedResponse)>,
}

/// Reads a file of compressed JSON.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let mut json = String::new();
    GzDecoder::new(fs::File::open(path).with_context(|| path.display().to_string())?).read_to_string(&mut json)?;
    Ok(serde_json::from_str(&json)?)
}

pub fn write(path: &Path, content: &impl Serialize) -> Result<()> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&serde_json::to_vec(content)?)?;
    fs::write(path, encoder.finish()?).with_context(|| path.display().to_string())
}
