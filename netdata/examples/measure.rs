//! Benchmarks a full table load, an endpoint change and a pod attachment.
//!
//! Run as root in its own network namespace. The argument is the number of Services:
//! `ip netns add t && nsenter --net=/var/run/netns/t cargo run --release -p netdata --example measure -- 10000`

#![expect(clippy::disallowed_methods, reason = "measuring is reading the clock")]

use std::{
    collections::BTreeMap,
    error::Error,
    net::{Ipv4Addr, SocketAddr},
    os::fd::AsRawFd,
    path::PathBuf,
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use client::Key;
use netdata::{
    Cidr, Dual,
    names::Names,
    nft::{
        self,
        batch::{Batch, Table},
        frontend::{Frontend, FrontendKind, Protocol},
        json, text,
    },
    podnet::{
        ipam::{self, Allocator},
        links::{BridgeSpec, Links, PodLink},
    },
    proxy::{
        base_chains::{self, BaseChains},
        ruleset::{FrontendAction, Owner, Rules, Ruleset},
    },
};

const ROUNDS: usize = 30;
const ENDPOINTS_PER_SERVICE: u32 = 3;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let services: u32 = std::env::args().nth(1).map_or(Ok(10_000), |n| n.parse())?;
    let base = BaseChains {
        names: names(),
        cluster_cidr: "10.244.0.0/16".parse()?,
        service_cidr: "10.96.0.0/16".parse()?,
        cluster_dns: [10, 96, 0, 10].into(),
        dns_redirect: netdata::dns::RedirectMode::Stateless,
        network_mode: netdata::podnet::cni::NetworkMode::Bridge,
        disabled: Default::default(),
        node_port_addresses: Default::default(),
        routed_clients: Vec::new(),
        local_only: None,
    };
    let mut ruleset = Ruleset::default();
    let started = Instant::now();
    ruleset.apply((0..services).map(|n| (key(n), Some(rules(n, 0, ENDPOINTS_PER_SERVICE)))));
    println!("{services} services of {ENDPOINTS_PER_SERVICE} endpoints, compiled: {:?}", started.elapsed());
    let started = Instant::now();
    nft::apply_text(&base_chains::replace(&base, &ruleset).collect::<String>()).await?;
    println!("full table loaded: {:?}", started.elapsed());

    let commits = watch_commits()?;
    // Per label: the times until the kernel commit, and until nft exited.
    let mut times: BTreeMap<String, (Vec<Duration>, Vec<Duration>)> = BTreeMap::new();
    for round in 1..=ROUNDS {
        // Alternate the encodings so that background load affects both equally.
        for encoding in [Encoding::Json, Encoding::Text] {
            let version = u32::try_from(round)? * 2 + u32::from(encoding == Encoding::Text);
            // A prime stride spreads the changes over the Services.
            let n = u32::try_from(round)? * 97 % services;
            for (label, endpoints) in
                [("one endpoint replaced", ENDPOINTS_PER_SERVICE), ("one endpoint less", ENDPOINTS_PER_SERVICE - 1)]
            {
                let (until_commit, until_exit) =
                    timed(&mut ruleset, n, rules(n, version, endpoints), encoding, base.table(), &commits).await?;
                let times = times.entry(format!("{label}, {encoding:?}")).or_default();
                times.0.push(until_commit);
                times.1.push(until_exit);
            }
            let restore = ruleset.apply([(key(n), Some(rules(n, version, ENDPOINTS_PER_SERVICE)))]);
            nft::apply(&[(base.table(), restore.batch)]).await?;
        }
    }
    for (label, (until_commit, until_exit)) in times {
        report(&format!("{label}, until the kernel commit"), until_commit);
        report(&format!("{label}, until nft exited"), until_exit);
    }
    attach().await?;
    nft::delete_table(nft::netlink::AddressFamily::Ip(base.table().family), &names().table).await?;
    Ok(())
}

/// The input format passed to nft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// nft's JSON format.
    Json,
    Text,
}

