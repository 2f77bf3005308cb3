//! Finds settings for programs that minik8s replaces, such as Traefik and MetalLB, and names their equivalents. A
//! controller records them as events, and the doctor as findings. Pure, including its submodules.
//!
//! The annotations of ingress controllers on an Ingress depend on its class, and are not covered here.

pub mod ingress_annotations;
mod table;

use std::collections::BTreeMap;

use self::table::{IMPLEMENTED, PROGRAMS, Setting};

/// The reason of the events.
pub const IGNORED_REASON: &str = "IgnoredSetting";

/// The advice for Traefik's TLS options.
pub const TLS_OPTIONS_EQUIVALENT: &str = "The ingress always offers TLS 1.2 and 1.3. For client certificates, use \
                                          nginx.ingress.kubernetes.io/auth-tls-secret";

/// Each setting becomes an event, and an object can have thousands of annotations.
const MAX_REPORTED: usize = 8;

/// The parts of an object that can hold settings.
#[derive(Clone, Copy, Default)]
pub struct Subject<'a> {
    pub group: &'a str,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub annotations: Option<&'a BTreeMap<String, String>>,
    pub labels: Option<&'a BTreeMap<String, String>>,
    /// The controller of an IngressClass or GatewayClass, or the provisioner of a StorageClass.
    pub controller: &'a str,
    /// The parameters of a StorageClass.
    pub parameters: Option<&'a BTreeMap<String, String>>,
}

/// What gives a setting its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consumer {
    /// A Deployment, DaemonSet or StatefulSet that runs the program with this name.
    Program(&'static str),
    /// The HelmChart with the object's namespace and name.
    HelmChart,
}

/// A setting that has no effect unless the cluster has its consumer.
#[derive(Debug)]
pub struct ForeignSetting {
    pub consumer: Consumer,
    /// Such as "annotation metallb.io/address-pool".
    description: String,
    pub equivalent: &'static str,
}

impl ForeignSetting {
    /// Describes the setting as ignored, for a cluster that lacks the consumer.
    pub fn cause(&self) -> String {
        let reason = match self.consumer {
            Consumer::Program(name) => format!("{name} is not installed"),
            Consumer::HelmChart => "no HelmChart has its namespace and name".to_owned(),
        };
        format!("The {} has no effect, because {reason}", self.description)
    }
}

impl Consumer {
    pub fn of_image(image: &str) -> Option<Consumer> {
        let repository = flat_repository(image);
        let program = PROGRAMS.iter().find(|it| it.images.iter().any(|suffix| repository.ends_with(suffix)))?;
        Some(program.consumer)
    }
}

impl Subject<'_> {
    pub fn foreign_settings(&self) -> Vec<ForeignSetting> {
        let mut found: Vec<ForeignSetting> = Vec::new();
        for program in PROGRAMS {
            for (setting, equivalent) in program.settings {
                for description in self.describe_matches(setting) {
                    if found.len() < MAX_REPORTED && found.iter().all(|it| it.description != description) {
                        found.push(ForeignSetting { consumer: program.consumer, description, equivalent });
                    }
                }
            }
        }
        found
    }

    /// Whether objects of the kind can have settings outside their metadata.
    pub fn is_class(&self) -> bool {
        matches!(
            (self.group, self.kind),
            ("networking.k8s.io", "IngressClass")
                | ("gateway.networking.k8s.io", "GatewayClass")
                | ("storage.k8s.io", "StorageClass")
        )
    }

    fn describe_matches(&self, setting: &Setting) -> Vec<String> {
        let whole = |is_match: bool| Vec::from_iter(is_match.then(|| self.kind.to_owned()));
        let is_kind = |kind: &str| self.kind == kind && (self.group.is_empty() || self.group.ends_with(".k8s.io"));
        match *setting {
            Setting::Annotation(kind, key) if is_kind(kind) => describe_keys("annotation", self.annotations, key),
            Setting::Label(kind, key) if is_kind(kind) => describe_keys("label", self.labels, key),
            Setting::LocalParameter(key) if self.controller == api::well_known::LOCAL_PROVISIONER => {
                describe_keys("parameter", self.parameters, key)
            }
            Setting::Class(controller) => whole(matches(controller, self.controller)),
            Setting::ConfigMap { namespace, name } if is_kind("ConfigMap") => {
                whole(matches(namespace, self.namespace) && matches(name, self.name))
            }
            Setting::Custom { groups, kind, name } => {
                whole(groups.contains(&self.group) && matches(kind, self.kind) && matches(name, self.name))
            }
            _ => Vec::new(),
        }
    }
}

/// Returns an image's repository with `-` for `/`. Its end identifies a program, also in the names that mirrors use.
pub fn flat_repository(image: &str) -> String {
    let (path, last) = image.rsplit_once('/').unwrap_or(("", image));
    format!("{path}/{}", last.split([':', '@']).next().unwrap_or_default()).replace('/', "-")
}

fn describe_keys(noun: &str, entries: Option<&BTreeMap<String, String>>, pattern: &str) -> Vec<String> {
    let keys = entries.into_iter().flat_map(BTreeMap::keys);
    let ignored = keys.filter(|key| matches(pattern, key) && !IMPLEMENTED.contains(&key.as_str()));
    ignored.take(MAX_REPORTED).map(|key| format!("{noun} {key}")).collect()
}

/// Matches a pattern of a table: alternatives separated by `|`, in each of which one `*` stands for any text.
pub fn matches(pattern: &str, text: &str) -> bool {
    pattern.split('|').any(|alternative| match alternative.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => text == alternative,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_recognized_by_their_images() {
        for (image, expected) in [
            ("traefik", Some("Traefik")),
            ("mirror:5000/rancher/mirrored-library-traefik:3.3", Some("Traefik")),
            ("traefik/whoami", None),
            ("registry.k8s.io/ingress-nginx/controller:v1.12.0@sha256:00", Some("ingress-nginx")),
            ("nginx:traefik", None),
            ("quay.io/metallb/speaker@sha256:00", Some("MetalLB")),
        ] {
            assert_eq!(Consumer::of_image(image), expected.map(Consumer::Program), "{image}");
        }
    }

    #[test]
    fn classes_are_recognized_by_their_controllers() {
        for (controller, expected) in [
            ("k8s.io/ingress-nginx", Some("minik8s.io/ingress")),
            ("k8s.io/internal-ingress-nginx", Some("minik8s.io/ingress")),
            ("k8s.io/ingress-nginx-internal", Some("minik8s.io/ingress")),
            ("traefik.io/gateway-controller", Some("minik8s.io/gateway")),
            ("minik8s.io/ingress", None),
            ("", None),
        ] {
            let found = Subject { controller, ..Subject::default() }.foreign_settings();
            assert_eq!(found.first().and_then(|it| it.equivalent.rsplit(' ').next()), expected, "{controller}");
        }
    }

    #[test]
    fn settings_of_one_object_are_bounded() {
        let annotations = (0..1000).map(|number| (format!("metallb.io/{number}"), String::new())).collect();
        let service = Subject { kind: "Service", annotations: Some(&annotations), ..Subject::default() };
        assert_eq!(service.foreign_settings().len(), MAX_REPORTED);
    }
}
