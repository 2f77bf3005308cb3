use api::net::ip_family::Family;
use proptest::prelude::*;

use super::*;
use crate::nft::{
    batch::{COUNT_CHAIN, Command, SOURCE_DENIED_CHAIN, Table},
    text,
};

const TABLE: Table<'_> = Table { family: Family::V4, name: "t" };

fn endpoint(n: u8) -> SocketAddr {
    SocketAddr::new([10, 244, 1, n].into(), 8080)
}

fn vip(n: u8) -> Frontend {
    Frontend { kind: FrontendKind::Vip, ip: [10, 96, 0, n].into(), protocol: Protocol::Udp, port: 80 }
}

fn owner(name: &str) -> Owner {
    Owner::Service(Key::new("default", name))
}

fn balance(endpoints: &[u8]) -> FrontendAction {
    FrontendAction::Balance(endpoints.iter().map(|n| endpoint(*n)).collect())
}

fn single_frontend(frontend: Frontend, action: FrontendAction) -> Option<Rules> {
    Some(Rules { frontends: BTreeMap::from([(frontend, action)]), ..Rules::default() })
}

/// A model of the kernel's table that rejects the same commands.
#[derive(Debug, Default, PartialEq)]
struct Kernel {
    items: Items,
}

impl Kernel {
    fn new() -> Kernel {
        let mut kernel = Kernel::default();
        for kind in FrontendKind::ALL {
            kernel.items.maps.insert(kind.name().into(), kind);
        }
        for set in [HAIRPIN_SET, EXTERNAL_ENDPOINTS_SET] {
            kernel.items.sets.insert(set.into(), 0);
        }
        for chain in [COUNT_CHAIN, REJECT_CHAIN, DROP_CHAIN, SOURCE_DENIED_CHAIN] {
            kernel.items.chains.insert(chain.into(), Vec::new());
        }
        kernel
    }

    fn apply(&mut self, batch: &Batch) {
        for command in &batch.commands {
            self.execute(command);
        }
    }

    fn execute(&mut self, command: &Command) {
        let items = &mut self.items;
        match command.clone() {
            Command::AddSet { name, seconds } => assert_eq!(items.sets.insert(name, seconds), None),
            Command::AddMap { name, kind } => assert_eq!(items.maps.insert(name, kind), None),
            Command::AddChain { name } => assert_eq!(items.chains.insert(name, Vec::new()), None),
            Command::AddRule { chain, rule } => {
                for name in Kernel::names(&rule) {
                    assert!(self.has(name), "{rule:?} needs {name}");
                }
                self.items.chains.get_mut(&chain).unwrap().push(rule);
            }
            Command::FlushChain { name } => items.chains.get_mut(&name).unwrap().clear(),
            Command::AddElement { set_name, key: element_key, value } => {
                if let Some(MapValue::Chain(name)) = &value {
                    assert!(self.has(name), "{element_key:?} needs {name}");
                }
                assert!(self.has(&set_name), "{set_name} must exist");
                assert_eq!(self.items.elements.insert((set_name, element_key), value), None);
            }
            Command::DeleteElement { set_name, key: element_key } => {
                assert!(items.elements.remove(&(set_name, element_key)).is_some())
            }
            Command::DeleteChain { name } => {
                self.assert_unused(&name);
                assert_eq!(self.items.chains.remove(&name), Some(Vec::new()));
            }
            Command::DeleteMap { name, kind } => {
                self.assert_unused(&name);
                assert_eq!(self.items.maps.remove(&name), Some(kind));
            }
            Command::DeleteSet { name } => {
                self.assert_unused(&name);
                assert!(self.items.sets.remove(&name).is_some());
            }
        }
    }

    fn has(&self, name: &str) -> bool {
        let Items { sets, maps, chains, .. } = &self.items;
        sets.contains_key(name) || maps.contains_key(name) || chains.contains_key(name)
    }

