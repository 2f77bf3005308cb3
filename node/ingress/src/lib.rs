//! The built-in Ingress controller and Gateway API data plane: an HTTP and TLS reverse proxy on every node.
//!
//! - `process`: the proxy's process, which outlives the agent and hands its ports to its successor.
//! - `listener`: the node's listening ports, TLS termination and SNI.
//! - `routing`: compiles Ingresses, Gateways and annotations into a route table.
//! - `loader`: reads the Secrets and CA bundles that the table references.
//! - `proxy`: request handling, filters, external auth and forwarded headers.
//! - `relay`: copies the bytes of upgraded connections and opaque streams.
//! - `access`: basic authentication, client certificates and rate limits.
//! - `upstream`: endpoint selection, connection pools and HTTP/1.1 to backends.
//! - `telemetry`: the access log, events and metrics.
//!
//! No process runs until an Ingress or Gateway needs it. Apart from ReferenceGrants, the Gateway API is watched only if
//! there are Gateways. Middlewares are watched only if an Ingress names one.

mod access;
mod custom_watch;
mod error;
mod listener;
mod loader;
mod process;
mod proxy;
mod relay;
mod routing;
mod telemetry;
mod upstream;

use std::{
    collections::BTreeSet,
    future::pending,
    net::SocketAddr,
    slice,
    sync::Arc,
    time::{Duration, Instant},
};

use api::net::{gateway::GatewayGraph, middleware};
use client::{
    Cache, Cached, Client, Heartbeat, ListParams, Subscription,
    events::{EventNote, Recorder},
    watchdog::HEARTBEAT_INTERVAL,
};
use custom_watch::CustomWatch;
use ingress_config::{Environment, Middlewares, has_missing_class, is_served, names_middlewares};
use k8s_openapi::api::{
    core::v1::{Namespace, Node, ObjectReference},
    networking::v1::{Ingress, IngressClass},
};
use listener::{
    addresses::{OtherAddresses, WEB_PORTS},
    ports::{ListenAddress, PortListeners},
};
use loader::{Loader, Progress};
use process::control::Control;
pub use process::{run, supervisor::supervise};
use proxy::ProxyState;
use routing::{
    Sources, builder::TableBuilder, inputs::Inputs, last_known::LastKnown, patterns::Patterns, table::RouteTable,
};
use shared::{
    ingress_proxy::{Config, control},
    last_known::SERVER_GRACE,
    views::service::Service,
};
use telemetry::{
    events::{Reported, is_reporter},
    taken_ports,
};
use tokio::{
    sync::watch,
    time::{interval, sleep, timeout},
};

use crate::routing::{gateway, last_known};

/// Batches changes, since each copies the table, and some rebuild it.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// How long clients wait for a restarted agent's caches to sync. After that the API server is probably unreachable, and
/// other nodes may do better.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a predecessor keeps the ports while this process waits for each of a server, the Gateways and the Secrets.
/// The predecessor's state is at least as new as the saved one.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a new table's ports stay closed while its Secrets load. Its routes are used at once.
const LOAD_TIMEOUT: Duration = Duration::from_millis(200);

/// Batches the events and saves that follow from loading many Secrets.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

struct Settings<'a> {
    config: &'a Config,
    client: &'a Client,
    control: &'a Control,
    /// A cache of only this node.
    own_node: Arc<Cache<Node>>,
    recorder: Recorder,
    /// Whether another process had the ports when this one started.
    has_predecessor: bool,
}

/// Keeps the routes and ports current. Once this is dropped, they stay as they are.
async fn follow_routes(
    config: &Config,
    client: &Client,
    control: &Control,
    heartbeat: &Heartbeat,
    proxy: &ProxyState,
    last_known: &LastKnown,
    listeners: &mut PortListeners,
) {
    let (recorder, write_events) = Recorder::new(client.clone(), Some(config.node_name.clone()));
    let own_node = own_node_cache(client, config);
    let has_predecessor = control::is_served(&config.run_dir).await;
    let settings = Settings { config, client, control, own_node, recorder, has_predecessor };
    let (tables, table_updates) = watch::channel(Arc::default());
    let (progress_updates, progress) = watch::channel(Progress::default());
    let loader = LoaderHandle { tables, progress };
    tokio::select! {
        () = serve(&settings, heartbeat, proxy, loader, last_known, listeners) => {}
        () = Loader::new(client, proxy).run(table_updates, progress_updates) => {}
        () = proxy.backends.external_names.nodes.publish_host_ports(client, &settings.own_node) => {}
        () = last_known.run() => {}
        () = write_events => {}
    }
}

