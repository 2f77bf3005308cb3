//! The node beside other programs of its host: a newer nft, iptables-legacy, a name server and a network manager.

use std::net::TcpListener;

use netdata::{
    dns::{RedirectMode, redirect},
    preflight::{self, HostFirewall},
    trace::Target,
};
use socket2::{Domain, Socket, Type};

use super::{probes::nft, trace::trace, *};

/// Adds a set to the table `ip other` with the user data that nft 1.1.3 writes, on which nft 1.0.6 crashes.
fn add_set_of_newer_nft(netns: &Netns) {
    use nix::libc::{
        AF_NETLINK, NETLINK_NETFILTER, NFNL_MSG_BATCH_BEGIN, NFNL_MSG_BATCH_END, NFNL_SUBSYS_NFTABLES, NFPROTO_IPV4,
        NFT_MSG_NEWSET, NLM_F_CREATE, NLM_F_REQUEST,
    };
    let attribute = |kind: u16, value: &[u8]| {
        let mut bytes = [&(value.len() as u16 + 4).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    };
    let message = |kind: i32, attributes: &[u8]| {
        let (length, flags) = (attributes.len() as u32 + 20, (NLM_F_REQUEST | NLM_F_CREATE) as u16);
        let header = [&length.to_ne_bytes()[..], &(kind as u16).to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]].concat();
        [&header[..], &[NFPROTO_IPV4 as u8, 0, 0, NFNL_SUBSYS_NFTABLES as u8], attributes].concat()
    };
    // "The key's type is that of a value expression (4)", as nested type-length-value entries.
    let user_data = [&[3, 8, 0, 4][..], &4_u32.to_ne_bytes(), &[1, 0]].concat();
    // The table, the name, the key's type (IPv4 address) and length, an ID and the user data.
    let set = [
        attribute(1, b"other\0"),
        attribute(2, b"banned\0"),
        attribute(4, &7_u32.to_be_bytes()),
        attribute(5, &4_u32.to_be_bytes()),
        attribute(10, &1_u32.to_be_bytes()),
        attribute(13, &user_data),
    ];
    let new_set = message((NFNL_SUBSYS_NFTABLES << 8) | NFT_MSG_NEWSET, &set.concat());
    let transaction = [message(NFNL_MSG_BATCH_BEGIN, &[]), new_set, message(NFNL_MSG_BATCH_END, &[])].concat();
    let send = move || {
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(NETLINK_NETFILTER.into())).unwrap();
        socket.send(&transaction).unwrap();
    };
    netns.spawn_inside(send).join().unwrap();
    let Output { text, .. } = netns.exec("nft", "list set ip other banned");
    assert!(!text.contains("No such file"), "{text}");
}

fn wait_for_cluster_dns(netns: &Netns) {
    wait_for_dns_at(netns, DNS);
}

fn wait_for_dns_at(netns: &Netns, address: &str) {
    for transport in ["+notcp", "+tcp"] {
        wait_for_dns_response(netns, &format!("@{address} {transport}"));
    }
}

fn wait_for_dns_response(netns: &Netns, dig_args: &str) {
    let query = format!("{dig_args} +time=2 +tries=1 +short dns-version.cluster.local TXT");
    eventually("cluster DNS responds", || match netns.exec("dig", &query).text {
        text if text.contains("1.1.0") => Ok(()),
        text => Err(text),
    });
}

#[test]
fn rules_are_maintained_beside_a_set_of_a_newer_nft() {
    let mut lan = Lan::of(&[Family::V4, Family::V6]);
    let (client, web) = (lan.a.pod("client"), lan.b.pod("web"));
    let host = Arc::clone(&lan.a.host);
    nft(&host.netns, "add table ip other ; add chain ip other input { type filter hook input priority -1 ; }");
    nft(
        &host.netns,
        "add table ip filter ; add chain ip filter FORWARD { type filter hook forward priority 0 ; policy drop ; }",
    );
    add_set_of_newer_nft(&host.netns);
    let add_service = |api: &Api, number: u8| {
        let (name, ip) = (format!("web-{number}"), format!("10.96.1.{number}"));
        api.put(SERVICES, service(&name, json!({"clusterIP": ip, "sessionAffinity": "ClientIP"})));
        api.put(SLICES, slice(&name, &[(&web.ip.to_string(), "node-b")]));
        client.netns.connect_until_all_reply(socket_addr(&format!("{ip}:80")), &["web"]);
    };
    // The restart replaces all tables and opens the firewall. The second Service is an incremental change.
    lan.a.stop_agent();
    lan.a.start(&lan.api);
    add_service(&lan.api, 1);
    let handle = || host.netns.exec("nft", &format!("-a list table ip {}", lan.a.names.table)).text;
    let before = handle();
    add_service(&lan.api, 2);
    assert_eq!(handle().lines().next(), before.lines().next(), "the table was replaced");
    wait_for_cluster_dns(&lan.a.pod("new").netns);

    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    let chains = host.netns.exec("nft", "list chains").text;
    assert!(chains.contains("table ip other") && !chains.contains("minik8s"), "{chains}");
}