    fn assert_unused(&self, name: &str) {
        let user = self.items.chains.values().flatten().find(|rule| Kernel::names(rule).contains(&name));
        assert_eq!(user, None, "{name} is still used");
        let targets_chain = |value: &Option<MapValue>| matches!(value, Some(MapValue::Chain(chain)) if chain == name);
        assert!(!self.items.elements.values().any(targets_chain), "{name} is still referenced");
        assert!(!self.items.elements.keys().any(|(set_name, _)| set_name == name), "{name} is not empty");
    }

    /// Returns the chains, sets and maps that a rule references.
    fn names(rule: &Rule) -> Vec<&str> {
        match rule {
            Rule::Count => vec![COUNT_CHAIN],
            Rule::RestrictSources { .. } => vec![SOURCE_DENIED_CHAIN],
            Rule::DnatByMap { map, .. } => vec![map],
            Rule::GotoRandom { chains } => chains.iter().map(String::as_str).collect(),
            Rule::GotoIfAffine { set, chain } => vec![set, chain],
            Rule::RecordAffinity { set, .. } => vec![set],
            Rule::DnatRandom { .. } | Rule::Dnat { .. } => Vec::new(),
        }
    }
}

#[test]
fn endpoint_change_updates_few_elements() {
    let mut ruleset = Ruleset::default();
    let many = (0..200).map(|n| (owner(&format!("s{n}")), single_frontend(vip(n), balance(&[1, 2, 3]))));
    ruleset.apply(many.chain([(owner("four"), single_frontend(vip(250), balance(&[1, 2, 3, 4])))]));

    let swapped = ruleset.apply([(owner("s7"), single_frontend(vip(7), balance(&[1, 9, 3])))]);
    let flows = |n: u8, valid_endpoints: &[u8]| {
        let destination = SocketAddr::new(vip(n).ip, vip(n).port);
        EndpointsByFrontend::from([(
            (Protocol::Udp, destination),
            valid_endpoints.iter().map(|n| endpoint(*n)).collect(),
        )])
    };
    let (set_name, element_key, value) =
        ("vip-1".to_owned(), ElementKey::Frontend(vip(7)), Some(MapValue::Endpoint(endpoint(9))));
    let expected = [
        Command::DeleteElement { set_name: set_name.clone(), key: element_key },
        Command::AddElement { set_name, key: element_key, value },
    ];
    assert_eq!(swapped.batch.commands, expected);
    assert_eq!(swapped.flows, flows(7, &[1, 3, 9]));

    // When the first endpoint is removed, the last takes its index and nothing else moves.
    let shrunk = ruleset.apply([(owner("s7"), single_frontend(vip(7), balance(&[9, 3])))]);
    assert_eq!(
        text::encode(TABLE, &shrunk.batch),
        "add chain ip t vip-of-2\n\
             add rule ip t vip-of-2 numgen random mod 2 vmap { 0 : goto vip-pick-0, 1 : goto vip-pick-1 }\n\
             delete element ip t vip { 10.96.0.7 . udp . 80 }\n\
             delete element ip t vip-0 { 10.96.0.7 . udp . 80 }\n\
             delete element ip t vip-2 { 10.96.0.7 . udp . 80 }\n\
             add element ip t vip { 10.96.0.7 . udp . 80 : goto vip-of-2 }\n\
             add element ip t vip-0 { 10.96.0.7 . udp . 80 : 10.244.1.3 . 8080 }\n"
    );
    assert_eq!(
        ruleset.apply([(owner("s7"), single_frontend(vip(7), balance(&[3, 9])))]).batch,
        Batch::default(),
        "reordering is a no-op"
    );
    let grown = ruleset.apply([(owner("s8"), single_frontend(vip(8), balance(&[1, 2, 3, 4])))]);
    // The verdict map entry is deleted and added again, and the fourth endpoint is added.
    assert_eq!(grown.batch.commands.len(), 3);
    assert_eq!(grown.flows, flows(8, &[1, 2, 3, 4]));
    let removed = ruleset.apply([(owner("four"), None), (owner("s8"), None)]);
    assert!(text::encode(TABLE, &removed.batch).ends_with(
        "flush chain ip t vip-of-4\nflush chain ip t vip-pick-3\n\
             delete chain ip t vip-of-4\ndelete chain ip t vip-pick-3\ndelete map ip t vip-3\n"
    ));
}

