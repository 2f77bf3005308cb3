//! Reports the progress of a CA rotation, and takes its steps on request.

use api::{
    cluster_api::{CaStatus, Pending, RotateRequest, RotateResponse, Step},
    json::{items, str_field},
    meta::{self, time},
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::{catalog::core, status::Status};
use serde_json::Value;
use store::Revision;

use super::{Trust, commit, confirmations, conflict, credentials::refusals, delete_prefix, settled};
use crate::{
    pki::Pki,
    request::body,
    response,
    storage::{Storage, keys},
    util::clock,
};

pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

pub async fn status(trust: &Trust, storage: &Storage) -> Result<Response<Body>, Status> {
    let (pki, revision) = settled(trust, storage).await?;
    response::message(
        StatusCode::OK,
        &CaStatus {
            version: pki.state.version,
            step: pki.state.step(),
            authorities: pki.authorities(),
            pending: pending(storage, &pki, revision)?,
        },
    )
}

pub async fn step(trust: &Trust, storage: &Storage, request: Request<Body>) -> Result<Response<Body>, Status> {
    let request: RotateRequest = body::read_message(request).await?;
    let (pki, revision) = settled(trust, storage).await?;
    let mut state = pki.state.clone();
    if request.version != state.version {
        return Err(conflict());
    }
    // A rotation of all credentials begins its own CA rotation, and relies on its end.
    if request.abort || state.step() == Step::Done {
        refusals::refuse(&state, "begin or abort a CA rotation")?;
    }
    if request.abort {
        if !state.abort() {
            return Err(Status::bad_request("a rotation can be aborted only before the new CA signs"));
        }
    } else if state.step() == Step::Done {
        state = pki.begin_rotation(clock::seconds()).map_err(Status::internal)?;
    } else {
        let mut pending = pending(storage, &pki, revision)?;
        pending.waive(&request);
        if let Some(pending) = pending.describe() {
            return Err(Status::too_many_requests(format!("the rotation is waiting for {pending}"), 1));
        }
        state.advance();
    }
    let step = state.step();
    // Join tokens end with the CA that they pin. Otherwise their secrets would work with the new CA's hash.
    let ops = if step == Step::Sign { vec![delete_prefix(keys::TOKENS)] } else { Vec::new() };
    commit(storage, state, revision, ops).await?;
    tracing::info!(?step, aborted = request.abort, "the CA rotation has reached a new step");
    response::message(StatusCode::OK, &RotateResponse { step })
}

/// `revision` is that of the trust state.
fn pending(storage: &Storage, pki: &Pki, revision: Revision) -> Result<Pending, Status> {
    let mut pending = confirmations::pending(storage);
    let Some(rotation) = pki.state.authorities.as_ref().filter(|it| it.step == Step::Trust) else { return Ok(pending) };
    let (snapshot, namespaces) = (storage.store.snapshot(), keys::collection(core("namespaces"), ""));
    for kv in snapshot.range(&namespaces.start, &namespaces.end) {
        let kv = kv?;
        let namespace = storage.parse_cache.of(&kv);
        let copy = snapshot.get(&keys::object(core("configmaps"), meta::name(&namespace), ROOT_CA_CONFIG_MAP))?;
        // The controller also repairs a copy that has been written since. But waiting for that would let the
        // namespace's users hold up the rotation, by overwriting the copy again and again.
        let copy = copy.filter(|kv| kv.mod_revision < revision).map(|kv| storage.parse_cache.of(&kv));
        let is_outdated = copy.is_some_and(|it| str_field(&it["data"], "ca.crt") != pki.ca_pem);
        if is_outdated && meta::deletion_timestamp(&namespace).is_none() {
            pending.namespaces.push(meta::name(&namespace).to_owned());
        }
    }
    if !pki.can_cross_sign() {
        let pods = keys::collection(core("pods"), "");
        for kv in snapshot.range(&pods.start, &pods.end) {
            let kv = kv?;
            let pod = storage.parse_cache.of(&kv);
            if mounted_ca_before(&pod, rotation.started) {
                pending.pods.push(format!("{}/{}", meta::namespace(&pod), meta::name(&pod)));
            }
        }
    }
    Ok(pending)
}

/// Whether a running pod may have read its CA bundle before a rotation began. Pure.
fn mounted_ca_before(pod: &Value, started: i64) -> bool {
    let is_ca = |source: &Value| source["configMap"]["name"] == ROOT_CA_CONFIG_MAP;
    let has_ca = |volume: &Value| is_ca(volume) || items(&volume["projected"], "sources").iter().any(is_ca);
    pod["status"]["phase"] == "Running"
        && meta::deletion_timestamp(pod).is_none()
        && time::parse(meta::creation_timestamp(pod)).is_none_or(|created| created <= started)
        && items(&pod["spec"], "volumes").iter().any(has_ca)
}
