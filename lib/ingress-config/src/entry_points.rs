//! The ports and addresses at which an Ingress is served, and to which clients. Its class decides, and Traefik's
//! annotation selects among the entry points of that class. Pure.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::net::ingress_class::{
    BUILT_IN_CLASS,
    listen::{ENTRY_POINT_PREFIX, HTTP_PORT, HTTPS_PORT, Listen},
};

use super::{
    Annotations, Cause, Ports,
    classes::{Class, Classes},
    guards::EffectiveAnnotations,
};

pub(super) const ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.entrypoints";

/// The entry points that every class has, unless it redefines them.
const HTTP_NAMES: [&str; 2] = ["web", "http"];
const HTTPS_NAMES: [&str; 2] = ["websecure", "https"];

/// The default one is empty, and admits no connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryPoints {
    class: Arc<Listen>,
    list: Vec<EntryPoint>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct EntryPoint {
    port: u16,
    is_https: bool,
    /// Its addresses and source ranges apply in addition to those of the class.
    listen: Arc<Listen>,
}

impl Annotations {
    pub(super) fn set_entry_points(&mut self, class: Option<&str>, classes: &Classes, all: &EffectiveAnnotations<'_>) {
        let default = Class::default();
        let settings = classes.get(class).unwrap_or(&default);
        self.separate_class = (settings.listen != default.listen).then(|| class.unwrap_or(BUILT_IN_CLASS).to_owned());
        // Traefik reads names in any case.
        let mut lists = all.iter().filter(|(name, _)| name.eq_ignore_ascii_case(ANNOTATION));
        let list = lists.next();
        let annotation = list.map_or(ANNOTATION, |(name, _)| name);
        if lists.next().is_some() {
            self.guards.refuse(Some(annotation), "is set in two spellings");
        }
        let entry_points = EntryPoints::new(settings, list.map(|(_, names)| *names)).or_else(|reason| {
            self.guards.refuse(Some(annotation), Cause::from(reason));
            EntryPoints::new(settings, None)
        });
        let entry_points = entry_points.unwrap_or_default();
        if !entry_points.is_empty() {
            self.guards.limit_ports(annotation, entry_points.protocols());
        }
        self.entry_points = (!entry_points.are_default()).then(|| Arc::new(entry_points));
    }

    /// Returns the ports at which the Ingress is served over HTTP, or over HTTPS.
    pub fn ports(&self, is_https: bool) -> BTreeSet<u16> {
        let Ports { http, https } = self.guards.ports;
        let (is_served, usual) = if is_https { (https, HTTPS_PORT) } else { (http, HTTP_PORT) };
        match &self.entry_points {
            _ if !is_served => BTreeSet::new(),
            Some(entry_points) => entry_points.ports(is_https).collect(),
            None => BTreeSet::from([usual]),
        }
    }
}

impl EntryPoints {
    /// `names` is the value of [`ANNOTATION`]. As in Traefik, unknown names are left out, unless all are unknown.
    fn new(class: &Class, names: Option<&str>) -> Result<EntryPoints, String> {
        let Ok(listen) = &class.listen else { return Ok(EntryPoints::default()) };
        let mut entry_points = EntryPoints { class: Arc::clone(listen), list: Vec::new() };
        let unrestricted = Arc::default();
        for name in names.unwrap_or("web,websecure").split(',').map(str::trim) {
            let usual = Ports { http: HTTP_NAMES.contains(&name), https: HTTPS_NAMES.contains(&name) };
            let synonyms = [HTTP_NAMES, HTTPS_NAMES].into_iter().find(|names| names.contains(&name));
            let mut spellings = [name].into_iter().chain(synonyms.into_iter().flatten());
            match spellings.find_map(|name| class.entry_points.get(name)) {
                Some(Some(own)) if usual.http || usual.https => entry_points.add(own, usual),
                Some(Some(own)) => entry_points.add(own, Ports::default()),
                Some(None) => {}
                None => entry_points.add(&unrestricted, usual),
            }
        }
        if entry_points.list.is_empty() {
            return Err(format!(
                "names no entry point of its IngressClass. Use web or websecure, or define the name with an annotation \
                 of the class, such as {ENTRY_POINT_PREFIX}NAME='https=8443 source-ranges=192.168.0.0/16'"
            ));
        }
        Ok(entry_points)
    }

    /// Adds the ports of an entry point. One that has none gets those of the class for `protocols`.
    fn add(&mut self, listen: &Arc<Listen>, protocols: Ports) {
        let [http, https] = if listen.has_ports() {
            [listen.http, listen.https]
        } else if self.class.has_ports() {
            [self.class.http.filter(|_| protocols.http), self.class.https.filter(|_| protocols.https)]
        } else {
            [protocols.http.then_some(HTTP_PORT), protocols.https.then_some(HTTPS_PORT)]
        };
        for (port, is_https) in [(http, false), (https, true)] {
            let entry_point = port.map(|port| EntryPoint { port, is_https, listen: Arc::clone(listen) });
            if let Some(entry_point) = entry_point.filter(|it| !self.list.contains(it)) {
                self.list.push(entry_point);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether they are nothing but port 80 or 443, at all addresses and for all clients.
    fn are_default(&self) -> bool {
        let is_default = |it: &EntryPoint| super::is_ingress_port(it.port) && is_open(&it.listen);
        !self.is_empty() && is_open(&self.class) && self.list.iter().all(is_default)
    }

    /// Whether the class is only for some clients or addresses.
    pub fn has_restricted_class(&self) -> bool {
        !is_open(&self.class)
    }

    fn protocols(&self) -> Ports {
        Ports { http: self.ports(false).next().is_some(), https: self.ports(true).next().is_some() }
    }

    pub fn ports(&self, is_https: bool) -> impl Iterator<Item = u16> {
        self.list.iter().filter(move |it| it.is_https == is_https).map(|it| it.port)
    }

    /// Whether a client that has connected to `local` is served.
    pub fn admit(&self, local: SocketAddr, is_https: bool, client: IpAddr) -> bool {
        let admits = |listen: &Listen| listen.has_address(local.ip()) && listen.admits_client(client);
        admits(&self.class)
            && self.list.iter().any(|it| it.port == local.port() && it.is_https == is_https && admits(&it.listen))
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.class.has_address(address) && self.list.iter().any(|it| it.listen.has_address(address))
    }

    /// Returns the single addresses that they name, which need not be those that a Node lists.
    pub fn named_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let listens = self.list.iter().map(|it| &it.listen).chain([&self.class]);
        let single = listens.flat_map(|listen| &listen.addresses).filter(|range| range.base() == range.last());
        single.map(|range| range.base()).filter(|address| self.has_address(*address))
    }
}

fn is_open(listen: &Listen) -> bool {
    listen.addresses.is_empty() && listen.source_ranges.is_empty()
}
