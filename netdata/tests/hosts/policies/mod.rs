//! Random network policies: what the documentation says of them is what becomes of packets and connections.
//!
//! `POLICY_ROUNDS=500 cargo test -p netdata --test hosts -- policies:: --nocapture` is a long run; `POLICY_SEED` says where
//! it begins.

mod documented;
mod packet;
mod random;

use std::{collections::BTreeMap, env, ops::Range, thread, time::Duration};

use client::policy::{MANAGED_BY, MANAGER, PEER, named};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use netdata::policy::{self, Member};
use packet::{Packet, Rules};
use random::{Call, PODS, PORTS, Party, World};
use serde_json::{Value, from_value};

use super::{PODS as PODS_PATH, *};

/// Rounds with real connections.
const ROUNDS: u64 = 8;
/// For each of them, rounds in which the rules are only read.
const THOUGHT: u64 = 20;
/// Where the stranger of a [`Lan`] is.
const OUTSIDE: &str = "192.168.77.9,fd77::9";
/// Whoever is not to be answered waits no longer for it: others have been by then.
const BRIEF: Duration = Duration::from_millis(150);

/// The seeds of so many rounds for each that was asked for.
fn seeds(times: u64) -> Range<u64> {
    let number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let first = number("POLICY_SEED").unwrap_or(1);
    first..first + number("POLICY_ROUNDS").unwrap_or(ROUNDS) * times
}

/// How somebody who reads of a failure has it again.
fn again(seed: u64, world: &World) -> String {
    let policies: Vec<String> = world.policies.iter().map(Value::to_string).collect();
    let parties: Vec<String> = world.parties.iter().map(|party| format!("{party:?}")).collect();
    let (policies, parties) = (policies.join("\n"), parties.join("\n"));
    format!("POLICY_SEED={seed} POLICY_ROUNDS=1 has it again\n{policies}\n{parties}\n{:?}\n", world.namespaces)
}

/// Where the peers of policies are, as the control loops write it down for nodes.
fn slices(world: &World) -> Vec<Value> {
    let mut slices = Vec::new();
    for policy in &world.policies {
        let (meta, typed) = (&policy["metadata"], from_value::<NetworkPolicy>(policy.clone()).unwrap());
        let own = meta["namespace"].as_str().unwrap();
        let owner = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "name": meta["name"],
            "uid": meta["uid"], "controller": true});
        for peer in named(&typed) {
            let is_meant = |party: &&Party| {
                let place = party.namespace.map(|namespace| (namespace, world.namespaces.get(namespace)));
                place.is_some_and(|place| peer.has(own, place, Some(&party.labels)))
            };
            let mut places = BTreeMap::<_, Vec<Value>>::new();
            for party in world.parties.iter().filter(is_meant) {
                let ports = party.ports.iter().filter(|port| peer.ports.contains(&(port.0, port.1)));
                let ports: Vec<_> = ports.copied().collect();
                for ip in party.ips.iter() {
                    places.entry((Family::of(ip), ports.clone())).or_default().push(json!({"addresses": [ip]}));
                }
            }
            for (number, ((family, ports), endpoints)) in places.into_iter().enumerate() {
                let port = |port: &(&str, &str, u16)| json!({"name": port.0, "protocol": port.1, "port": port.2});
                let ports: Vec<Value> = ports.iter().map(port).collect();
                let name = format!("{}-{}-{number}", meta["uid"].as_str().unwrap(), peer.peer);
                slices.push(json!({"metadata": {"name": name, "namespace": own, "ownerReferences": [owner],
                        "labels": {PEER: peer.peer, MANAGED_BY: MANAGER}},
                    "addressType": family.name(), "endpoints": endpoints, "ports": ports}));
            }
        }
    }
    slices
}

/// The objects of the pods, as they are before anybody says where they are.
fn pods(world: &World) -> Vec<Value> {
    let pod = |party: &Party| {
        let port = |port: &(&str, &str, u16)| json!({"name": port.0, "protocol": port.1, "containerPort": port.2});
        let ports: Vec<Value> = party.ports.iter().map(port).collect();
        let (namespace, name) = (party.namespace?, party.name);
        Some(json!({"metadata": {"name": name, "namespace": namespace, "uid": uid(namespace, name),
                "labels": party.labels},
            "spec": {"nodeName": format!("node-{name}"), "containers": [{"name": "c", "ports": ports}]}}))
    };
    world.parties.iter().filter_map(pod).collect()
}

fn uid(namespace: &str, name: &str) -> String {
    format!("{namespace}-{name}")
}

fn typed<T: serde::de::DeserializeOwned>(objects: &[Value]) -> Vec<Arc<T>> {
    objects.iter().map(|object| Arc::new(from_value(object.clone()).unwrap())).collect()
}

#[test]
fn rules_let_through_what_the_documentation_allows() {
    let pods_of = |node: u8| [2, 3, 4].map(|pod| format!("10.244.{node}.{pod},fd00:10:244:{node}::{pod}"));
    let ips = [1, 2].into_iter().flat_map(pods_of).chain([OUTSIDE.to_owned()]);
    let ips: Vec<Dual<IpAddr>> = ips.map(|ips| ips.parse().unwrap()).collect();
    let names = Names::new("0000000a");
    for seed in seeds(THOUGHT) {
        let world = World::new(seed, &ips);
        let (policies, slices, pods) = (typed(&world.policies), typed(&slices(&world)), typed(&pods(&world)));
        let scripts = [Family::V4, Family::V6].map(|family| {
            let member = |(party, pod): (usize, &Arc<_>)| Member { ip: world.ip(party, family), pod: Arc::clone(pod) };
            let members: Vec<Member> = pods.iter().enumerate().map(member).collect();
            policy::write((&names, netdata::cni::Wiring::Bridge, family), &members, &policies, &slices).script
        });
        let [v4, v6] = scripts.each_ref().map(|script| Rules::read(script));
        for call in world.calls() {
            let (from, to) = (world.ip(call.from, call.family), world.ip(call.to, call.family));
            let protocol = if call.protocol == "TCP" { "tcp" } else { "udp" };
            let rules = if call.family == Family::V4 { &v4 } else { &v6 };
            let is_let = rules.pass(&Packet { from, to, protocol, port: call.port });
            let wanted = documented::allows(&world, &call);
            let told = || [world.tell(&call), again(seed, &world), scripts.concat()].join("\n");
            assert!(is_let == wanted, "let through is {is_let}, not {wanted}: {}", told());
        }
    }
}

