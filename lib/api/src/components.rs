//! The built-in components that server flags disable. The ingress has its own record, on its IngressClass.

use std::fmt;

/// On [`NAMESPACE`], the [`Disabled`] components of the leader. On a Node, those that its agent has stopped.
pub const ANNOTATION: &str = "minik8s.io/disabled-components";
pub const NAMESPACE: &str = "kube-system";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    KubeProxy,
    NetworkPolicy,
    Dns,
    LoadBalancer,
    LocalStorage,
    MetricsApi,
}

impl Component {
    const ALL: [Component; 6] =
        [Self::KubeProxy, Self::NetworkPolicy, Self::Dns, Self::LoadBalancer, Self::LocalStorage, Self::MetricsApi];

    pub fn name(self) -> &'static str {
        match self {
            Self::KubeProxy => "kube-proxy",
            Self::NetworkPolicy => "network-policy",
            Self::Dns => "dns",
            Self::LoadBalancer => "load-balancer",
            Self::LocalStorage => "local-storage",
            Self::MetricsApi => "metrics-api",
        }
    }

    /// The server flag that disables it.
    pub fn flag(self) -> String {
        match self {
            Self::LoadBalancer => "--disable servicelb".to_owned(),
            _ => format!("--disable-{}", self.name()),
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A set of components, formatted as their names with commas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disabled(u8);

impl Disabled {
    /// Skips unknown names, which a later release may write.
    pub fn parse(list: &str) -> Disabled {
        Component::ALL.into_iter().filter(|component| list.split(',').any(|name| name == component.name())).collect()
    }

    pub fn contains(self, component: Component) -> bool {
        self.0 & component.bit() != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Component> {
        Component::ALL.into_iter().filter(move |component| self.contains(*component))
    }

    /// Returns those that agents run.
    pub fn on_nodes(self) -> Disabled {
        self.iter()
            .filter(|it| matches!(it, Component::KubeProxy | Component::NetworkPolicy | Component::Dns))
            .collect()
    }

    /// The value of [`ANNOTATION`], which is absent for the empty set.
    pub fn annotation(self) -> Option<String> {
        (self.0 != 0).then(|| self.to_string())
    }

    /// Formats the server flags, each after a space.
    pub fn flags(self) -> String {
        self.iter().map(|component| format!(" {}", component.flag())).collect()
    }
}

impl FromIterator<Component> for Disabled {
    fn from_iter<I: IntoIterator<Item = Component>>(components: I) -> Disabled {
        Disabled(components.into_iter().fold(0, |bits, component| bits | component.bit()))
    }
}

impl fmt::Display for Disabled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(Component::name)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_names_are_skipped() {
        let disabled = Disabled::parse("metrics-api,later,dns,kube-proxy");
        assert_eq!(disabled.to_string(), "kube-proxy,dns,metrics-api");
        assert_eq!(disabled.on_nodes().flags(), " --disable-kube-proxy --disable-dns");
        assert_eq!(Disabled::parse("").annotation(), None);
    }
}
