//! `minik8s backup show`, `get` and `extract`. They need no cluster. `show` and `get` block.

use std::path::Path;

use anyhow::Result;
use backup::{Entry, Kind};
use operations::{
    backup::{
        browse::{Browser, ClaimPath, ClaimSummary, Files, ObjectName, Overview},
        repository::RepositoryConfig,
    },
    diagnosis::target,
    interrupt::Interrupt,
};
use serde_json::{Value, json};
use utils::text::size;

use crate::cli::{
    flags::{
        Output,
        backup::{DEFAULT_NAMESPACE, ExtractFiles, GetObject, ShowBackup},
    },
    output::{self, out, outln, table},
    terminal::terminal,
};

pub fn show(ShowBackup { id, repository, namespace, claim, path, output }: ShowBackup) -> Result<()> {
    let repository = RepositoryConfig::from(repository).open()?;
    let browser = Browser { repository: &repository, id: id.as_deref(), reporter: terminal() };
    let Some(claim) = claim else {
        let overview = browser.overview(namespace.as_deref())?;
        return output::report(output, &overview, |overview| overview_text(overview, namespace.is_some()));
    };
    let namespace = namespace.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
    let Files { id, entries } = browser.files(&ClaimPath { namespace, claim, path: path.unwrap_or_default() })?;
    let header = ["TYPE", "MODE", "OWNER", "SIZE", "MODIFIED", "PATH"];
    match output {
        Output::Json => output::json(&json!({"id": id, "files": Vec::from_iter(entries.iter().map(file_json))}))?,
        Output::Text => out!("{}", table(header, entries.iter().map(file_row))),
    }
    Ok(())
}

pub fn get(GetObject { target, repository, namespace, backup, .. }: GetObject) -> Result<()> {
    let (kind, name) = target::split(&target)?;
    let repository = RepositoryConfig::from(repository).open()?;
    let browser = Browser { repository: &repository, id: backup.as_deref(), reporter: terminal() };
    output::write_data(browser.object(&namespace, kind, name)?.as_bytes());
    Ok(())
}

pub async fn extract(
    ExtractFiles { path, repository, namespace, claim, to, backup, output }: ExtractFiles,
) -> Result<()> {
    let change = output.begin();
    let extraction = terminal().blocking(move |reporter| {
        let repository = RepositoryConfig::from(repository).open()?;
        let browser = Browser { repository: &repository, id: backup.as_deref(), reporter };
        browser.extraction(&ClaimPath { namespace, claim, path }, &to)
    });
    let copy = extraction.await?.run(Interrupt::Signal, terminal()).await?;
    outln!("created {}", copy.display());
    change.finish(true, json!({"path": copy.to_string_lossy()}))
}

fn overview_text(Overview { namespaces, claims, objects, .. }: &Overview, is_of_namespace: bool) -> String {
    let mut text = if is_of_namespace {
        table(["KIND", "NAME"], objects.iter().map(object_row))
    } else {
        table(["NAMESPACE", "OBJECTS"], namespaces.iter().map(|it| [it.name.clone(), it.objects.to_string()]))
    };
    if !claims.is_empty() {
        text += "\n";
        text += &table(["CLAIM", "NODE", "DATA"], claims.iter().map(claim_row));
    }
    text
}

fn object_row(ObjectName { group, kind, name }: &ObjectName) -> [String; 2] {
    [if group.is_empty() { kind.clone() } else { format!("{kind}.{group}") }, name.clone()]
}

fn claim_row(claim: &ClaimSummary) -> [String; 3] {
    let data = match (claim.bytes, &claim.missing) {
        (Some(bytes), _) => size(bytes),
        (None, Some(reason)) => format!("missing: {reason}"),
        (None, None) => "none".to_owned(),
    };
    [format!("{}/{}", claim.namespace, claim.name), claim.node.clone(), data]
}

fn file_row(entry: &Entry) -> [String; 6] {
    let (kind, bytes, target) = describe(&entry.kind);
    let link = target.map(|target| format!(" -> {}", target.display())).unwrap_or_default();
    [
        kind.to_owned(),
        format!("{:04o}", entry.mode),
        format!("{}:{}", entry.uid, entry.gid),
        bytes.map_or_else(|| "-".to_owned(), size),
        format!("{:.0}", entry.mtime),
        format!("{}{link}", entry.path.display()),
    ]
}

fn file_json(entry: &Entry) -> Value {
    let (kind, bytes, target) = describe(&entry.kind);
    json!({
        "path": entry.path.to_string_lossy(),
        "type": kind,
        "mode": format!("{:04o}", entry.mode),
        "uid": entry.uid,
        "gid": entry.gid,
        "bytes": bytes,
        "modified": format!("{:.0}", entry.mtime),
        "target": target.map(Path::to_string_lossy),
    })
}

/// Returns the type's name, a file's size, and a link's target.
fn describe(kind: &Kind) -> (&'static str, Option<u64>, Option<&Path>) {
    match kind {
        Kind::Directory => ("directory", None, None),
        Kind::File { size } | Kind::SparseFile { size, .. } => ("file", Some(*size), None),
        Kind::Symlink { target } => ("symlink", None, Some(target)),
        Kind::HardLink { target } => ("hardlink", None, Some(target)),
        Kind::Fifo => ("fifo", None, None),
        Kind::CharDevice { .. } | Kind::BlockDevice { .. } => ("device", None, None),
    }
}
