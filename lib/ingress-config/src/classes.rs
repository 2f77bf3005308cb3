//! Decides where the Ingresses of each class are served. Pure.
//!
//! A class often was the access control: one controller served the internet, and another the LAN. So a further class
//! is served nowhere until its annotation [`listen::ANNOTATION`] says where.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::net::ingress_class::{
    BUILT_IN_CLASS,
    listen::{self, Listen},
};
use client::object;
use k8s_openapi::api::networking::v1::IngressClass;

use super::{has_built_in_controller, is_ingress_port};

/// On an IngressClass: the controller's record of a further class, which stays one when the first class is deleted.
pub const FURTHER_CLASS_ANNOTATION: &str = "minik8s.io/further-class";

/// The event reason for an Ingress whose class is served nowhere.
pub const NOT_SERVED_REASON: &str = "IngressClassNotServed";

/// The classes of the controllers that the built-in one replaces, as they install themselves.
const DEFAULT_NAMES: [&str; 2] = ["nginx", "traefik"];

/// A class with one of these words in its name is never the first, even if it is the oldest.
const PRIVATE_WORDS: [&str; 7] = ["int", "internal", "intranet", "lan", "local", "private", "vpn"];

/// The classes of the built-in controller.
#[derive(Debug, Default)]
pub struct Classes(BTreeMap<String, Class>);

#[derive(Clone, Debug)]
pub struct Class {
    pub listen: Result<Arc<Listen>, NotServed>,
    /// By name. One whose annotation is invalid is `None`.
    pub entry_points: BTreeMap<String, Option<Arc<Listen>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotServed {
    FurtherClass,
    /// Only a server that does not know the annotation stores an invalid one.
    InvalidAnnotation(&'static str),
}

impl Classes {
    pub fn new(classes: &[Arc<IngressClass>]) -> Classes {
        let ours = classes.iter().filter(|class| is_built_in(class) || has_built_in_controller(class));
        let ours: Vec<&IngressClass> = ours.map(Arc::as_ref).collect();
        let first = first_classes(&ours);
        let entry = |class: &&IngressClass| {
            let name = object::name(*class);
            (name.to_owned(), Class::new(class, first.contains(name)))
        };
        Classes(ours.iter().map(entry).collect())
    }

    /// `None` stands for an Ingress without a class.
    pub fn get(&self, name: Option<&str>) -> Option<&Class> {
        self.0.get(name.unwrap_or(BUILT_IN_CLASS))
    }

    /// Returns the TCP ports besides 80 and 443 that belong to a class or an entry point.
    pub fn own_ports(&self) -> BTreeSet<u16> {
        let listens =
            self.0.values().flat_map(|class| class.listen.iter().chain(class.entry_points.values().flatten()));
        let ports = listens.flat_map(|listen| [listen.http, listen.https]).flatten();
        ports.filter(|port| !is_ingress_port(*port)).collect()
    }
}

impl Class {
    fn new(class: &IngressClass, is_first: bool) -> Class {
        let listen = match object::annotation(class, listen::ANNOTATION) {
            Some(text) => Listen::parse(text).map(Arc::new).map_err(NotServed::InvalidAnnotation),
            None if is_first => Ok(Arc::default()),
            None => Err(NotServed::FurtherClass),
        };
        let entry_points = class.metadata.annotations.iter().flatten().filter_map(|(name, text)| {
            let name = name.strip_prefix(listen::ENTRY_POINT_PREFIX)?;
            Some((name.to_owned(), Listen::parse(text).ok().map(Arc::new)))
        });
        Class { listen, entry_points: entry_points.collect() }
    }
}

impl Default for Class {
    fn default() -> Class {
        Class { listen: Ok(Arc::default()), entry_points: BTreeMap::new() }
    }
}

impl NotServed {
    pub fn message(self, class: &str) -> String {
        let annotation = listen::ANNOTATION;
        match self {
            NotServed::FurtherClass => format!(
                "IngressClass {class} is not served: it may be meant for other clients than the other classes. Set its \
                 annotation {annotation} to source-ranges=CIDR,... for some clients, to `http=PORT https=PORT` or \
                 addresses=IP,... for ports or addresses of its own, or to `default` for all clients"
            ),
            NotServed::InvalidAnnotation(reason) => {
                format!("IngressClass {class} is not served: its annotation {annotation} {reason}")
            }
        }
    }
}

/// Returns the classes that are served without an annotation: the built-in one, and the oldest other. If that has a
/// default name, so is one with the other default name that is older than all remaining classes.
fn first_classes<'c>(classes: &[&'c IngressClass]) -> BTreeSet<&'c str> {
    let has_default_name = |class: &IngressClass| DEFAULT_NAMES.contains(&object::name(class));
    let order = |class: &IngressClass| (class.metadata.creation_timestamp.clone(), !has_default_name(class));
    let mut by_age = classes.to_vec();
    by_age.retain(|class| !is_built_in(class) && !has_private_name(class));
    by_age.sort_by_key(|class| order(class));
    let count = match by_age[..] {
        [oldest, ..] if has_default_name(oldest) => by_age.iter().take_while(|it| has_default_name(it)).count(),
        // Timestamps have whole seconds, so neither is known to be the first.
        [oldest, next, ..] if order(oldest) == order(next) => 0,
        _ => 1,
    };
    let first = by_age.into_iter().take(count).filter(|it| object::annotation(*it, FURTHER_CLASS_ANNOTATION).is_none());
    first.map(object::name).chain([BUILT_IN_CLASS]).collect()
}

fn is_built_in(class: &IngressClass) -> bool {
    object::name(class) == BUILT_IN_CLASS
}

fn has_private_name(class: &IngressClass) -> bool {
    object::name(class).split(['-', '.']).any(|word| PRIVATE_WORDS.contains(&word))
}

#[cfg(test)]
mod tests {
    use api::net::ingress_class::CONTROLLER;
    use serde_json::{from_value, json};

    use super::*;

    /// Parses `NAME:SECOND`, optionally followed by `:ANNOTATION=VALUE`.
    fn class(text: &str) -> Arc<IngressClass> {
        let mut fields = text.splitn(3, ':');
        let (name, second) = (fields.next(), fields.next().unwrap());
        let annotations = BTreeMap::from_iter(fields.next().and_then(|annotation| annotation.split_once('=')));
        let created = format!("2026-01-01T00:00:0{second}Z");
        let metadata = json!({"name": name, "creationTimestamp": created, "annotations": annotations});
        Arc::new(from_value(json!({"metadata": metadata, "spec": {"controller": CONTROLLER}})).unwrap())
    }

    #[test]
    fn further_class_is_served_only_once_it_has_an_annotation() {
        for (classes, served) in [
            ("minik8s:0 public:1", "minik8s public"),
            ("minik8s:0 nginx:1 traefik:2 office:2", "minik8s nginx traefik"),
            ("blue:1 green:2", "blue"),
            ("blue:1 green:1", ""),
            ("external:1 nginx:2", "external"),
            ("nginx-internal:1 nginx-external:2", "nginx-external"),
            ("blue:1:minik8s.io/listen=http=8080 green:2", "blue"),
            ("blue:1 green:2:minik8s.io/listen=default", "blue green"),
            ("green:2:minik8s.io/further-class=true", ""),
            ("minik8s:0:minik8s.io/listen=typo", ""),
        ] {
            let Classes(all) = Classes::new(&Vec::from_iter(classes.split(' ').map(class)));
            let names = all.iter().filter(|(_, class)| class.listen.is_ok()).map(|(name, _)| name.as_str());
            assert_eq!(Vec::from_iter(names).join(" "), served, "{classes}");
        }
    }
}
