//! Resolves `KIND/NAME` and `--namespace`. A mistyped name is an error, so that it is not taken for a healthy object.

use api::{resource::ApiResource, validation::names};
use client::dynamic::resource_path;
use doctor::{Ref, Resource, Scope};
use reporting::{Context, Result, bail, ensure};
use reqwest::StatusCode;
use serde_json::Value;

use super::reader::{Discovery, METADATA, Reader, is_forbidden};

pub fn split(target: &str) -> Result<(&str, &str)> {
    let is_valid =
        |(kind, name): &(&str, &str)| !kind.is_empty() && !["", ".", ".."].contains(name) && !name.contains('/');
    target
        .split_once('/')
        .filter(is_valid)
        .context("expected KIND/NAME, such as deploy/web; give the namespace with -n")
}

pub fn check_namespace(name: &str) -> Result<()> {
    let problems = names::dns1123_label(name);
    ensure!(problems.is_empty(), "a namespace's name {}", problems.join("; "));
    Ok(())
}

pub fn find_kind<'a>(discovery: &'a Discovery, kind: &str) -> Result<&'a ApiResource> {
    discovery.by_name(kind).with_context(|| format!("unknown kind {kind:?} in KIND/NAME: see `kubectl api-resources`"))
}

pub(super) async fn resolve(
    reader: &Reader,
    discovery: &Discovery,
    namespace: Option<&str>,
    target: Option<&str>,
) -> Result<Scope> {
    namespace.map(check_namespace).transpose()?;
    let (kind, name) = match (target, namespace) {
        (Some(target), _) => split(target)?,
        (None, Some(namespace)) => ("namespaces", namespace),
        (None, None) => return Ok(Scope::Cluster),
    };
    let api = find_kind(discovery, kind)?;
    let is_namespace = api.group.is_empty() && api.kind == "Namespace";
    let namespace = api.namespaced.then(|| namespace.unwrap_or(reader.default_namespace()));
    let object = Ref {
        api_version: api.api_version(),
        kind: api.kind.to_string(),
        namespace: namespace.map(str::to_owned),
        name: name.to_owned(),
    };
    let path = resource_path(api, namespace.unwrap_or_default(), name).to_string();
    match reader.get(&path, METADATA, &format!("get {object}")).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => match other_namespace(reader, api, name).await {
            Some(other) => bail!("{object} not found, but there is one in another namespace: use -n {other}"),
            None => bail!("{object} not found"),
        },
        // Rights in a namespace need not include the Namespace object.
        Err(error) if !(is_namespace && is_forbidden(&error)) => Err(error),
        _ if is_namespace => Ok(Scope::Namespace(object.name)),
        _ => Ok(Scope::Object(object)),
    }
}

async fn other_namespace(reader: &Reader, api: &ApiResource, name: &str) -> Option<String> {
    let selector = format!("metadata.name={name}");
    let api_version = api.api_version();
    let resource = Resource::new(&api_version, &api.kind).metadata().only(&selector);
    let list: Value = serde_json::from_slice(&reader.list(api, resource, None, 0).await.ok()?).ok()?;
    list["items"][0]["metadata"]["namespace"].as_str().map(str::to_owned)
}
