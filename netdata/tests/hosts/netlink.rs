//! Counters, conntrack cleanup and table events against the kernel's own netlink messages.

use std::time::Duration;

use netdata::{
    nft::{
        self,
        batch::Table,
        counters,
        frontend::Protocol,
        netlink::{AddressFamily, Deletions},
    },
    proxy::conntrack,
};
use socket2::{Domain, Socket, Type};
use tokio::time::timeout;

use super::*;

/// Runs a test in a new network namespace, which has only a loopback interface.
fn in_netns(test: impl AsyncFnOnce() + Send + 'static) {
    let netns = Netns::new("netlink");
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    netns.spawn_inside(move || runtime().block_on(test())).join().unwrap();
}

fn send_datagram(to: SocketAddr) {
    UdpSocket::bind((to.ip(), 0)).unwrap().send_to(b"x", to).unwrap();
}

#[test]
fn reads_set_and_named_counters() {
    in_netns(async || {
        for (family, address_type, to) in
            [(Family::V4, "ipv4_addr", "127.0.0.1:53"), (Family::V6, "ipv6_addr", "[::1]:53")]
        {
            let (table, ip) = (Table { family, name: "test" }, nft::batch::keyword(family));
            assert_eq!(counters::set_counters(table, "seen").unwrap(), []);
            assert!(counters::counters(AddressFamily::Ip(family), "test").unwrap().is_empty());
            let script = format!(
                "add table {table}
                add counter {table} total
                add set {table} seen {{ type {address_type} . inet_proto . inet_service; flags dynamic; }}
                add chain {table} output {{ type filter hook output priority 0; }}
                add rule {table} output meta l4proto udp counter name total
                add rule {table} output meta l4proto udp update @seen {{ {ip} daddr . meta l4proto . th dport counter }}
                "
            );
            nft::apply_text(&script).await.unwrap();
            (0..2).for_each(|_| send_datagram(socket_addr(to)));
            assert_eq!(counters::set_counters(table, "seen").unwrap(), [((Protocol::Udp, socket_addr(to)), 2)]);
            let named = counters::counters(AddressFamily::Ip(family), "test").unwrap();
            assert_eq!(named, [("total".to_owned(), 2)].into());
        }
    });
}

/// The table also holds ICMP, TCP and zoned entries, and its dump spans several datagrams.
#[test]
fn deletes_only_stale_conntrack_entries() {
    in_netns(async || {
        let script = "add table inet test
            add chain inet test raw { type filter hook output priority raw; }
            add rule inet test raw udp dport 54 ct original zone set 7
            add rule inet test raw udp dport 55 ct zone set 8
            add chain inet test output { type filter hook output priority 0; }
            add rule inet test output ct state new accept
            ";
        nft::apply_text(script).await.unwrap();
        for (ip, icmp, echo_request) in [
            ("127.0.0.1", socket2::Protocol::ICMPV4, [8, 0, 0xf7, 0xff, 0, 0, 0, 0]),
            ("[::1]", socket2::Protocol::ICMPV6, [128, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            let port = |port: u16| socket_addr(&format!("{ip}:{port}"));
            let ping = Socket::new(Domain::for_address(port(0)), Type::RAW, Some(icmp)).unwrap();
            ping.send_to(&echo_request, &port(0).into()).unwrap();
            let _listener = std::net::TcpListener::bind(port(80)).unwrap();
            let _connection = TcpStream::connect(port(80)).unwrap();
            [53, 54, 55].into_iter().chain(1000..1500).for_each(|number| send_datagram(port(number)));

            // The flows to ports 53 and 54 are stale. The one to port 1000 still leads to an endpoint.
            let without_endpoints = |number| ((Protocol::Udp, port(number)), [].into());
            let flows =
                [without_endpoints(53), without_endpoints(54), ((Protocol::Udp, port(1000)), [port(1000)].into())]
                    .into();
            assert_eq!(conntrack::delete_stale(&flows).unwrap(), 2, "{ip}");
            assert_eq!(conntrack::delete_stale(&flows).unwrap(), 0, "{ip}");
            let others = (1000..1500).map(without_endpoints).collect();
            assert_eq!(conntrack::delete_stale(&others).unwrap(), 500, "{ip}");
        }
    });
}

#[test]
fn reports_table_deletion_but_not_replacement() {
    in_netns(async || {
        let deletions = Deletions::subscribe().unwrap();
        nft::apply_text("add table ip test\nadd table ip other\n").await.unwrap();
        nft::apply_text("delete table ip test\nadd table ip test\ndelete table ip other\n").await.unwrap();
        assert!(timeout(Duration::from_millis(100), deletions.wait_for("test")).await.is_err());
        nft::apply_text("delete table ip test\n").await.unwrap();
        timeout(TEST_TIMEOUT, deletions.wait_for("test")).await.unwrap().unwrap();
    });
}
