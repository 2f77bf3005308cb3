//! Writes and reads [`OBJECTS_FILE`], a page or a line at a time.

use std::{collections::BTreeSet, io::BufRead, path::Path, time::Duration};

use api::{json::items, meta, resource::ApiResource};
use backup::{NewFile, Reader, Writer};
use client::{discovery::Unavailable, dynamic::resource_path, request::with_query};
use reporting::{Context, Error, Result, bail, ensure};
use reqwest::{Method, StatusCode, header::ACCEPT};
use serde::Deserialize;
use serde_json::{Value, value::RawValue};
use utils::memory;

use super::{grouping, manifest::OBJECTS_FILE, shared_writer::SharedWriter};
use crate::{
    cluster::Cluster,
    migration::{select::is_cluster_state, served_kind},
};

/// As in kubectl.
const MAX_PAGE_OBJECTS: usize = 500;
/// A larger page is abandoned, and requested again with fewer objects.
const MAX_PAGE_BYTES: usize = 8 << 20;
const PAGE_SHRINK_FACTOR: usize = 8;
/// For a page of one object, or of an aggregated API that ignores the limit.
const MAX_RESPONSE_BYTES: usize = 128 << 20;
/// For a list whose continue token expires.
const MAX_LIST_ATTEMPTS: usize = 4;
/// Longer than the API server's own limit, so that its error is reported.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

pub struct Objects {
    pub file: NewFile,
    /// Those that decide which volumes are saved.
    pub for_plan: Vec<Value>,
    /// The APIs that could not be listed.
    pub unlisted: Vec<String>,
}

