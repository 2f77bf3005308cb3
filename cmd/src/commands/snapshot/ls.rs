//! `minik8s snapshot ls`.

use std::path::Path;

use anyhow::Result;
use backup::BucketPath;
use operations::{
    s3::S3Settings,
    snapshot::{self, Opener, s3},
};
use reporting::{Cause, one_line};
use serde_json::json;
use utils::text::{escape, size};

use super::describe;
use crate::cli::{flags::Output, output};

pub fn local(data_dir: &Path, opener: &Opener, format: Output) -> Result<()> {
    let mut entries = Vec::new();
    let mut text = String::new();
    for path in snapshot::automatic_files(data_dir)? {
        let (summary, mut entry) = match snapshot::inspect(&path, opener) {
            Ok((contents, bytes)) => {
                let entry =
                    json!({"status": "ok", "revision": contents.revision, "keys": contents.keys, "bytes": bytes});
                (describe(&contents, bytes), entry)
            }
            // The schedule deleted it after it was listed.
            Err(_) if !path.exists() => continue,
            Err(error) if matches!(error.kind(), Cause::NeedsPassphrase(_)) => {
                ("encrypted".to_owned(), json!({"status": "encrypted"}))
            }
            Err(error) => {
                (format!("damaged: {}", one_line(&error)), json!({"status": "damaged", "error": one_line(&error)}))
            }
        };
        text += &format!("{}\t{summary}\n", escape(&path.to_string_lossy()));
        entry["path"] = path.to_string_lossy().into();
        entries.push(entry);
    }
    if entries.is_empty() {
        text = format!("there are no snapshots in {}\n", snapshot::schedule::dir(data_dir).display());
    }
    output::report(format, &json!({"snapshots": entries}), |_| text)
}

pub fn remote(folder: BucketPath, settings: &S3Settings, format: Output) -> Result<()> {
    let mut entries = Vec::new();
    let mut text = String::new();
    for s3::Listed { url, modified, bytes } in s3::list(folder.clone(), settings)? {
        text += &format!("{}\t{modified:.0}, {}\n", escape(&url), size(bytes));
        entries.push(json!({"path": url, "time": format!("{modified:.0}"), "bytes": bytes}));
    }
    if entries.is_empty() {
        text = format!("there are no *.{} files in {folder}\n", snapshot::EXTENSION);
    }
    output::report(format, &json!({"snapshots": entries}), |_| text)
}