#[test]
fn cluster_dns_runs_beside_a_name_server_on_all_addresses() {
    let mut lan = Lan::new();
    let (pod, host) = (lan.a.pod("pod-a"), Arc::clone(&lan.a.host));
    // The host's server starts after the agent, and the restarted agent after the host's server.
    host.netns.serve("host-dns", 53);
    for _ in 0..2 {
        wait_for_cluster_dns(&pod.netns);
        wait_for_cluster_dns(&host.netns);
        pod.netns.connect_until_all_reply(socket_addr("192.168.77.1:53"), &["host-dns"]);
        lan.a.stop_agent();
        lan.a.start(&lan.api);
    }

    host.netns.ip(&format!("addr del {DNS}/32 dev lo"));
    wait_for_cluster_dns(&pod.netns);
}

#[test]
fn firewall_sees_cluster_dns_at_port_53() {
    for (families, address) in [(&[Family::V4][..], DNS), (&[Family::V6], "fd00:10:96::a")] {
        let lan = Lan::of(families);
        let (pod, host) = (Netns::new("pod-a"), &lan.a.host.netns);
        lan.a.attach_all(&pod, "pod-a");
        host.serve("host-dns", 53);
        for command in [
            "add table inet other",
            "add chain inet other input { type filter hook input priority 10 ; }",
            "add rule inet other input th sport 53 ct state established accept",
            "add rule inet other input meta l4proto { tcp, udp } th dport != 53 drop",
            "add chain inet other output { type filter hook output priority 10 ; }",
            "add rule inet other output th sport 53 ct state established accept",
            "add rule inet other output meta l4proto { tcp, udp } th dport != 53 drop",
            // Like a container that publishes port 53 on all addresses.
            "add chain inet other published { type nat hook prerouting priority -100 ; }",
            "add rule inet other published meta l4proto { tcp, udp } th dport 53 redirect to :5353",
        ] {
            nft(host, command);
        }
        wait_for_dns_at(&pod, address);
        wait_for_dns_at(host, address);
    }
}

#[test]
fn cluster_dns_answers_query_without_checksum() {
    let lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    wait_for_cluster_dns(&pod.netns);
    let query = || {
        let client = UdpSocket::bind("0.0.0.0:4000").unwrap();
        client.set_read_timeout(Some(support::TEST_TIMEOUT)).unwrap();
        let message = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x06\0\x01";
        // The ports, the length and the checksum.
        let header = [4000, 53, 8 + message.len() as u16, 0].map(u16::to_be_bytes).concat();
        let raw = Socket::new(Domain::IPV4, Type::RAW, Some(socket2::Protocol::UDP)).unwrap();
        raw.send_to(&[&header[..], message].concat(), &socket_addr(&format!("{DNS}:0")).into()).unwrap();
        client.recv_from(&mut [0; 512]).unwrap().1
    };
    assert_eq!(pod.netns.spawn_inside(query).join().unwrap().port(), 53);
}

#[test]
fn dns_client_keeps_its_port_when_dnat_is_replaced() {
    let mut lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    wait_for_cluster_dns(&pod.netns);
    let script = redirect::rules(&lan.a.names.table, DNS.parse().unwrap(), RedirectMode::Dnat);
    lan.a.host.block_on(async move { netdata::nft::apply_text(&script).await }).unwrap();
    wait_for_cluster_dns(&pod.netns);

    let from_fixed_port = format!("@{DNS} -b {}#4000", pod.ip);
    wait_for_dns_response(&pod.netns, &from_fixed_port);
    lan.a.stop_agent();
    lan.a.start(&lan.api);
    wait_for_dns_response(&pod.netns, &from_fixed_port);
}