fn own_node_cache(client: &Client, config: &Config) -> Arc<Cache<Node>> {
    client.cache_with_selectors(ListParams::fields(format!("metadata.name={}", config.node_name)))
}

/// The channels to and from the [`Loader`].
struct LoaderHandle {
    tables: watch::Sender<Arc<RouteTable>>,
    progress: watch::Receiver<Progress>,
}

/// Serves until dropped.
async fn serve(
    settings: &Settings<'_>,
    heartbeat: &Heartbeat,
    proxy: &ProxyState,
    mut loader: LoaderHandle,
    last_known: &LastKnown,
    listeners: &mut PortListeners,
) {
    let client = settings.client;
    let (ingresses, services): (Arc<Cache<Ingress>>, Arc<Cache<Service>>) = (client.cache(), client.cache());
    let (namespaces, classes): (Arc<Cache<Namespace>>, Arc<Cache<IngressClass>>) = (client.cache(), client.cache());
    let mut changes = Changes::subscribe(client, &settings.own_node);
    listeners.rebind();
    let mut gateway_watch = CustomWatch::new(api::net::gateway::kinds());
    let mut middleware_watch = CustomWatch::new(middleware::kinds());
    let mut grant_watch = CustomWatch::new(slice::from_ref(api::net::gateway::kind("referencegrants")));
    let synced =
        async { tokio::join!(ingresses.synced(), proxy.backends.synced(), namespaces.synced(), classes.synced()) };
    let until_synced = async {
        tokio::select! {
            biased;
            _ = synced => {}
            () = serve_last_known(settings, proxy, last_known, listeners, &mut gateway_watch, &mut middleware_watch) => {}
        }
    };
    heartbeat.while_waiting(until_synced).await;
    let is_predecessor_serving = settings.has_predecessor && listeners.sockets().is_empty();
    if is_predecessor_serving && !gateway_services(&services).is_empty() {
        // Taking over without the Gateways would close their ports.
        let _ = heartbeat.while_waiting(timeout(TAKEOVER_TIMEOUT, gateway_watch.sync(client))).await;
    }
    if is_predecessor_serving
        && ingresses.list().iter().any(|it| names_middlewares(it) && is_served(it, &classes.list()))
    {
        let _ = heartbeat.while_waiting(timeout(TAKEOVER_TIMEOUT, middleware_watch.sync(client))).await;
    }
    let mut reported = Reported::default();
    let mut builder = TableBuilder::default();
    let mut ticker = interval(HEARTBEAT_INTERVAL);
    let mut is_periodic = true;
    // At first, clients reach the predecessor or wait in the backlog, which is better than a fallback certificate.
    let mut load_timeout = if is_predecessor_serving { TAKEOVER_TIMEOUT } else { SYNC_TIMEOUT };
    let mut addresses = OtherAddresses::watch(settings.config);
    loop {
        heartbeat.beat();
        changes.skip();
        let services_by_gateway = gateway_services(&services);
        heartbeat.while_waiting(gateway_watch.refresh(client, !services_by_gateway.is_empty(), is_periodic)).await;
        let (mut ingresses, classes) = (ingresses.list(), classes.list());
        ingresses.retain(|ingress| is_served(ingress, &classes) || has_missing_class(ingress, &classes));
        let needs_middlewares = ingresses.iter().any(|ingress| names_middlewares(ingress));
        heartbeat.while_waiting(middleware_watch.refresh(client, needs_middlewares, is_periodic)).await;
        let has_routes = !ingresses.is_empty() || !services_by_gateway.is_empty();
        heartbeat.while_waiting(grant_watch.refresh(client, has_routes, is_periodic)).await;
        let grants = grant_watch.objects.clone();
        if let Some(grants) = &grants {
            proxy.backends.set_grants(Arc::clone(grants));
        }
        let (gateway_objects, middlewares) = (gateway_watch.objects.clone(), middleware_watch.objects.clone());
        let inputs = Inputs {
            ingresses: ingresses.clone(),
            classes: classes.clone(),
            namespaces: namespaces.list(),
            gateway_objects: gateway_objects.clone(),
            middlewares: middlewares.clone(),
            gateway_services: services_by_gateway,
        };
        if let Some(update) = builder.update(inputs) {
            proxy.update_table(&update.table, |namespace| update.has_compiled(namespace));
            loader.tables.send_replace(update.table);
        }
        let environment = builder.environment();
        let table = Arc::clone(&loader.tables.borrow());
        let loaded = loader.progress.wait_for(|progress| Arc::ptr_eq(&progress.table, &table));
        drop(timeout(load_timeout, loaded).await);
        load_timeout = LOAD_TIMEOUT;
        heartbeat.beat();
        listen(settings, proxy, listeners, &mut addresses);
        let node = settings.own_node.list().pop();
        if let Some(node) = &node {
            let ports = listeners.taken_ports(settings.config.node_ips);
            taken_ports::annotate(client, node, &ports, &listeners.taken_addresses()).await;
        }
        if is_periodic {
            ticker.reset();
            proxy.backends.expire();
            proxy.rate_limiter.prune(Instant::now());
        }
        let mut to_report = ingresses.clone();
        to_report.retain(|ingress| is_served(ingress, &classes));
        to_report.retain(|ingress| node.as_ref().is_some_and(|node| is_reporter(node, ingress)));
        // Reports and saves what the loader finds, until the table must be rebuilt.
        is_periodic = loop {
            let events = reported.update(&loader.progress.borrow_and_update().errors, &to_report, environment, &table);
            record_events(settings, events);
            last_known.update(last_known::State {
                ingresses: ingresses.clone(),
                classes: classes.clone(),
                gateway_objects: gateway_objects.as_deref().map(last_known::to_lists),
                middlewares: middlewares.as_deref().map(last_known::to_lists),
                grants: grants.as_deref().map(last_known::to_lists),
                host_port_pods: proxy.backends.external_names.nodes.host_port_pods(),
                key_pairs: proxy.certificates.key_pairs(),
                ca_bundles: proxy.backends.ca_bundles(),
                auth_secrets: proxy.auth_secrets.to_saved(),
            });
            let loaded_more = async {
                sleep(REPORT_INTERVAL).await;
                loader.progress.changed().await
            };
            tokio::select! {
                _ = ticker.tick() => break true,
                () = changes.next() => break false,
                () = gateway_watch.changed() => break false,
                () = middleware_watch.changed() => break false,
                () = grant_watch.changed() => break false,
                () = addresses.changed() => break false,
                Ok(()) = loaded_more => {}
            }
        };
        if !is_periodic {
            sleep(DEBOUNCE).await;
        }
    }
}

