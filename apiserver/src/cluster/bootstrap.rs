//! Creates and repairs the objects that every cluster has: system namespaces, the `kubernetes` Service and its
//! endpoints, and default classes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::{
    net::{cidr::Cidr, ingress_class, ip_family::Dual},
    well_known::{
        ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION, SERVER_HINTS_ANNOTATION, SERVERS_ANNOTATION, SERVICE_NAME_LABEL,
        SKIP_MIRROR_LABEL,
    },
};
use bytes::Bytes;
use futures_util::future::{try_join_all, try_join3};
use kinds::{
    built_in::{
        core::service::API_VIP_ANNOTATION,
        flowcontrol::{flow_schema, priority_level_configuration},
        scheduling::priority_class,
    },
    catalog::{built_in, core},
    kind::Kind,
    status::{Reason, Status},
};
use serde_json::{Value, json};
use store::{MEMBERS, prefix_end};

use crate::{
    aggregator,
    app::App,
    cidrs::{AdvertisedAddress, Network},
    cluster::{ClusterState, discovery, members, peers::REJOIN_ADVICE, settings},
    config::DEFAULT_CLUSTER_DOMAIN,
    error::Error,
    flowcontrol,
    registry::delete::{DeleteOptions, Preconditions},
    request::info::{RequestInfo, Verb},
    storage::{Storage, encryption::EncryptedStore, keys},
    util::clock::{self, LogThrottle},
    write::{Payload, Write, WriteOp},
};

mod components;
pub mod dns_service;
pub mod node_role_label;
pub mod restored_volumes;
pub mod roles;

