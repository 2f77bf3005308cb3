//! Cleanup after dead and uninstalled nodes.

use std::{
    io::Write,
    process::{Child, Command, Stdio},
};

use super::*;

impl Node {
    /// As `minik8s uninstall` does.
    fn uninstall(&self) -> Result<(), String> {
        let (config, claims) = (self.config(), self.claims.clone());
        self.host.block_on(async move {
            let held = HeldClaim::acquire(&claims, &config.claim(), PriorState::Removing)
                .await
                .map_err(|error| error.to_string())?;
            Netdata::remove(&config, &held).await.map_err(|error| error.to_string())
        })
    }
}

/// Lists all minik8s objects in the namespace.
fn leftovers(netns: &Netns) -> String {
    // 109 is the route protocol that marks minik8s's routes.
    let routes = netns.ip("route show proto 109");
    let links: String = netns.ip("-o link").lines().filter(|line| line.contains("mk8")).collect();
    // The cluster DNS address of either service CIDR in these tests: 10.96.0.10 or 10.97.0.10.
    let dns: String = netns.ip("-o -4 addr show dev lo").lines().filter(|line| line.contains("10.9")).collect();
    [netns.exec("nft", "list tables").text, routes, links, dns].concat()
}

/// Owns an nftables table until dropped; the kernel lets no other process change it.
struct TableOwner(Child);

impl TableOwner {
    fn of(netns: &Netns, table: &str) -> TableOwner {
        let net = format!("--net={}", netns.path().display());
        let mut nft = Command::new("nsenter").args([&net, "nft", "-i"]).stdin(Stdio::piped()).spawn().unwrap();
        writeln!(nft.stdin.as_mut().unwrap(), "add table {table} {{ flags owner; }}").unwrap();
        eventually("the table is owned", || match netns.exec("nft", &format!("list table {table}")) {
            Output { success: true, text } if text.contains("owner") => Ok(()),
            Output { text, .. } => Err(text),
        });
        TableOwner(nft)
    }
}

impl Drop for TableOwner {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn dead_node_does_not_conflict_and_is_cleaned_up() {
    let mut lan = Lan::new();
    eventually("there is a route to the other node", || match lan.a.host.netns.ip("route show proto 109") {
        routes if routes.contains("10.244.2.0/24") => Ok(()),
        routes => Err(routes),
    });
    lan.a.stop_agent();
    std::fs::remove_dir_all(lan.a.dir.join("data")).unwrap();

    // The same ranges, as most clusters use the defaults.
    let api = Api::default();
    let mut second = Node::on_same_host(&lan.a, "0000000b", RANGES);
    second.start(&api);
    let remaining = leftovers(&lan.a.host.netns);
    assert!(!remaining.contains("0000000a") && !remaining.contains("10.244.2.0/24"), "{remaining}");

    // Different ranges, and the bridge table cannot be deleted.
    second.stop_agent();
    let _owner = TableOwner::of(&lan.a.host.netns, "bridge minik8s-0000000b");
    let mut third = Node::on_same_host(&lan.a, "0000000c", Ranges { pods: "10.245.0.0/16", services: "10.97.0.0/16" });
    third.start(&api);
    let remaining = leftovers(&lan.a.host.netns);
    assert!(!remaining.contains("ip minik8s-0000000b") && !remaining.contains("10.96.0.10"), "{remaining}");
}

#[test]
fn uninstall_spares_node_that_reused_its_addresses() {
    let lan = Lan::new();
    let pod = lan.a.pod("pod-a");
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    lan.api.put(SLICES, slice("web", &[(&pod.ip.to_string(), "node-a")]));
    pod.netns.connect_until_all_reply(socket_addr("10.96.1.1:80"), &["pod-a"]);
    let before = clusters::snapshot(&lan.a.host.netns);
    let stale_node = Node::on_same_host(&lan.a, "0000000b", RANGES);
    std::fs::create_dir_all(stale_node.dir.join("data/network")).unwrap();
    std::fs::write(stale_node.dir.join("data/network/pod-cidr"), "10.244.1.0/24\n").unwrap();
    assert_eq!(stale_node.uninstall(), Ok(()));
    assert!(clusters::snapshot(&lan.a.host.netns) == before, "the running node's kernel state changed");
    assert!(!stale_node.dir.join("data/network").exists());
    // A node with a running agent cannot be uninstalled.
    assert!(lan.a.uninstall().unwrap_err().contains("another agent runs as this node"));
}