/// Those calls that are answered and should not be, or the other way round.
fn wrong(places: &[&Netns], world: &World, calls: &[(Call, bool)]) -> Vec<(Call, bool)> {
    let begin = |(from, netns): (usize, &&Netns)| {
        let own = calls.iter().filter(|(call, _)| call.from == from);
        let own: Vec<(Call, bool, SocketAddr)> =
            own.map(|(call, wanted)| (*call, *wanted, (world.ip(call.to, call.family), call.port).into())).collect();
        // All at once, as those that are not answered take their time. Threads are where the one is that began them.
        netns.inside(move || {
            thread::scope(|scope| {
                let ask = |(call, wanted, to): (Call, bool, SocketAddr)| {
                    scope.spawn(move || (is_answered(call.protocol, to, wanted) != wanted).then_some((call, wanted)))
                };
                let asked: Vec<_> = own.into_iter().map(ask).collect();
                asked.into_iter().filter_map(|asked| asked.join().unwrap()).collect::<Vec<_>>()
            })
        })
    };
    let begun: Vec<_> = places.iter().enumerate().map(begin).collect();
    begun.into_iter().flat_map(|calls| calls.join().unwrap()).collect()
}

fn is_answered(protocol: &str, to: SocketAddr, is_wanted: bool) -> bool {
    let time = if is_wanted { SILENCE } else { BRIEF };
    if protocol == "TCP" {
        return TcpStream::connect_timeout(&to, time).is_ok();
    }
    let socket = UdpSocket::bind((Family::of(to.ip()).unspecified(), 0)).unwrap();
    socket.set_read_timeout(Some(time)).unwrap();
    socket.send_to(b"?", to).is_ok() && socket.recv_from(&mut [0; 64]).is_ok()
}

/// A pod that nobody has, whose policy tells by its name which round's rules are in force.
fn marker() -> Value {
    json!({"metadata": {"name": "marker", "namespace": "marker", "uid": "marker"},
        "spec": {"nodeName": "node-a", "containers": []},
        "status": {"phase": "Running", "podIPs": [{"ip": "10.244.99.9"}]}})
}

#[test]
fn connections_are_made_where_the_documentation_allows_them() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let mut ips = Vec::new();
    let attach = |(namespace, name, ..): (&str, &str, _, _)| {
        let (node, uid) = (if name == "a" { &lan.a } else { &lan.b }, uid(namespace, name));
        let netns = Netns::new(&uid);
        ips.push(node.attach_all(&netns, &uid));
        netns
    };
    let pods_at: Vec<Netns> = PODS.into_iter().map(attach).collect();
    ips.push(OUTSIDE.parse().unwrap());
    for number in [1, 2] {
        lan.stranger.ip(&format!("route add 10.244.{number}.0/24 via 192.168.77.{number}"));
        lan.stranger.ip(&format!("route add fd00:10:244:{number}::/64 via fd77::{number}"));
    }
    let places: Vec<&Netns> = pods_at.iter().chain([&lan.stranger]).collect();
    for (netns, port) in places.iter().flat_map(|netns| PORTS.map(|port| (netns, port))) {
        // That of IPv6 hears both.
        netns.serve_at("somebody", (Family::V6.unspecified(), port).into());
    }
    lan.api.put(PODS_PATH, marker());

    for seed in seeds(1) {
        let world = World::new(seed, &ips);
        let mark = format!("round-{seed}");
        let last = json!({"metadata": {"name": mark, "namespace": "marker", "uid": mark},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
        pods(&world).into_iter().for_each(|pod| lan.api.put(PODS_PATH, pod));
        let mut objects: Vec<(&str, Value)> = slices(&world).into_iter().map(|slice| (SLICES, slice)).collect();
        objects.extend(world.policies.iter().cloned().chain([last]).map(|policy| (api::POLICIES, policy)));
        objects.iter().for_each(|(path, object)| lan.api.put(path, object.clone()));
        for node in [&lan.a, &lan.b] {
            eventually(&format!("{} has the rules of {mark}", node.name), || {
                let figures = node.with(|netdata| async move { netdata.figures().await });
                if figures.contains(&format!("policy=\"{mark}\"")) { Ok(()) } else { Err(figures) }
            });
        }
        // What is not as wanted may have been asked too early.
        let mut left: Vec<(Call, bool)> =
            world.calls().into_iter().map(|call| (call, documented::allows(&world, &call))).collect();
        eventually(&again(seed, &world), || {
            left = wrong(&places, &world, &left);
            let tell = |(call, wanted): &(Call, bool)| format!("{}: should be {wanted}", world.tell(call));
            let told: Vec<String> = left.iter().map(tell).collect();
            if told.is_empty() { Ok(()) } else { Err(told.join("\n")) }
        });
        objects.iter().for_each(|(path, object)| lan.api.delete(path, object.clone()));
    }
}