/// On the `kubernetes` Service: the cluster domain, unless it is the default.
const CLUSTER_DOMAIN_ANNOTATION: &str = "minik8s.io/cluster-domain";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Rate limit for repeated warnings.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Bootstraps at startup, waiting for quorum if needed.
pub async fn initialize(app: &Arc<App>, advertised: AdvertisedAddress) -> Result<(), Error> {
    let mut log_throttle = LogThrottle::default();
    loop {
        let bootstrap_error =
            |store_error: store::Error| Error::Bootstrap { object: "store".into(), problem: store_error.to_string() };
        let result = match app.storage.store.read_barrier().await {
            Ok(()) => try_bootstrap(app, advertised).await,
            Err(fatal @ (store::Error::Fatal { .. } | store::Error::Closed)) => return Err(bootstrap_error(fatal)),
            Err(error) => Err(bootstrap_error(error)),
        };
        let store = app.storage.store.raw();
        // A fenced server never serves: it rejoins or stops.
        if *store.fenced().borrow() {
            return Err(bootstrap_error(store.stopped().await));
        }
        if result.is_err() && members::quorum::is_excluded_by_ca(&app.cluster) {
            store.fail(format!(
                "the other servers have a different CA, so this server has probably missed a CA rotation, and has been \
                 removed or reverted. If the others have a leader and your objects, {REJOIN_ADVICE}. If they were \
                 reinstalled instead, this server has the only data: run `minik8s server recover` here"
            ));
            return Err(bootstrap_error(store.stopped().await));
        }
        match result {
            // With several servers, the failure may only mean that there is no quorum yet, so retry. A single server
            // fails at once.
            Err(Error::Bootstrap { problem, .. })
                if app.storage.store.raw().membership().borrow().ids().count() != 1 =>
            {
                let error_detail = if was_contacted(&app.storage.store) {
                    None
                } else {
                    members::report_address(&app.cluster).await?
                };
                if log_throttle.is_due(LOG_INTERVAL) {
                    match (was_contacted(&app.storage.store), error_detail) {
                        (true, _) => tracing::warn!(problem, "waiting for a majority of the cluster's servers"),
                        (false, error_detail) => tracing::warn!(
                            error_detail,
                            "no peer has contacted this server at {}: if that address is unreachable, start \
                             it again with --join, and with the right --advertise-address and --bind",
                            app.cluster.url()
                        ),
                    }
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn try_bootstrap(app: &Arc<App>, advertised: AdvertisedAddress) -> Result<(), Error> {
    settings::admit(app).await?;
    let announced = members::announce(&app.cluster).await;
    announced.map_err(|status| Error::Bootstrap { object: "this server".into(), problem: status.message })?;
    members::fencing::advance_epoch(&app.cluster).await;
    // Creates the keys for encryption at rest if there are none.
    app.storage.store.initialize(&app.cluster.data_dir).await?;
    // Ignore a failure, such as a full store: `migrate` stores a missing record.
    let _ = app.authn.signing_keys.initialize(clock::seconds()).await;
    ensure_required(app, advertised).await?;
    // Checked only at startup, so that a running server survives a peer adding a second IP family.
    check_service_cidr(&app.storage, &app.cluster.network)?;
    check_cluster_domain(&app.storage, &app.cluster.domain)?;
    // Ignore a failure, because fixing it may need a serving API: clients must free space in a full store, or a
    // controller must finish deleting a namespace. [`reconcile_forever`] retries and logs.
    let _ = ensure_optional(app, advertised).await;
    Ok(())
}

/// Whether any peer has ever reached this server: a joining server learns of a leader or of members only from peers.
fn was_contacted(store: &EncryptedStore) -> bool {
    store.raw().membership().borrow().leader_id != 0 || !store.raw().snapshot().members().is_empty()
}

pub async fn run(app: &App, advertised: AdvertisedAddress) -> Result<(), Error> {
    ensure_required(app, advertised).await?;
    ensure_optional(app, advertised).await
}

/// Creates the objects that the server cannot start without.
async fn ensure_required(app: &App, advertised: AdvertisedAddress) -> Result<(), Error> {
    // Concurrently, so that they share one fsync.
    let namespaces = core("namespaces").protected_names.iter();
    try_join_all(namespaces.map(|name| ensure(app, "", "namespaces", "", system_namespace(app, name)))).await?;
    ensure(app, "", "services", "default", service(&app.cluster, advertised)).await
}

/// Only a new cluster gets the annotation: the firewalls of an existing one may block WireGuard.
fn system_namespace(app: &App, name: &str) -> Value {
    let mut namespace = json!({"metadata": {"name": name}});
    if name == api::components::NAMESPACE && app.standalone.is_none() {
        api::meta::set_annotation(&mut namespace, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION, "true");
    }
    namespace
}

/// Creates the remaining bootstrap objects. A failure here does not keep the server from starting.
async fn ensure_optional(app: &App, advertised: AdvertisedAddress) -> Result<(), Error> {
    // A failure of one must not hold up the other: nodes follow both the disabled components and the server list.
    let reconciled = if app.standalone.is_none() { components::reconcile(app).await } else { Ok(()) };
    let annotated = restored_volumes::apply(app).await;
    ensure_defaults_and_endpoints(app, advertised).await.and(reconciled).and(annotated)
}

async fn ensure_defaults_and_endpoints(app: &App, advertised: AdvertisedAddress) -> Result<(), Error> {
    // Create each system namespace's default ServiceAccount here, so that system pods need not wait for the controller.
    let accounts = core("namespaces").protected_names.iter().filter(|_| app.standalone.is_none());
    let accounts =
        accounts.map(|name| ensure(app, "", "serviceaccounts", name, json!({"metadata": {"name": "default"}})));
    let classes = priority_class::SYSTEM_CLASSES.map(|(name, value, description)| {
        let class = json!({"metadata": {"name": name}, "value": value, "description": description});
        ensure(app, "scheduling.k8s.io", "priorityclasses", "", class)
    });
    ensure(app, "", "configmaps", "kube-system", aggregator::authentication_config_map(&app.pki())).await?;
    if app.standalone.is_none() {
        ensure(app, "networking.k8s.io", "ingressclasses", "", ingress_class::built_in_class()).await?;
    }
    try_join3(try_join_all(accounts), try_join_all(classes), ensure_service_cidr(app)).await?;
    let flows = [
        ("prioritylevelconfigurations", priority_level_configuration::defaults()),
        ("flowschemas", flow_schema::defaults()),
    ];
    let flows = flows.into_iter().flat_map(|(plural, objects)| objects.into_iter().map(move |object| (plural, object)));
    try_join_all(flows.map(|(plural, object)| ensure(app, flowcontrol::flow_schema::GROUP, plural, "", object)))
        .await?;
    let Some(address) = app.cluster.endpoint_ip else { return Ok(()) };
    // Only the leader writes the endpoints of the `kubernetes` Service, because only it knows which peers are active,
    // that is, have responded to it recently.
    if !app.storage.store.raw().membership().borrow().is_leader() {
        return Ok(());
    }
    let addresses = active_server_ips(&app.cluster, AdvertisedAddress { address, ..advertised });
    let mut slice = endpoint_slice(&addresses, advertised.port);
    api::meta::set_annotation(&mut slice, SERVERS_ANNOTATION, &server_urls(&app.cluster).join(","));
    if let Some(vips) = vip_list(app) {
        api::meta::set_annotation(&mut slice, API_VIP_ANNOTATION, &vips);
    }
    let members = app.storage.store.raw().snapshot().members();
    let mut hints = vip_urls(app);
    hints.extend(members.values().filter_map(discovery::id_of).map(|id| id.to_string()));
    if !hints.is_empty() {
        api::meta::set_annotation(&mut slice, SERVER_HINTS_ANNOTATION, &hints.join(","));
    }
    replace(app, "", "endpoints", "default", endpoints(&addresses, advertised.port)).await?;
    replace(app, "discovery.k8s.io", "endpointslices", "default", slice).await
}

/// Returns the API's virtual IPs, separated by commas. While the server starts they are the published ones, or a
/// waiting Service would be granted the address meanwhile.
fn vip_list(app: &App) -> Option<String> {
    let published = || {
        let stored =
            app.storage.find(kind_of("discovery.k8s.io", "endpointslices"), "default", "kubernetes").ok()??;
        api::meta::annotation(&stored, API_VIP_ANNOTATION).map(str::to_owned)
    };
    app.cluster.report.vip_list().or_else(published).filter(|vips| !vips.is_empty())
}

/// Returns the URLs of the API's virtual IPs, also without a quorum.
pub fn vip_urls(app: &App) -> Vec<String> {
    let vips = vip_list(app).unwrap_or_default();
    let ips = vips.split(',').filter_map(|text| text.parse::<IpAddr>().ok());
    ips.map(|ip| format!("https://{}", SocketAddr::new(ip, app.cluster.network.advertised.port))).collect()
}

const SERVICE_CIDRS: (&str, &str) = ("networking.k8s.io", "servicecidrs");

/// Creates the default ServiceCIDR. With two IP families it also updates an existing one, which may lack the second.
async fn ensure_service_cidr(app: &App) -> Result<(), Error> {
    let ((group, plural), services) = (SERVICE_CIDRS, app.cluster.network.ranges.services);
    let networks: Vec<String> = services.iter().map(|network| network.to_string()).collect();
    let range = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": networks}});
    if networks.len() == 1 {
        return ensure(app, group, plural, "", range).await;
    }
    replace(app, group, plural, "", range).await
}

/// Returns the URLs of all members, reachable or not, for agents.
pub fn server_urls(cluster: &ClusterState) -> Vec<String> {
    let membership = cluster.store.raw().membership().borrow().clone();
    let peer_urls = cluster.peers.addresses(&cluster.store.raw().snapshot().members());
    let mut urls: BTreeSet<String> =
        peer_urls.into_iter().filter(|(id, _)| membership.contains(*id)).map(|(_, url)| url).collect();
    // A loopback address is useless to other machines.
    if cluster.network.advertised.is_routable() {
        urls.insert(cluster.url());
    }
    urls.into_iter().collect()
}

/// Returns the addresses of active servers. A Service's endpoints share one port, so servers on other ports are left
/// out.
fn active_server_ips(cluster: &ClusterState, advertised: AdvertisedAddress) -> Vec<IpAddr> {
    let membership = cluster.store.raw().membership().borrow().clone();
    let peer_urls = cluster.peers.addresses(&cluster.store.raw().snapshot().members());
    let active = peer_urls.iter().filter(|(id, _)| membership.active.contains(id));
    let address = |(_, url): (_, &String)| url.strip_prefix("https://")?.parse::<SocketAddr>().ok();
    let peer_addresses = active.filter_map(address).filter(|address| address.port() == advertised.port);
    let mut ips: BTreeSet<IpAddr> = peer_addresses.map(|address| address.ip()).collect();
    ips.retain(|address| address.is_ipv4() == advertised.address.is_ipv4());
    ips.insert(advertised.address);
    ips.into_iter().collect()
}

/// Rejects a changed `--cluster-domain`: nodes keep the domain that they were given when they joined.
fn check_cluster_domain(storage: &Storage, domain: &str) -> Result<(), Error> {
    let service = storage.find(core("services"), "default", "kubernetes");
    let failed = |status: Status| Error::Bootstrap { object: "services kubernetes".into(), problem: status.message };
    let Some(service) = service.map_err(failed)? else { return Ok(()) };
    let stored = service["metadata"]["annotations"][CLUSTER_DOMAIN_ANNOTATION].as_str();
    match stored.unwrap_or(DEFAULT_CLUSTER_DOMAIN) {
        stored if stored == domain => Ok(()),
        stored => Err(Error::ClusterDomainChanged { stored: stored.to_owned(), requested: domain.to_owned() }),
    }
}

/// Rejects a changed `--service-cidr`: addresses have been allocated from the stored one.
fn check_service_cidr(storage: &Storage, network: &Network) -> Result<(), Error> {
    let find = |kind: &Arc<Kind>, namespace: &str| {
        let failed = |status: Status| Error::Bootstrap {
            object: format!("{} kubernetes", kind.resource()),
            problem: status.message,
        };
        storage.find(kind, namespace, "kubernetes").map_err(failed)
    };
    let ranges = network.ranges;
    // The Service reveals the primary range even before the ServiceCIDR exists.
    let service = find(core("services"), "default")?;
    let address: Option<IpAddr> =
        service.as_ref().and_then(|service| service["spec"]["clusterIP"].as_str()?.parse().ok());
    let range = find(kind_of(SERVICE_CIDRS.0, SERVICE_CIDRS.1), "")?;
    let networks = range.as_ref().and_then(|range| range["spec"]["cidrs"].as_array()).into_iter().flatten();
    let networks: Vec<Cidr> = networks.filter_map(|network| network.as_str()?.parse().ok()).collect();
    if address.is_none_or(|address| address == ranges.api_server_ip()) && is_compatible(&networks, ranges.services) {
        return Ok(());
    }
    let problem = "differs from the service CIDR stored in this data directory; use the original value. Only a range of a \
                second family may be added";
    Err(Error::Flag { flag: "service-cidr", value: ranges.services.to_string(), problem })
}

/// Whether the configured ranges equal the stored ones or add a second family. Pure.
fn is_compatible(stored: &[Cidr], requested: Dual<Cidr>) -> bool {
    requested.iter().collect::<Vec<Cidr>>().starts_with(stored)
}

/// Restores deleted or changed bootstrap objects until shutdown.
pub async fn reconcile_forever(app: Arc<App>, advertised: AdvertisedAddress) {
    let (mut membership, mut log_throttle, ranges) =
        (app.storage.store.raw().membership(), LogThrottle::default(), watched_keys());
    loop {
        membership.mark_unchanged();
        let watch = |range: &keys::Range| app.storage.store.watch(range.start.clone(), range.end.clone(), 0);
        // Also react when a member's address changes.
        let Ok(mut members) = app.storage.store.raw().watch(Bytes::from_static(MEMBERS), prefix_end(MEMBERS), 0) else {
            return;
        };
        // Watch before reading, so that no change is missed.
        let Ok(mut watchers) = ranges.iter().map(watch).collect::<Result<Vec<_>, _>>() else { return };
        if let Err(error) = run(&app, advertised).await {
            if log_throttle.is_due(LOG_INTERVAL) {
                tracing::warn!(%error, "failed to reconcile bootstrap objects; retrying");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        let changes = watchers.iter_mut().map(|watcher| Box::pin(watcher.next()));
        tokio::select! {
            (event, ..) = futures_util::future::select_all(changes) => {
                if let Err(store::WatchError::Closed) = event {
                    return;
                }
            }
            event = members.next() => if let Err(store::WatchError::Closed) = event { return },
            changed = membership.changed() => if changed.is_err() { return },
            () = app.cluster.report.vips_registered.notified() => {}
        }
    }
}

/// The keys of the objects to restore.
fn watched_keys() -> Vec<keys::Range> {
    let key = |group: &str, plural: &str, namespace: &str, name: &str| {
        keys::Range::key(keys::object(kind_of(group, plural), namespace, name))
    };
    let namespaces = core("namespaces").protected_names.iter().map(|name| key("", "namespaces", "", name));
    let service_objects = [("", "services"), ("", "endpoints"), ("discovery.k8s.io", "endpointslices")];
    let flows = ["flowschemas", "prioritylevelconfigurations"]
        .map(|plural| keys::collection(kind_of(flowcontrol::flow_schema::GROUP, plural), ""));
    namespaces
        .chain(service_objects.map(|(group, plural)| key(group, plural, "default", "kubernetes")))
        .chain(flows)
        .collect()
}

fn service(cluster: &ClusterState, advertised: AdvertisedAddress) -> Value {
    let mut service = json!({
        "metadata": {"name": "kubernetes", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP",
            "clusterIP": cluster.network.ranges.api_server_ip().to_string(),
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": advertised.port}],
            "sessionAffinity": "None",
        },
    });
    if cluster.domain != DEFAULT_CLUSTER_DOMAIN {
        service["metadata"]["annotations"][CLUSTER_DOMAIN_ANNOTATION] = json!(cluster.domain);
    }
    service
}

fn endpoints(addresses: &[IpAddr], port: u16) -> Value {
    let addresses: Vec<Value> = addresses.iter().map(|ip| json!({"ip": ip.to_string()})).collect();
    json!({
        "metadata": {"name": "kubernetes", "labels": {SKIP_MIRROR_LABEL: "true"}},
        "subsets": [{
            "addresses": addresses,
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        }],
    })
}

fn endpoint_slice(addresses: &[IpAddr], port: u16) -> Value {
    let endpoint = |ip: &IpAddr| json!({"addresses": [ip.to_string()], "conditions": {"ready": true}});
    let endpoints: Vec<Value> = addresses.iter().map(endpoint).collect();
    json!({
        "metadata": {"name": "kubernetes", "labels": {SERVICE_NAME_LABEL: "kubernetes"}},
        "addressType": if addresses.iter().all(IpAddr::is_ipv4) { "IPv4" } else { "IPv6" },
        "endpoints": endpoints,
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    })
}

fn kind_of(group: &str, plural: &str) -> &'static Arc<Kind> {
    built_in().by_plural(group, "v1", plural).expect("the kinds of bootstrap objects are built in")
}

fn write(kind: &Arc<Kind>, verb: Verb, namespace: &str, value: Value) -> Write {
    let name = api::meta::name(&value).to_owned();
    let target = RequestInfo { kind: kind.clone(), verb, namespace: namespace.into(), name, subresource_spec: None };
    let requested = Payload::Value(value);
    Write::internal(target, if verb == Verb::Create { WriteOp::Create(requested) } else { WriteOp::Replace(requested) })
}

fn fail(kind: &Kind, object: &Value, status: Status) -> Error {
    Error::Bootstrap { object: format!("{} {}", kind.resource(), api::meta::name(object)), problem: status.message }
}

/// Creates an object unless one of that name exists.
async fn ensure(app: &App, group: &str, plural: &str, namespace: &str, value: Value) -> Result<(), Error> {
    let kind = kind_of(group, plural);
    let found = app.storage.find(kind, namespace, api::meta::name(&value));
    if found.map_err(|status| fail(kind, &value, status))?.is_some() {
        return Ok(());
    }
    match app.write(&write(kind, Verb::Create, namespace, value.clone())).await {
        Ok(_) => Ok(()),
        // A peer created it first. For a Service, that can also surface as an already allocated IP.
        Err(status) if status.reason == Reason::AlreadyExists => Ok(()),
        Err(status) => match app.storage.find(kind, namespace, api::meta::name(&value)) {
            Ok(Some(_)) => Ok(()),
            _ => Err(fail(kind, &value, status)),
        },
    }
}

/// Like [`ensure`], and brings an existing object up to date.
async fn replace(app: &App, group: &str, plural: &str, namespace: &str, value: Value) -> Result<(), Error> {
    ensure(app, group, plural, namespace, value.clone()).await?;
    let kind = kind_of(group, plural);
    let written = app.write(&write(kind, Verb::Update, namespace, value.clone())).await;
    written.map(drop).map_err(|status| fail(kind, &value, status))
}

/// Writes back a stored object, unless it has changed since it was read.
pub async fn update(app: &App, kind: &Arc<Kind>, object: Value) -> Result<(), Status> {
    let namespace = api::meta::namespace(&object).to_owned();
    app.write(&write(kind, Verb::Update, &namespace, object)).await.map(drop)
}

/// Deletes a stored object, unless it has changed since it was read.
async fn delete(app: &App, kind: &Arc<Kind>, object: &Value) -> Result<(), Status> {
    let target = RequestInfo {
        kind: kind.clone(),
        verb: Verb::Delete,
        namespace: api::meta::namespace(object).to_owned(),
        name: api::meta::name(object).to_owned(),
        subresource_spec: None,
    };
    let preconditions =
        Preconditions { uid: None, resource_version: Some(api::meta::resource_version(object).to_owned()) };
    let options = DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() };
    app.write(&Write::internal(target, WriteOp::Delete(options))).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_cidr_may_only_gain_a_second_family() {
        for (stored, requested, expected) in [
            (&["10.96.0.0/16"][..], "10.96.0.0/16", true),
            (&[], "10.96.0.0/16", true),
            (&["10.96.0.0/16"], "10.96.0.0/16,fd00:96::/112", true),
            (&["10.96.0.0/16"], "fd00:96::/112,10.96.0.0/16", false),
            (&["10.96.0.0/16"], "10.96.0.0/12", false),
            (&["10.96.0.0/16", "fd00:96::/112"], "10.96.0.0/16,fd00:96::/112", true),
            (&["10.96.0.0/16", "fd00:96::/112"], "10.96.0.0/16,fd00:97::/112", false),
            (&["10.96.0.0/16", "fd00:96::/112"], "10.96.0.0/16", false),
        ] {
            let stored: Vec<Cidr> = stored.iter().map(|network| network.parse().unwrap()).collect();
            assert_eq!(is_compatible(&stored, requested.parse().unwrap()), expected, "{stored:?} {requested}");
        }
    }
}