/// Stores the namespaces and their objects.
pub async fn save(cluster: &Cluster, writer: &SharedWriter) -> Result<Objects> {
    let file = writer.run(|writer| Ok(writer.new_file())).await?;
    let mut objects = Objects { file, for_plan: Vec::new(), unlisted: Vec::new() };
    for Unavailable { api_version, error } in &cluster.unavailable {
        objects.skip(api_version.clone(), error);
    }
    let mut seen = BTreeSet::new();
    for resource in &cluster.resources {
        let (group, kind) = served_kind(resource);
        let is_saved = resource.namespaced && !is_cluster_state((group, kind)) || (group, kind) == ("", "Namespace");
        let is_planned = group.is_empty() && grouping::KINDS.contains(&kind);
        // A kind is listed once, in its preferred version.
        let is_needed = (is_saved || is_planned) && seen.insert((group, kind));
        if !is_needed {
            continue;
        }
        let list = List::new(resource, objects.file.clone(), is_saved, is_planned);
        match list.read_with_retries(cluster, writer).await {
            Ok(list) => {
                objects.file = list.file;
                objects.for_plan.extend(list.for_plan);
            }
            // A broken webhook or extension must not stop backups.
            Err(error) if group.contains('.') => {
                writer.run(|writer| writer.check()).await?;
                objects.skip(format!("{kind}.{group}"), &error);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(objects)
}

/// Visits the objects of a backup. Blocks.
pub fn visit(reader: &Reader, mut visit: impl FnMut(Value)) -> Result<()> {
    let mut lines = reader.open(Path::new(OBJECTS_FILE))?;
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = lines.read_until(b'\n', &mut line);
        lines.check()?;
        if read? == 0 {
            return Ok(());
        }
        visit(serde_json::from_slice(&line).with_context(|| format!("cannot read {OBJECTS_FILE}"))?);
    }
}

impl Objects {
    fn skip(&mut self, api: String, error: &Error) {
        tracing::warn!("`backup restore --namespace` will lack {api}: {error:#}");
        self.unlisted.push(api);
    }
}

/// The list of one resource, as far as it has been read.
#[derive(Clone)]
struct List {
    resource: ApiResource,
    is_saved: bool,
    is_planned: bool,
    file: NewFile,
    for_plan: Vec<Value>,
    /// For the next page.
    token: String,
    limit: usize,
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(default)]
    metadata: Value,
    #[serde(borrow)]
    items: Option<Vec<&'a RawValue>>,
}

impl List {
    fn new(resource: &ApiResource, file: NewFile, is_saved: bool, is_planned: bool) -> List {
        let resource = resource.clone();
        List {
            resource,
            is_saved,
            is_planned,
            file,
            for_plan: Vec::new(),
            token: String::new(),
            limit: MAX_PAGE_OBJECTS,
        }
    }

    async fn read_with_retries(self, cluster: &Cluster, writer: &SharedWriter) -> Result<List> {
        for _ in 1..MAX_LIST_ATTEMPTS {
            match self.clone().read(cluster, writer).await {
                Err(error) if error.status() == Some(StatusCode::GONE) => {}
                result => return result,
            }
        }
        self.read(cluster, writer).await
    }

    async fn read(mut self, cluster: &Cluster, writer: &SharedWriter) -> Result<List> {
        let action = format!("list {}", self.resource.plural);
        loop {
            let path = resource_path(&self.resource, "", "").to_string();
            let path = with_query(path, &[("limit", self.limit.to_string()), ("continue", self.token.clone())]);
            let request = cluster.admin.request(Method::GET, &path).header(ACCEPT, "application/json");
            let max_bytes = memory::fit(if self.limit == 1 { MAX_RESPONSE_BYTES } else { MAX_PAGE_BYTES });
            let Some(page) = request.timeout(REQUEST_TIMEOUT).fetch_at_most(max_bytes, &action).await? else {
                ensure!(self.limit > 1, "cannot {action}: the response has more than {max_bytes} bytes");
                self.limit = self.limit.div_ceil(PAGE_SHRINK_FACTOR);
                continue;
            };
            let added = writer.run(move |writer| Ok(self.add(&page, writer).map(|()| self))).await?;
            self = added.with_context(|| format!("cannot {action}"))?;
            if self.token.is_empty() {
                return Ok(self);
            }
        }
    }

    /// Blocks.
    fn add(&mut self, json: &[u8], writer: &mut Writer) -> Result<()> {
        let page: Page<'_> = serde_json::from_slice(json)?;
        for item in page.items.unwrap_or_default() {
            let mut object: Value = serde_json::from_str(item.get())?;
            ensure!(!meta::name(&object).is_empty(), "an object in the response has no name");
            object["apiVersion"] = self.resource.api_version().into();
            object["kind"] = self.resource.kind.to_string().into();
            meta::unset(&mut object, "managedFields");
            if self.is_saved {
                let mut line = serde_json::to_vec(&object)?;
                line.push(b'\n');
                writer.append(&mut self.file, &line)?;
            }
            if self.is_planned {
                self.for_plan.extend(for_plan(object));
            }
        }
        let token = page.metadata["continue"].as_str().unwrap_or_default();
        if !token.is_empty() && token == self.token {
            bail!("the server returned the same page again");
        }
        token.clone_into(&mut self.token);
        if json.len() < memory::fit(MAX_PAGE_BYTES) / 4 {
            self.limit = (self.limit * 2).min(MAX_PAGE_OBJECTS);
        }
        Ok(())
    }
}

/// Drops the pods without a claim or a `hostPath`, and the bulk of the others.
fn for_plan(mut object: Value) -> Option<Value> {
    if object["kind"] != "Pod" {
        return Some(object);
    }
    let mut volumes = items(&object["spec"], "volumes").iter();
    if !volumes.any(|it| ["persistentVolumeClaim", "ephemeral", "hostPath"].iter().any(|key| it.get(key).is_some())) {
        return None;
    }
    meta::unset(&mut object, "annotations");
    for key in ["initContainers", "containers"] {
        let containers = object["spec"].get_mut(key).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers.filter_map(Value::as_object_mut) {
            container.retain(|field, _| field == "name" || field == "volumeMounts");
        }
    }
    Some(object)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use admin_client::{AdminClient, KubeContext};
    use axum::{Router, http::Uri};
    use backup::{NewBackup, Repository, Storage, Volumes};
    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;

    const SECRETS: usize = 24;

    /// Each Secret has a sixteenth of a page.
    fn respond(uri: &Uri, limits: &Mutex<Vec<usize>>) -> String {
        let resource = json!({"name": "secrets", "kind": "Secret", "namespaced": true, "verbs": ["list", "create"]});
        let number = |name: &str| {
            let mut query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
            query.find(|(key, _)| key == name).and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
        };
        match uri.path() {
            "/api/v1" => json!({"groupVersion": "v1", "resources": [resource]}).to_string(),
            "/api/v1/secrets" => {
                limits.lock().push(number("limit"));
                let range = number("continue")..SECRETS.min(number("continue") + number("limit"));
                let token = if range.end < SECRETS { range.end.to_string() } else { String::new() };
                let data = "a".repeat(memory::fit(MAX_PAGE_BYTES) / 16);
                let items = range.map(|name| format!(r#"{{"metadata":{{"name":"{name}"}},"type":"{data}"}}"#));
                format!(r#"{{"metadata":{{"continue":"{token}"}},"items":[{}]}}"#, Vec::from_iter(items).join(","))
            }
            _ => json!({"groups": []}).to_string(),
        }
    }

    #[tokio::test]
    async fn large_objects_are_listed_in_small_pages_and_a_failed_api_is_recorded() -> Result<()> {
        utils::tls::install_provider();
        let limits = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&limits);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let server = format!("http://{}", listener.local_addr()?);
        let handler = move |uri: Uri| async move { respond(&uri, &seen) };
        tokio::spawn(async move { axum::serve(listener, Router::new().fallback(handler)).await });
        let mut cluster = Cluster::connect(AdminClient::new(KubeContext { server, ..KubeContext::default() })?).await?;
        let error = Error::message("no endpoints");
        cluster.unavailable = vec![Unavailable { api_version: "example.org/v1".to_owned(), error }];
        let dir = tempfile::tempdir()?;
        let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase")?;
        let writer = SharedWriter::new(repository.writer(NewBackup::default())?);

        let Objects { file, unlisted, .. } = save(&cluster, &writer).await?;
        assert_eq!(unlisted, ["example.org/v1"]);
        assert_eq!(*limits.lock(), [500, 63, 8, 8, 8]);
        writer.run(|writer| writer.add_new_file(Path::new(OBJECTS_FILE), file)).await?;
        let reader = repository.reader(&writer.commit(Volumes::default()).await?)?;
        let mut names = Vec::new();
        visit(&reader, |object| names.push(meta::name(&object).to_owned()))?;
        assert_eq!(names, Vec::from_iter((0..SECRETS).map(|name| name.to_string())));
        Ok(())
    }
}
