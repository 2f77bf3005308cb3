//! Golden test of the nftables rules generated for each feature.
//!
//! Each step in `testdata/rules.txt` lists objects applied to a dual-stack node and, after a line of dashes, the
//! expected commands. Set `GOLDEN_REWRITE=1` to regenerate them.

use std::{collections::BTreeMap, env, fs, sync::Arc};

use api::net::ip_family::HasIpFamily;
use client::Key;
use k8s_openapi::api::{core::v1::Pod, networking::v1::NetworkPolicy};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared::views::{endpoint_slice::EndpointSlice, service::Service};

use crate::{
    names::Names,
    nft::text,
    podnet::{cni::NetworkMode, host_ports},
    policy::{self, compile::LocalPod},
    proxy::{
        base_chains::{self, BaseChains},
        compile::{self, ProxyConfig},
        ruleset::{Owner, Ruleset},
    },
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/rules.txt");
const DASHES: &str = "----\n";
/// Begins a step.
const STEP_PREFIX: &str = "\n## ";

/// By kind and name.
type Objects = BTreeMap<(String, String), Value>;

/// Node `a` of zone `z`, in one family.
struct FamilyState {
    proxy_config: ProxyConfig,
    base: BaseChains,
    /// None before the first step.
    ruleset: Option<Ruleset>,
    /// The last NetworkPolicy script that had rules.
    policies: String,
}

fn all<T: DeserializeOwned>(objects: &Objects, kind: &str) -> Vec<Arc<T>> {
    let matching = objects.iter().filter(|((object_kind, _), _)| object_kind == kind);
    matching.map(|(_, object)| Arc::new(serde_json::from_value(object.clone()).expect("an object"))).collect()
}

impl FamilyState {
    fn new(cluster_cidr: &str, service_cidr: &str) -> FamilyState {
        let cluster_cidr = cluster_cidr.parse().expect("a range");
        let service_cidr = service_cidr.parse().expect("a range");
        let (names, cluster_dns) = (Names::new("0000000a"), [10, 96, 0, 10].into());
        let base = BaseChains {
            names,
            cluster_cidr,
            service_cidr,
            cluster_dns,
            dns_redirect: crate::dns::RedirectMode::Stateless,
            network_mode: NetworkMode::Bridge,
            disabled: Default::default(),
            node_port_addresses: Default::default(),
            routed_clients: Vec::new(),
            local_only: None,
        };
        let proxy_config = ProxyConfig {
            node_name: "a".to_owned(),
            cluster_cidr,
            service_cidr,
            cluster_dns: Some(cluster_dns),
            avoided: Default::default(),
            is_node_ip_excluded: false,
        };
        FamilyState { proxy_config, base, ruleset: None, policies: String::new() }
    }

    /// Returns the commands that sync the tables to `objects`.
    fn sync(&mut self, objects: &Objects) -> String {
        let FamilyState { proxy_config: config, base, ruleset, policies } = self;
        let Some(ruleset) = ruleset else {
            return base_chains::replace(base, ruleset.insert(Ruleset::default())).collect();
        };
        let (slices, pods) = (all::<EndpointSlice>(objects, "EndpointSlice"), all::<Pod>(objects, "Pod"));
        let services = all::<Service>(objects, "Service").into_iter().map(|service| {
            let service_slices = slices.iter().filter(|slice| slice.service().as_ref() == Some(&service.identity.key));
            let service_slices: Vec<&EndpointSlice> = service_slices.map(Arc::as_ref).collect();
            (
                Owner::Service(service.identity.key.clone()),
                Some(compile::service(config, Some("z"), &service, &service_slices)),
            )
        });
        let ports = pods.iter().map(|pod| (Owner::Pod(Key::of(&**pod)), host_ports::pod_rules(config, pod)));
        let mut commands = text::encode(base.table(), &ruleset.apply(services.chain(ports)).batch);

        let local_pod = |pod: &Arc<Pod>| {
            let mut ips = pod.status.iter().flat_map(|it| it.pod_ips.iter().flatten()).flat_map(|it| it.ip.parse());
            Some(LocalPod { ip: ips.find(|ip| config.cluster_cidr.contains(*ip))?, pod: Arc::clone(pod) })
        };
        let local_pods: Vec<LocalPod> = pods.iter().filter_map(local_pod).collect();
        let network_policies = all::<NetworkPolicy>(objects, "NetworkPolicy");
        let script = policy::compile::compile(
            &base.names,
            base.network_mode,
            config.cluster_cidr.family(),
            &local_pods,
            &network_policies,
            &slices,
            &Default::default(),
        )
        .script;
        if script != *policies && policy::compile::has_rules(&script) {
            commands += &script;
            *policies = script;
        }
        commands
    }
}

#[test]
fn rules_match_golden_file() {
    let script = fs::read_to_string(SCRIPT).expect("the script");
    let mut families =
        [FamilyState::new("10.244.0.0/16", "10.96.0.0/16"), FamilyState::new("fd00:244::/56", "fd00:96::/112")];
    let (mut objects, mut steps) = (Objects::new(), Vec::new());
    let should_rewrite = env::var_os("GOLDEN_REWRITE").is_some();
    for step in script.split(STEP_PREFIX) {
        let (input, expected) = step.split_once(DASHES).expect("a line of dashes");
        let (title, list) = input.split_once('\n').expect("a title");
        for mut object in serde_saphyr::from_str::<Vec<Value>>(list).expect("a list of objects") {
            object["metadata"]["namespace"] = "n".into();
            let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|it| it.as_str().expect("a text"));
            objects.insert((kind.to_owned(), name.to_owned()), object.clone());
        }
        let actual: String = families.iter_mut().map(|family| family.sync(&objects)).collect();
        assert!(should_rewrite || actual == expected, "{title}: got\n{actual}\nexpected\n{expected}");
        steps.push(format!("{input}{DASHES}{actual}"));
    }
    if should_rewrite {
        fs::write(SCRIPT, steps.join(STEP_PREFIX)).expect("the script is written");
    }
}
