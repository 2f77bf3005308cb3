//! Gives a node the cluster's `registries.yaml`.
//!
//! Invariant: a response has the credentials and client keys of at most one registry and its mirrors, and only if a pod
//! on that node has an image there.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use api::{
    cluster_api::{
        cluster_settings::Value,
        registries::{RegistriesRequest, RegistriesResponse},
    },
    util::registries_config::RegistriesConfig,
};
use axum::body::Body;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{Request, Response, StatusCode};
use kinds::status::Status;

use crate::{
    authz::{Authorization, node::relations},
    request::{body, user::Identity},
    response,
};

const BEGIN_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
const END_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// `setting` is this server's value of `registries`.
pub async fn respond(
    authz: &Authorization,
    setting: Option<Value>,
    identity: &Identity,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let RegistriesRequest { registry } = body::read_message(request).await?;
    let Some(setting) = setting else { return response::message(StatusCode::OK, &RegistriesResponse::default()) };
    let config = parse(&setting)?;
    let mut message = select(config.clone(), &setting, &BTreeSet::new());
    if let (Some(registry), Some(node)) = (registry, identity.node()) {
        let needed = config.credential_keys(&registry);
        if !needed.is_disjoint(&message.withheld) && relations::uses_registry(authz, node, &registry).await? {
            message = select(config, &setting, &needed);
        }
    }
    response::message(StatusCode::OK, &message)
}

fn parse(setting: &Value) -> Result<RegistriesConfig, Status> {
    let text = setting.texts.first().and_then(|name| read(setting, name));
    let text = text.ok_or_else(|| Status::internal("the cluster's setting `registries` has no readable file"))?;
    let invalid =
        |error: input::Error| Status::internal(format!("the cluster's setting `registries` is invalid: {error}"));
    let config: RegistriesConfig = input::document(&text).map_err(invalid)?.deserialize().map_err(invalid)?;
    Ok(config.normalized())
}

/// Leaves out the credentials of all keys but the `granted` ones, and adds the files that remain.
fn select(mut config: RegistriesConfig, setting: &Value, granted: &BTreeSet<String>) -> RegistriesResponse {
    let mut withheld: BTreeSet<String> = config.auths.keys().filter(|key| !granted.contains(*key)).cloned().collect();
    config.auths.retain(|key, _| granted.contains(key));
    let read_named = |file: &Path| {
        let name = file.to_str()?;
        Some((name.to_owned(), read(setting, name)?))
    };
    let mut files = BTreeMap::new();
    for (key, host) in &mut config.configs {
        let tls = &mut host.tls;
        for file in [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file] {
            file.take_if(|path| path.as_os_str().is_empty());
        }
        if !granted.contains(key) && (host.auth.is_some() || tls.cert_file.is_some() || tls.key_file.is_some()) {
            withheld.insert(key.clone());
            host.auth = None;
            tls.cert_file = None;
            tls.key_file = None;
        }
        if let Some((name, pem)) = tls.ca_file.as_deref().and_then(read_named) {
            files.entry(name).or_insert_with(|| certificates(&pem));
        }
        files.extend(tls.cert_file.as_deref().and_then(read_named));
        files.extend(tls.key_file.as_deref().and_then(read_named));
    }
    RegistriesResponse { config, files, withheld }
}

fn read(setting: &Value, name: &str) -> Option<String> {
    let bytes = STANDARD.decode(setting.files.get(name)?).ok()?;
    Some(String::from_utf8_lossy(&input::to_utf8(&bytes).ok()?).into_owned())
}

/// Returns only the certificates of a CA's file, which may also hold a key.
fn certificates(pem: &str) -> String {
    let bodies = pem.split(BEGIN_CERTIFICATE).skip(1).filter_map(|rest| rest.split("-----").next());
    bodies.map(|body| format!("{BEGIN_CERTIFICATE}{body}{END_CERTIFICATE}\n")).collect()
}