fn index_middlewares(watch: &CustomWatch) -> Arc<Middlewares> {
    watch.objects.as_deref().map(Middlewares::from_objects).unwrap_or_default().into()
}

/// Records events on their objects, or on the Node if they have none.
fn record_events(settings: &Settings<'_>, events: Vec<(Option<ObjectReference>, EventNote)>) {
    for (involved, note) in events {
        if let Some(object) = involved {
            settings.recorder.record("ingress", object, note);
        } else {
            tracing::warn!(reason = note.reason, "{}", note.message);
            record_node_event(settings, note);
        }
    }
}

fn record_node_event(settings: &Settings<'_>, note: EventNote) {
    let name = Some(settings.config.node_name.clone());
    // `kubectl describe node` expects the node's name as the UID.
    let node = ObjectReference { kind: Some("Node".to_owned()), uid: name.clone(), name, ..ObjectReference::default() };
    settings.recorder.record("kubelet", node, note);
}

/// Serves the saved state if no API server answers soon. Runs until dropped.
async fn serve_last_known(
    settings: &Settings<'_>,
    proxy: &ProxyState,
    last_known: &LastKnown,
    listeners: &mut PortListeners,
    gateway_watch: &mut CustomWatch,
    middleware_watch: &mut CustomWatch,
) {
    let services: Arc<Cache<Service>> = settings.client.cache();
    sleep(if settings.has_predecessor { TAKEOVER_TIMEOUT } else { SERVER_GRACE }).await;
    let Some(state) = last_known.load().await else {
        sleep(SYNC_TIMEOUT.saturating_sub(SERVER_GRACE)).await;
        listeners.close_rebound();
        return pending().await;
    };
    let Config { data_dir, run_dir, node_name, cluster_cidr, .. } = settings.config;
    let network =
        shared::last_known::LastKnown::new(settings.client, &data_dir.join("network"), &run_dir.join("network"));
    network.restore(node_name, *cluster_cidr).await;
    if timeout(SYNC_TIMEOUT, services.usable()).await.is_err() {
        listeners.close_rebound();
        services.usable().await;
    }
    gateway_watch.objects = state.gateway_objects.map(|lists| Arc::new(last_known::from_lists(lists)));
    middleware_watch.objects = state.middlewares.map(|lists| Arc::new(last_known::from_lists(lists)));
    let sources = Sources {
        ingresses: &state.ingresses,
        classes: &state.classes,
        environment: &Environment::new(&state.classes, index_middlewares(middleware_watch)),
        graph: GatewayGraph {
            objects: &gateway_watch.objects.clone().unwrap_or_default(),
            namespaces: &settings.client.cache::<Namespace>().list(),
        },
        gateway_services: &gateway_services(&services),
    };
    let table = Arc::new(routing::build(&sources, &mut Patterns::default()));
    proxy.backends.set_grants(Arc::new(last_known::from_lists(state.grants.unwrap_or_default())));
    proxy.backends.external_names.nodes.restore(state.host_port_pods);
    proxy.certificates.restore(state.key_pairs);
    proxy.backends.restore(&table, state.ca_bundles);
    proxy.auth_secrets.restore(state.auth_secrets);
    if !table.ports.is_empty() {
        tracing::warn!("no server has answered yet; serving the last known Ingresses and Gateways");
    }
    proxy.set_table(&table);
    let mut addresses = OtherAddresses::watch(settings.config);
    loop {
        listen(settings, proxy, listeners, &mut addresses);
        let _ = timeout(HEARTBEAT_INTERVAL, addresses.changed()).await;
    }
}

