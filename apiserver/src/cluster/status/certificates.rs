//! Finds when the certificates in use expire.

use std::{collections::BTreeMap, fs, path::PathBuf};

use api::{
    cluster_api::{Certificate, CertificateExpiry, CertificateRole as Role},
    meta::{self, time},
    well_known::ACME_ISSUER_LABEL,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use kinds::{catalog::core, status::Status};
use x509_parser::pem::Pem;

use crate::{
    cluster::ClusterState,
    storage::{Storage, codec, keys, predicate::Filter},
    trust::Trust,
};

/// The certificates that only this server knows. Reads files.
pub fn of_server(cluster: &ClusterState, trust: &Trust, storage: &Storage) -> Vec<CertificateExpiry> {
    let pki = trust.pki();
    let [admin, server_client, etcd_client] = &pki.own_clients;
    let mut pems = vec![
        (Role::Serving, pki.server.certificate.clone()),
        (Role::ServerClient, server_client.clone()),
        (Role::Admin, admin.clone()),
        (Role::EtcdClient, etcd_client.clone()),
    ];
    if let Some(datastore) = storage.store.raw().datastore() {
        let read = |file: Option<PathBuf>| file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default();
        pems.extend([(Role::DatastoreCa, read(datastore.ca_file)), (Role::DatastoreClient, read(datastore.cert_file))]);
    }
    pems.iter().filter_map(|(role, pem)| first_to_expire(*role, &cluster.member_name, pem)).collect()
}

/// The certificates that all servers know.
pub fn of_cluster(trust: &Trust, storage: &Storage) -> Vec<CertificateExpiry> {
    let mut certificates = Vec::from_iter(first_to_expire(Role::Ca, "", &trust.pki().ca_pem));
    certificates.extend(of_nodes(storage));
    match of_acme(storage) {
        Ok(issued) => certificates.extend(issued),
        Err(status) => tracing::warn!("failed to list the ACME certificates: {}", status.message),
    }
    certificates
}

/// Each Node's certificate that was recorded last. The one that expires last may be from a wrong clock.
fn of_nodes(storage: &Storage) -> Vec<CertificateExpiry> {
    let snapshot = storage.store.snapshot();
    let range = keys::Range::prefix(keys::CERTIFICATES.to_owned());
    let mut records = Vec::from_iter(snapshot.range(&range.start, &range.end).flatten());
    records.sort_by_key(|kv| kv.mod_revision);
    let mut latest = BTreeMap::new();
    for kv in records {
        if let Ok(certificate) = serde_json::from_slice::<Certificate>(&kv.value)
            && let Some(node) = certificate.user.strip_prefix("system:node:")
            && let Some(not_after) = time::parse(&certificate.expires)
            && snapshot.contains(&keys::object(core("nodes"), "", node))
        {
            latest.insert(node.to_owned(), not_after);
        }
    }
    let expiry = |(name, not_after)| CertificateExpiry { role: Role::Node, name, not_before: None, not_after };
    latest.into_iter().map(expiry).collect()
}

/// Reads the Secrets, so that it also shows those that no controller renews any more.
fn of_acme(storage: &Storage) -> Result<Vec<CertificateExpiry>, Status> {
    // Unlike the presence of a label, this is indexed, so that a scrape does not decrypt all Secrets.
    let filter = Filter::by_fields(core("secrets"), "type=kubernetes.io/tls")?;
    let secrets = storage.select(&storage.store.snapshot(), &filter, filter.range.start.to_vec(), usize::MAX)?;
    let secrets = secrets.iter().filter_map(|kv| storage.store.decrypt(kv).ok());
    let issued = secrets.filter(|kv| codec::label(&kv.value, ACME_ISSUER_LABEL).is_some());
    let certificates = issued.filter_map(|kv| {
        let secret = codec::decode(&kv.value, kv.mod_revision).ok()?;
        let pem = BASE64_STANDARD.decode(secret["data"]["tls.crt"].as_str()?).ok()?;
        let name = format!("{}/{}", meta::namespace(&secret), meta::name(&secret));
        first_to_expire(Role::Acme, &name, &String::from_utf8_lossy(&pem))
    });
    Ok(certificates.collect())
}

/// Describes a chain or a bundle of CAs by the certificate that expires first.
fn first_to_expire(role: Role, name: &str, pem: &str) -> Option<CertificateExpiry> {
    let blocks = Pem::iter_from_buffer(pem.trim_start_matches('\u{feff}').as_bytes()).map_while(Result::ok);
    let validities = blocks.filter_map(|block| block.parse_x509().ok().map(|it| it.validity().clone()));
    let validity = validities.min_by_key(|validity| validity.not_after.timestamp())?;
    let not_before = Some(validity.not_before.timestamp());
    Some(CertificateExpiry { role, name: name.to_owned(), not_before, not_after: validity.not_after.timestamp() })
}
