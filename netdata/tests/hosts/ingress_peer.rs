//! NetworkPolicies and the built-in ingress. The test connects and listens on the hosts, as the ingress does.

use std::io::{self, Write};

use netdata::{
    nft::frontend::Protocol,
    policy::ingress_peer::SOCKET_PRIORITY,
    trace::{Target, TraceRequest},
};
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::*;

/// Isolates all pods in both directions, except from and to one peer.
fn allow_only(lan: &Lan, peer: &Value) {
    let spec = json!({"policyTypes": ["Ingress", "Egress"], "ingress": [{"from": [peer]}], "egress": [{"to": [peer]}]});
    let policy = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"}, "spec": spec});
    lan.api.put("/apis/networking.k8s.io/v1/networkpolicies", policy);
}

/// Waits until a connection has the expected result, and checks that the trace on `node` agrees.
fn expect_verdict(node: &Node, (client, source): (&Netns, &str), to: SocketAddr, is_allowed: bool) {
    eventually(&format!("{source} to {to} is allowed: {is_allowed}"), || match client.call(to) {
        Ok(_) if is_allowed => Ok(()),
        Err(ErrorKind::TimedOut) if !is_allowed => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let from = Some(source.parse().unwrap());
    let request = TraceRequest { from, to: Target::Address(to.ip()), port: to.port(), protocol: Protocol::Tcp };
    let trace = node.with_netdata(move |netdata| async move { netdata.trace(request).await.unwrap() });
    assert_eq!(trace.failure.is_none(), is_allowed, "{trace:?}");
}

#[test]
fn ingress_counts_as_pod_of_kube_system() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    lan.a.stop_agent();
    lan.a.force_vxlan = true;
    lan.a.start(&lan.api);
    vxlan::wait_for_routes(&lan, "mk8s");
    let (pod, labels) = (lan.b.pod("web"), json!({"kubernetes.io/metadata.name": "kube-system"}));
    let pod_ip = pod.ip.to_string();
    lan.api.put(NAMESPACES, json!({"metadata": {"name": "kube-system", "labels": labels}}));
    lan.api.put(PODS, json!({"metadata": {"name": "web", "namespace": "default", "uid": "web"}}));
    let ports = json!([{"name": "web", "port": 80, "nodePort": 30080}]);
    lan.api.put(SERVICES, service("web", json!({"type": "NodePort", "clusterIP": "10.96.1.1", "ports": ports})));
    lan.api.put(SLICES, slice("web", &[(&pod_ip, "node-b")]));
    let [node_port, own_ingress, other_ingress, other_process] =
        ["192.168.77.1:30080", "192.168.77.2:80", "192.168.77.1:80", "192.168.77.1:81"].map(socket_addr);
    for (node, address) in [(&lan.b, own_ingress), (&lan.a, other_ingress), (&lan.a, other_process)] {
        node.host.netns.serve_at("host", address);
    }
    assert_eq!(lan.external.connect_until_all_reply(node_port, &["web"]), ["10.244.1.0"]);

    let from_pod = (&pod.netns, &*pod_ip);
    for (peer, is_allowed) in [
        (json!({"podSelector": {}}), false),
        (json!({"namespaceSelector": {}}), true),
        (json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}), false),
        (json!({"namespaceSelector": {"matchLabels": labels}}), true),
    ] {
        allow_only(&lan, &peer);
        expect_verdict(&lan.b, (&lan.a.host.netns, "10.244.1.1"), pod.addr(8080), is_allowed);
        expect_verdict(&lan.b, from_pod, own_ingress, is_allowed);
    }
    expect_verdict(&lan.b, from_pod, other_ingress, true);
    expect_verdict(&lan.b, from_pod, other_process, false);
    assert_eq!(lan.external.call(node_port), Err(ErrorKind::TimedOut), "a masqueraded client is not the ingress");
}

/// Connects as the proxy does.
fn connect_as_ingress(node: &Node, to: SocketAddr, kind: Type) -> io::Result<Socket> {
    let connect = move || {
        let socket = Socket::new(Domain::for_address(to), kind, None)?;
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Priority, &SOCKET_PRIORITY)?;
        socket.set_read_timeout(Some(DROP_TIMEOUT))?;
        socket.connect_timeout(&to.into(), DROP_TIMEOUT)?;
        Ok(socket)
    };
    node.host.netns.spawn_inside(connect).join().unwrap()
}

fn echo(mut socket: &Socket) -> Result<(), ErrorKind> {
    socket.write_all(b"a").and_then(|()| socket.read_exact(&mut [0])).map_err(|error| error.kind())
}

fn serve_echo(netns: &Netns, address: SocketAddr) {
    let bind = move || (std::net::TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap());
    let (tcp, udp) = netns.spawn_inside(bind).join().unwrap();
    std::thread::spawn(move || {
        for stream in tcp.incoming().flatten() {
            std::thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    std::thread::spawn(move || {
        while let Ok((_, from)) = udp.recv_from(&mut [0]) {
            let _ = udp.send_to(b"a", from);
        }
    });
}

#[test]
fn policy_applies_to_new_and_pooled_connections_of_the_ingress_on_every_node() {
    let lan = Lan::of(&[Family::V4, Family::V6]);
    let netns = Netns::new("web");
    let addresses = Vec::from_iter(lan.b.attach_all(&netns, "web").iter().map(|ip| SocketAddr::new(ip, 8080)));
    lan.api.put(PODS, json!({"metadata": {"name": "web", "namespace": "default", "uid": "web"}}));
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&addresses[0].ip().to_string(), "node-b")]));
    addresses.iter().for_each(|address| serve_echo(&netns, *address));
    let mut paths = vec![(&lan.b, socket_addr("10.96.1.1:80"), Type::STREAM)];
    for (node, kind) in [(&lan.a, Type::STREAM), (&lan.b, Type::STREAM), (&lan.b, Type::DGRAM)] {
        paths.extend(addresses.iter().map(|address| (node, *address, kind)));
    }
    let open = |(node, to, kind): &(&Node, SocketAddr, Type)| {
        let socket = connect_as_ingress(node, *to, *kind).map_err(|error| error.kind())?;
        echo(&socket).map(|()| socket)
    };
    let open_all = || -> Vec<Socket> {
        paths
            .iter()
            .map(|path| eventually("the ingress connects", || open(path).map_err(|it| it.to_string())))
            .collect()
    };
    let expect_closed = |pooled: Vec<Socket>| {
        for ((_, to, kind), socket) in paths.iter().zip(&pooled) {
            let expected = if *kind == Type::STREAM { ErrorKind::ConnectionReset } else { ErrorKind::PermissionDenied };
            eventually(&format!("the connection to {to} ends"), || match echo(socket) {
                Err(error) if error == expected => Ok(()),
                other => Err(format!("{other:?}")),
            });
        }
    };

    let pooled = open_all();
    allow_only(&lan, &json!({"podSelector": {}}));
    expect_closed(pooled);
    assert!(paths.iter().all(|path| open(path).is_err()));
    let probe = addresses[0];
    let probe = move || TcpStream::connect_timeout(&probe, TEST_TIMEOUT);
    lan.b.host.netns.spawn_inside(probe).join().unwrap().expect("the node's other connections pass");

    allow_only(&lan, &json!({"namespaceSelector": {}}));
    let pooled = open_all();
    let undecodable = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"}, "spec": {"ingress": 1}});
    lan.api.put("/apis/networking.k8s.io/v1/networkpolicies", undecodable);
    expect_closed(pooled);
}