impl Encoding {
    async fn apply(self, table: Table<'_>, batch: Batch) -> Result<(), Box<dyn Error>> {
        match self {
            Encoding::Json => {
                let change = [(table, batch)];
                nft::apply_json(&json::encode(&change).ok_or("the change declares a map")?).await?
            }
            Encoding::Text => nft::apply_text(&text::encode(table, &batch)).await?,
        }
        Ok(())
    }
}

/// Returns the time until the kernel committed the change and until nft exited.
async fn timed(
    ruleset: &mut Ruleset,
    n: u32,
    rules: Rules,
    encoding: Encoding,
    table: Table<'_>,
    commits: &mpsc::Receiver<Instant>,
) -> Result<(Duration, Duration), Box<dyn Error>> {
    while commits.try_recv().is_ok() {}
    let started = Instant::now();
    let change = ruleset.apply([(key(n), Some(rules))]);
    encoding.apply(table, change.batch).await?;
    let until_exit = started.elapsed();
    Ok((commits.recv()?.duration_since(started), until_exit))
}

/// Reports the time of each nftables commit (netlink group 7, NFNLGRP_NFTABLES).
fn watch_commits() -> Result<mpsc::Receiver<Instant>, Box<dyn Error>> {
    use nix::sys::socket::{
        AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
    };
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkNetFilter)?;
    bind(socket.as_raw_fd(), &NetlinkAddr::new(0, 1 << (7 - 1)))?;
    let (send, receive) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        loop {
            // A full table overflows the socket buffer; that load is not measured here.
            let _ = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty());
            if send.send(Instant::now()).is_err() {
                return;
            }
        }
    });
    Ok(receive)
}

async fn attach() -> Result<(), Box<dyn Error>> {
    let links = Links::open()?;
    let pod_cidrs: Dual<Cidr> = "10.244.1.0/24".parse()?;
    let names = names();
    let bridge = links.ensure_bridge(&BridgeSpec { name: &names.bridge, pod_cidrs, mtu: 1500 }).await?;
    let mut allocator = Allocator::new(pod_cidrs);
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let name = format!("measure-{}-{round}", std::process::id());
        Command::new("ip").args(["netns", "add", &name]).status()?;
        let netns = PathBuf::from("/var/run/netns").join(&name);
        let started = Instant::now();
        let ip = allocator.allocate(&name)?;
        let (name_of_link, gateways) = (names.pod_link(pod_cidrs.first(), ip), ipam::gateways(pod_cidrs));
        let link =
            PodLink { netns: &netns, name: name_of_link, ips: ip.into(), gateways, mtu: 1500, bridge_index: bridge };
        let connected = links.connect_pod(&link).await;
        times.push(started.elapsed());
        Command::new("ip").args(["netns", "del", &name]).status()?;
        connected?;
    }
    report("one pod attached", times);
    links.delete_ports_of(&names.bridge).await?;
    links.delete(&names.bridge).await?;
    Ok(())
}

fn names() -> Names {
    Names::new("00000000")
}

fn key(n: u32) -> Owner {
    Owner::Service(Key::new("default", format!("s{n}")))
}

/// The rules of Service number `n`, with this many endpoints. Each `version` gives the first endpoint another address.
fn rules(n: u32, version: u32, endpoints: u32) -> Rules {
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 1, 0).to_bits() + n).into();
    let frontend = Frontend { kind: FrontendKind::Vip, ip, protocol: Protocol::Tcp, port: 80 };
    let base = Ipv4Addr::new(10, 244, 0, 0).to_bits();
    let endpoint = |i| {
        let moved = if i == 0 { version * 7 } else { 0 };
        SocketAddr::new(Ipv4Addr::from_bits(base + (n * ENDPOINTS_PER_SERVICE + i + moved) % 65_000).into(), 8080)
    };
    let action = FrontendAction::Balance((0..endpoints).map(endpoint).collect());
    Rules { frontends: BTreeMap::from([(frontend, action)]), ..Rules::default() }
}

fn report(label: &str, mut times: Vec<Duration>) {
    times.sort();
    let percentile = |percent: usize| times[(times.len() - 1) * percent / 100];
    println!("{label}: p50 {:?}, p99 {:?}, least {:?}", percentile(50), percentile(99), percentile(0));
}