#[test]
fn pod_traffic_passes_drop_policy_of_iptables_legacy() {
    let mut lan = Lan::new();
    let (pod_a, pod_b, host) = (lan.a.pod("pod-a"), lan.b.pod("pod-b"), Arc::clone(&lan.a.host));
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&pod_b.ip.to_string(), "node-b")]));
    pod_a.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-b"]);
    assert_eq!(host.netns.exec("cat", "/proc/net/ip_tables_names").text, "", "the node creates no legacy table");
    let iptables = |args: &str| {
        let Output { success, text } = host.netns.exec("iptables-legacy", &format!("--wait {args}"));
        assert!(success, "{text}");
        text
    };
    for args in ["-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-A FORWARD -d 192.168.77.9 -j DROP"] {
        iptables(args);
    }
    iptables("-P FORWARD DROP");
    iptables("-P INPUT DROP");
    let before = iptables("-S");
    let trace_to_b = |node: &Node| trace(node, pod_a.ip, Target::Address(pod_b.ip.into()), 8080);
    // The periodic check may open the chain at any time, so close it again.
    eventually("the trace names the closed chain", || {
        host.netns.exec("iptables-legacy", "--wait -D FORWARD -j minik8s-0000000a-forward");
        let failure = trace_to_b(&lan.a).failure.unwrap_or_default();
        if failure.contains("iptables-legacy FORWARD has a drop policy") { Ok(()) } else { Err(failure) }
    });

    lan.a.stop_agent();
    lan.a.start(&lan.api);
    pod_a.netns.connect_until_all_reply(pod_b.addr(8080), &["pod-b"]);
    pod_b.netns.connect_until_all_reply(pod_a.addr(8080), &["pod-a"]);
    wait_for_cluster_dns(&pod_a.netns);
    let result = trace_to_b(&lan.a);
    assert_eq!((result.failure, result.firewalls), (None, ["iptables-legacy FORWARD".to_owned()].into()));
    assert_eq!(trace(&lan.a, pod_a.ip, Target::Address(DNS.parse().unwrap()), 53).failure, None);
    let firewalls = host.netns.spawn_inside(preflight::host_firewalls).join().unwrap();
    assert!(firewalls.contains(&HostFirewall { name: "Docker".to_owned(), advice: None }), "{firewalls:?}");
    // The firewall's explicit drop rules still apply.
    lan.external.serve("stranger", 9090);
    assert!(pod_a.netns.call(socket_addr("192.168.77.9:9090")).is_err());

    lan.a.with_netdata(|netdata| async move { netdata.remove_all().await.unwrap() });
    assert_eq!(iptables("-S"), before);
}

#[test]
fn preflight_reports_ports_of_other_programs() {
    let netns = Netns::new("ports");
    netns.ip("link add tunnel up type vxlan id 1 dstport 8472");
    netns.serve("host-dns", 53);
    assert_eq!(netns.spawn_inside(preflight::port_conflicts).join().unwrap(), [""; 0]);

    let with_conflicts = || {
        let _sockets = (UdpSocket::bind("0.0.0.0:8472").unwrap(), TcpListener::bind("0.0.0.0:10053").unwrap());
        preflight::port_conflicts()
    };
    let expected = [
        "another program listens on port 10053/tcp, which cluster DNS needs",
        "another program listens on port 8472/udp, which VXLAN between nodes needs",
    ];
    assert_eq!(Netns::new("taken").spawn_inside(with_conflicts).join().unwrap(), expected);
}

/// Routes TCP to 127.0.0.1 out of `loopback0`, as WSL2's mirrored mode does. A tc redirect stands in for Windows.
fn mirror_loopback(host: &Netns) {
    host.ip("link add loopback0 address 02:00:00:00:00:01 up type veth peer name windows");
    host.ip("link set windows up");
    for (program, args) in [
        ("sysctl", "-w net.ipv4.conf.loopback0.route_localnet=1 net.ipv4.conf.loopback0.accept_local=1"),
        ("sysctl", "-w net.ipv4.conf.loopback0.rp_filter=0 net.ipv4.conf.all.rp_filter=0"),
        ("tc", "qdisc add dev windows ingress"),
        (
            "tc",
            "filter add dev windows ingress protocol ip u32 match u32 0 0 action mirred egress redirect dev windows",
        ),
        ("ip", "neigh add 169.254.73.152 lladdr 02:00:00:00:00:01 dev loopback0"),
        ("ip", "route add 127.0.0.1/32 via 169.254.73.152 dev loopback0 onlink src 127.0.0.1 table 127"),
        ("ip", "rule add prio 2 lookup local"),
        ("ip", "rule del prio 0"),
        ("ip", "rule add prio 0 iif loopback0 ipproto tcp lookup local"),
        ("ip", "rule add prio 1 ipproto tcp lookup 127"),
    ] {
        let Output { success, text } = host.exec(program, args);
        assert!(success, "{program} {args}: {text}");
    }
}

#[test]
fn mirrored_loopback_of_wsl_keeps_working() {
    let lan = Lan::new();
    let host = &lan.a.host.netns;
    let web = lan.a.pod("web");
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&web.ip.to_string(), "node-a")]));
    host.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["web"]);
    host.serve("host", 8099);
    mirror_loopback(host);
    let reply =
        eventually("localhost responds", || host.call(socket_addr("127.0.0.1:8099")).map_err(|e| e.to_string()));
    assert_eq!(reply, ("host".to_owned(), "127.0.0.1".to_owned()));
}
