//! Finds the flag that disables a component. Only exact names match, because a similar flag disables something else.

/// Each flag, with the names that users know its component by, without hyphens.
const FLAGS: &[(&str, &[&str])] = &[
    ("--disable servicelb", &["servicelb", "loadbalancer", "lb", "klipperlb"]),
    ("--disable-dns", &["dns", "coredns", "kubedns"]),
    ("--disable-helm-controller", &["helm", "helmcontroller"]),
    ("--disable-ingress", &["ingress", "traefik"]),
    ("--disable-kube-proxy", &["kubeproxy"]),
    ("--disable-local-storage", &["localstorage", "localpath", "localpathprovisioner"]),
    ("--disable-metrics-api", &["metricsapi", "metricsserver"]),
    ("--disable-network-policy", &["networkpolicy", "networkpolicies"]),
];

pub fn flag_for(component: &str) -> Option<&'static str> {
    let name = component.to_lowercase().replace(['-', '_'], "");
    FLAGS.iter().find(|(_, names)| names.contains(&name.as_str())).map(|(flag, _)| *flag)
}