#[test]
fn conflicting_claims_resolve_by_name() {
    let mut ruleset = Ruleset::default();
    ruleset.apply([(owner("b"), single_frontend(vip(1), balance(&[1])))]);
    ruleset.apply([(owner("a"), single_frontend(vip(1), balance(&[2])))]);
    assert_eq!(ruleset.action(&vip(1)), Some(&balance(&[2])));
    assert_eq!(ruleset.apply([(owner("b"), single_frontend(vip(1), balance(&[3])))]).batch, Batch::default());
    ruleset.apply([(owner("a"), None)]);
    assert_eq!(ruleset.action(&vip(1)), Some(&balance(&[3])));
    ruleset.apply([(owner("b"), None)]);
    assert_eq!(ruleset.action(&vip(1)), None);
    assert!(ruleset.is_empty());
}

#[test]
fn allocated_ip_beats_external_ip_claim() {
    let mut ruleset = Ruleset::default();
    let allocated = |action| {
        single_frontend(vip(1), action).map(|rules| Rules { allocated_ips: BTreeSet::from([vip(1).ip]), ..rules })
    };
    ruleset.apply([(owner("a"), single_frontend(vip(1), balance(&[2])))]);
    ruleset.apply([(owner("b"), allocated(balance(&[1])))]);
    assert_eq!(ruleset.action(&vip(1)), Some(&balance(&[1])));
    // Even while the Service has no endpoints.
    ruleset.apply([(owner("b"), allocated(FrontendAction::Reject))]);
    assert_eq!(ruleset.action(&vip(1)), Some(&FrontendAction::Reject));
    ruleset.apply([(owner("b"), None)]);
    assert_eq!(ruleset.action(&vip(1)), Some(&balance(&[2])));
}

#[test]
fn udp_flows_to_serving_endpoints_are_kept() {
    let tcp = Frontend { protocol: Protocol::Tcp, ..vip(1) };
    let outside = Frontend { kind: FrontendKind::VipOutside, ..vip(1) };
    let destination = SocketAddr::new(vip(1).ip, vip(1).port);
    let rules = |inside: &[u8], outer: &[u8], serving: &[u8]| {
        let spread = |endpoints: &[u8]| if endpoints.is_empty() { FrontendAction::Drop } else { balance(endpoints) };
        Some(Rules {
            frontends: BTreeMap::from([(vip(1), spread(inside)), (outside, spread(outer)), (tcp, spread(inside))]),
            serving_udp: serving.iter().map(|n| endpoint(*n)).collect(),
            ..Rules::default()
        })
    };
    let mut ruleset = Ruleset::default();
    for (case, rules, valid_endpoints) in [
        // Flows may predate the Service.
        ("new Service", rules(&[1, 2], &[1], &[1, 2]), vec![1, 2]),
        ("an endpoint is terminating but serving", rules(&[2], &[], &[1, 2]), vec![1, 2]),
        ("that endpoint is removed", rules(&[2], &[], &[2]), vec![2]),
        ("all endpoints are removed", rules(&[], &[], &[]), vec![]),
        ("the Service is deleted", None, vec![]),
    ] {
        let tcp_flows: EndpointsByFrontend =
            rules.iter().map(|_| ((Protocol::Tcp, destination), BTreeSet::new())).collect();
        let change = ruleset.apply([(owner("a"), rules)]);
        assert_eq!(ruleset.tcp_destinations(), tcp_flows, "{case}");
        assert_eq!(
            change.flows,
            EndpointsByFrontend::from([(
                (Protocol::Udp, destination),
                valid_endpoints.into_iter().map(endpoint).collect()
            )]),
            "{case}"
        );
    }
}

