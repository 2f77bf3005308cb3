//! Writes the support bundle. It has no logs and no evidence, and every object passes through [`Redactor`].

use std::path::{Path, PathBuf};

use api::cluster_api::paths;
use doctor::{Cluster, Skipped, redact::Redactor};
use flate2::{Compression, write::GzEncoder};
use reporting::{Context, Error, Event, Reporter, Result, ensure};
use serde_json::{Value, json, value::RawValue};
use tempfile::NamedTempFile;

use super::{
    Outcome,
    reader::{JSON, Reader, reason, relayed},
};

pub struct Bundle {
    path: PathBuf,
    /// Has mode 0600, and gets its name only when it is complete.
    archive: tar::Builder<GzEncoder<NamedTempFile>>,
}

impl Bundle {
    pub fn create(path: &Path) -> Result<Bundle> {
        ensure!(path != Path::new("-"), "--bundle needs a file name: the report goes to the standard output");
        ensure!(path.symlink_metadata().is_err(), "--bundle: {} already exists: choose another name", path.display());
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        ensure!(dir.is_dir(), "--bundle: {} is not a directory", dir.display());
        let file = NamedTempFile::new_in(dir)
            .map_err(|error| Error::message(format!("--bundle: cannot create {}: {}", path.display(), error.kind())))?;
        Ok(Bundle { path: path.to_owned(), archive: tar::Builder::new(GzEncoder::new(file, Compression::default())) })
    }

    pub async fn write(mut self, reader: &Reader, outcome: &Outcome, reporter: &Reporter) -> Result<()> {
        let context = format!("--bundle: cannot write {}", self.path.display());
        self.fill(reader, outcome).await.context(context.clone())?;
        let file = self.archive.into_inner().and_then(GzEncoder::finish).context(context.clone())?;
        file.persist_noclobber(&self.path).map_err(|failure| failure.error).context(context)?;
        reporter.report(Event::Notice(format!(
            "wrote {}: it has names, labels and addresses, but no secrets or logs",
            self.path.display()
        )));
        Ok(())
    }

    async fn fill(&mut self, reader: &Reader, Outcome { report, scope, discovery }: &Outcome) -> Result<()> {
        let mut report = report.clone();
        report.redact();
        self.add("client.json", &serde_json::to_vec(&json!({"version": api::VERSION}))?)?;
        for (name, path) in [("version.json", "/version"), ("status.json", paths::STATUS)] {
            match relayed(reader.get(path, JSON, "query the server")).await {
                Ok(body) => self.add(name, &body)?,
                Err(error) => report.skipped.push(Skipped { check: name.to_owned(), reason: reason(&error) }),
            }
        }
        let mut resources: Vec<_> = Cluster::default().tables().into_iter().map(|(resource, _)| resource).collect();
        // A kind's first table is its widest. For Secrets, it has only metadata.
        resources.dedup_by_key(|resource| resource.kind);
        for resource in resources {
            let Some(api) = discovery.by_kind(resource.api_version, resource.kind) else { continue };
            let list = match scope.namespace() {
                Some(namespace) => reader.list(api, resource, Some(namespace), 0).await,
                None => reader.list_visible(api, resource, scope, 0).await.map(|(list, _)| list),
            };
            let name = format!("objects/{}.json", api.plural);
            match list.and_then(|list| redact(&list)) {
                Ok(objects) => self.add(&name, objects.as_bytes())?,
                Err(error) => report.skipped.push(Skipped { check: name, reason: reason(&error) }),
            }
        }
        self.add("report.json", serde_json::to_string_pretty(&report)?.as_bytes())
    }

    fn add(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
        Ok(self.archive.append_data(&mut header, format!("minik8s-doctor/{name}"), content)?)
    }
}

/// Returns a JSON array with an object on each line. Only one object at a time is expanded in memory.
fn redact(list: &[u8]) -> Result<String> {
    #[derive(serde::Deserialize)]
    struct List<'a> {
        #[serde(borrow)]
        items: Option<Vec<&'a RawValue>>,
    }
    let (redactor, mut lines) = (Redactor::default(), Vec::new());
    for item in serde_json::from_slice::<List<'_>>(list)?.items.unwrap_or_default() {
        let mut object: Value = serde_json::from_str(item.get())?;
        redactor.redact(&mut object);
        lines.push(object.to_string());
    }
    Ok(format!("[\n{}\n]\n", lines.join(",\n")))
}