/// Returns the Services that Gateways own.
fn gateway_services(services: &Cache<Service>) -> gateway::GatewayServices {
    let key =
        |service: &Service| Some((service.identity.key.namespace.clone(), service.gateway.as_deref()?.to_owned()));
    services.list().into_iter().filter_map(|service| Some((key(&service)?, service))).collect()
}

/// Listens on the ports of the proxy's table. The first call takes them over from the predecessor.
fn listen(settings: &Settings<'_>, proxy: &ProxyState, listeners: &mut PortListeners, others: &mut OtherAddresses<'_>) {
    let table = proxy.table();
    let mut addresses = BTreeSet::new();
    for ip in settings.config.node_ips.iter() {
        addresses.extend(table.ports.keys().map(|port| ListenAddress::Tcp(SocketAddr::new(ip, *port))));
        addresses.extend(table.udp_ports.keys().map(|port| ListenAddress::Udp(SocketAddr::new(ip, *port))));
    }
    let local = others.refresh();
    for port in WEB_PORTS.iter().chain(table.class_ports.keys()).filter(|port| table.routes_at(**port).is_some()) {
        let ips = settings.config.node_ips.iter().chain(local.selected.iter().copied());
        addresses.extend(ips.map(|ip| ListenAddress::Tcp(SocketAddr::new(ip, *port))));
    }
    proxy.backends.set_local_addresses(local);
    listeners.inherit(settings.control.take_over());
    for address in listeners.open(&addresses) {
        let message = format!("cannot serve Ingresses and Gateways on {address}: another process is using that port");
        record_node_event(settings, EventNote::warning("PortTaken", message));
    }
}

/// Subscriptions to all inputs except the custom resources.
struct Changes {
    ingresses: Subscription<Ingress>,
    services: Subscription<Service>,
    namespaces: Subscription<Namespace>,
    classes: Subscription<IngressClass>,
    own_node: Subscription<Node>,
}

impl Changes {
    fn subscribe(client: &Client, own_node: &Cache<Node>) -> Changes {
        Changes {
            ingresses: client.cache().subscribe(),
            services: client.cache().subscribe(),
            namespaces: client.cache().subscribe(),
            classes: client.cache().subscribe(),
            own_node: own_node.subscribe(),
        }
    }

    async fn next(&mut self) {
        tokio::select! {
            () = changed(&mut self.ingresses, |_| true) => {}
            () = changed(&mut self.services, |service| service.gateway.is_some()) => {}
            () = changed(&mut self.namespaces, |_| true) => {}
            () = changed(&mut self.classes, |_| true) => {}
            () = changed(&mut self.own_node, |_| true) => {}
        }
    }

    fn skip(&mut self) {
        self.ingresses.skip();
        self.services.skip();
        self.namespaces.skip();
        self.classes.skip();
        self.own_node.skip();
    }
}

/// Waits for a change to an object that matches the predicate.
async fn changed<K: Cached>(changes: &mut Subscription<K>, is_relevant: impl Fn(&K) -> bool) {
    while let Some(update) = changes.next().await {
        let versions = update.change().map(|change| [&change.old, &change.new]);
        if versions.is_none_or(|versions| versions.into_iter().flatten().any(|object| is_relevant(object))) {
            return;
        }
    }
    pending().await
}