fn any_action() -> impl Strategy<Value = FrontendAction> {
    let any_endpoints = || proptest::collection::btree_set(1..6u8, 1..5);
    let list = |set: BTreeSet<u8>| -> Vec<SocketAddr> { set.into_iter().map(endpoint).collect() };
    prop_oneof![
        Just(FrontendAction::Reject),
        Just(FrontendAction::Drop),
        any_endpoints().prop_map(move |set| FrontendAction::Balance(list(set))),
        (any_endpoints(), proptest::option::of(10..12u32), proptest::bool::ANY).prop_map(
            move |(set, seconds, is_restricted)| {
                let sources = if is_restricted { vec!["10.0.0.0/8".parse().unwrap()] } else { Vec::new() };
                FrontendAction::Dedicated(Dedicated { endpoints: list(set), affinity_seconds: seconds, sources })
            }
        ),
    ]
}

fn any_rules() -> impl Strategy<Value = Option<Rules>> {
    let kind = proptest::sample::select(FrontendKind::ALL.to_vec());
    let frontend = (kind, 1..4u8).prop_map(|(kind, n)| match kind {
        FrontendKind::Vip | FrontendKind::VipOutside => Frontend { kind, ..vip(n) },
        FrontendKind::NodePort | FrontendKind::NodePortOutside => {
            Frontend { kind, ip: Family::V4.unspecified(), port: u16::from(n), ..vip(n) }
        }
    });
    let frontends = proptest::collection::btree_map(frontend, any_action(), 0..4);
    let local = proptest::collection::btree_set((1..5u8).prop_map(|n| endpoint(n).ip()), 0..3);
    let external = proptest::collection::btree_set((7..9u8).prop_map(|n| endpoint(n).ip()), 0..2);
    let allocated = proptest::collection::btree_set((1..4u8).prop_map(|n| vip(n).ip), 0..2);
    let rules = (frontends, local, external, allocated);
    let rules = rules.prop_map(|(frontends, local, external, allocated)| Rules {
        frontends,
        local_endpoint_ips: local,
        external_endpoint_ips: external,
        allocated_ips: allocated,
        ..Rules::default()
    });
    proptest::option::weighted(0.8, rules)
}

proptest! {
    /// Incremental batches yield the same table as a full replacement, and no command is rejected.
    #[test]
    fn incremental_batches_match_full_replacement(
        steps in proptest::collection::vec(proptest::collection::vec((0..4u8, any_rules()), 1..4), 1..12)
    ) {
        let mut ruleset = Ruleset::default();
        let mut kernel = Kernel::new();
        for step in steps {
            let step = step.into_iter().map(|(n, rules)| (owner(&n.to_string()), rules));
            kernel.apply(&ruleset.apply(step).batch);
            let mut fresh = Kernel::new();
            ruleset.full().for_each(|batch| fresh.apply(&batch));
            prop_assert_eq!(&kernel, &fresh);
        }
        let owner_list: Vec<Owner> = ruleset.owners().cloned().collect();
        kernel.apply(&ruleset.apply(owner_list.into_iter().map(|owner| (owner, None))).batch);
        prop_assert_eq!(kernel, Kernel::new());
    }
}

#[test]
fn node_port_takes_no_host_port_even_for_outside_clients() {
    let at = |kind| Frontend { kind, ip: [0, 0, 0, 0].into(), protocol: Protocol::Tcp, port: 30080 };
    let [inside, outside] = [FrontendKind::NodePort, FrontendKind::NodePortOutside].map(at);
    let claiming = |frontends: &[Frontend]| {
        let frontends = frontends.iter().map(|frontend| (*frontend, FrontendAction::Reject)).collect();
        Some(Rules { frontends, ..Rules::default() })
    };
    let pod = Owner::Pod(Key::new("other", "pod"));
    let mut ruleset = Ruleset::default();
    ruleset.apply([(Owner::Service(Key::new("a", "a")), claiming(&[inside, outside]))]);
    assert!(!ruleset.apply([(pod.clone(), claiming(&[inside]))]).batch.is_empty(), "the outside element is deleted");
    assert_eq!(ruleset.winning_claim(&inside).map(|(owner, _)| owner), Some(&pod));
    assert_eq!(ruleset.action(&outside), None);
    assert!(!ruleset.apply([(pod, None)]).batch.is_empty() && ruleset.action(&outside).is_some());
}
