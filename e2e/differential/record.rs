//! Recorded Kubernetes responses, for replay without a reference cluster.

use std::{fs::File, path::Path};

use anyhow::{Context, Result};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{cluster::Request, response::NormalizedResponse};

#[derive(Deserialize, Serialize)]
pub struct Record {
    /// The objects that existed during the recording.
    pub objects: Vec<Value>,
    pub answers: Vec<(Request, NormalizedResponse)>,
}

impl Record {
    pub fn read(path: &Path) -> Result<Record> {
        let file = File::open(path).with_context(|| path.display().to_string())?;
        Ok(serde_json::from_reader(GzDecoder::new(file))?)
    }

    pub fn write(&self, path: &Path) -> Result<()> {
        let file = File::create(path).with_context(|| path.display().to_string())?;
        let mut encoder = GzEncoder::new(file, Compression::best());
        serde_json::to_writer(&mut encoder, self)?;
        encoder.finish()?;
        Ok(())
    }
}
