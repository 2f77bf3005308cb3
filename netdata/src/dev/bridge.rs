//! The bridge between the nodes of a development cluster. Node N has the Nth address of its subnet. Node 1 is the host,
//! which also routes and masquerades the other nodes' egress.

use std::{convert::Infallible, net::IpAddr, os::fd::AsRawFd, sync::Arc, time::Duration};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use rtnetlink::{
    LinkMessageBuilder, LinkUnspec, LinkVeth,
    packet_route::{
        link::{InfoData, InfoKind, InfoVeth},
        route::{RouteAttribute, RouteMessage},
    },
};
use tokio::time::sleep;
use utils::with_causes;

use super::{netns::Netns, subnet};
use crate::{
    error::{Error, Result},
    host::monitor,
    names::{DEV_LINK_PREFIX, Names},
    nft::{self, batch::keyword, netlink::AddressFamily},
    podnet::{
        links::{BridgeSpec, DEFAULT_MTU, Links, POD_LINK, mac_of, route_to},
        route_sync,
    },
    proxy::host_firewall::{self, Accepted, AllowedTraffic, Hook, SyncPass},
};

/// How soon a firewall that starts after the cluster lets the nodes' traffic through.
const RULES_CHECK_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct NodeBridge {
    names: Names,
    pub subnets: Dual<Cidr>,
    cluster_cidrs: Dual<Cidr>,
    mtu: u32,
}

/// The inputs of [`NodeBridge::plan`].
pub struct BridgeRequest<'a> {
    /// Distinguishes the clusters of a machine. Has the form of a node ID.
    pub id: &'a str,
    pub cluster_cidrs: Dual<Cidr>,
    /// The subnets of the last start.
    pub previous: Option<Dual<Cidr>>,
    /// Ranges to avoid although the kernel may have no route to them.
    pub reserved: Vec<Cidr>,
    /// The source address of the default route. The bridge takes the MTU of its link.
    pub uplink: Option<IpAddr>,
}

impl NodeBridge {
    /// Chooses subnets that overlap no route or address of the host. Changes nothing.
    pub async fn plan(request: BridgeRequest<'_>) -> Result<NodeBridge> {
        let BridgeRequest { id, cluster_cidrs, previous, reserved: mut taken, uplink } = request;
        let links = Links::open()?;
        let own_link = links.index(&bridge_name(id)).await?.map(RouteAttribute::Oif);
        let is_foreign = |route: &RouteMessage| own_link.as_ref().is_none_or(|link| !route.attributes.contains(link));
        taken.extend(cluster_cidrs.iter());
        let mut subnets = Vec::new();
        for family in cluster_cidrs.families() {
            // This includes the `local` table, which has the host's addresses.
            let routes = route_sync::routes_where(&links, family, is_foreign).await?;
            taken.extend(routes.into_iter().map(|(_, to)| to));
            subnets.push(subnet::choose(family, id, previous.and_then(|previous| previous.get(family)), &taken));
        }
        let subnets = subnets.into_iter().collect::<Option<Vec<Cidr>>>().and_then(Dual::from_values);
        let subnets = subnets.ok_or_else(|| {
            Error::Conflict("no subnet is free for --nodes: this machine has routes to all private ranges".to_owned())
        })?;
        let mtu = match uplink {
            Some(ip) => links.mtu_of(ip).await?,
            None => None,
        };
        Ok(NodeBridge { names: Names::new(id), subnets, cluster_cidrs, mtu: mtu.unwrap_or(DEFAULT_MTU) })
    }

    pub fn node_ips(&self, number: u8) -> Dual<IpAddr> {
        // Each subnet has at least 256 addresses.
        self.subnets.map(|subnet| subnet.nth(number.into()).unwrap_or(subnet.base()))
    }

    /// Creates or updates the bridge and its rules.
    pub async fn ensure(&self) -> Result<()> {
        let name = bridge_name(&self.names.id);
        Links::open()?.ensure_bridge(&BridgeSpec { name: &name, pod_cidrs: self.subnets, mtu: self.mtu }).await?;
        self.sync_rules(SyncPass::First).await
    }

    /// Connects the namespace of node `number`. Does not interrupt one that is connected.
    pub async fn connect(&self, number: u8, netns: &Netns) -> Result<()> {
        let (host, ips) = (Links::open()?, self.node_ips(number));
        let port = format!("{DEV_LINK_PREFIX}{}-{number}", self.names.id);
        let node = Links::open_in(Arc::clone(&netns.file), format!("of node {number}"), ips).await?;
        let link = LinkMessageBuilder::<LinkUnspec>::new;
        if node.index(POD_LINK).await?.is_none() {
            // The kernel deletes the links of a removed namespace with a delay.
            host.delete(&port).await?;
            let peer = link().name(POD_LINK).address(mac_of(ips.first()).to_vec()).setns_by_fd(netns.file.as_raw_fd());
            let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
                .name(port.clone())
                .set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build())));
            host.handle.link().add(pair.build()).execute().await.map_err(Error::netlink("create interface", &port))?;
        }
        let bridge = host.require_index(&bridge_name(&self.names.id)).await?;
        for (links, name, change) in [
            (&host, &*port, link().mtu(self.mtu).controller(bridge)),
            (&node, POD_LINK, link().mtu(self.mtu)),
            (&node, "lo", link()),
        ] {
            let change = change.index(links.require_index(name).await?).up().build();
            links.handle.link().change(change).execute().await.map_err(Error::netlink("set up", name))?;
        }
        host.allow_hairpin(&port).await?;
        let index = node.require_index(POD_LINK).await?;
        for ((ip, gateway), subnet) in ips.iter().zip(self.node_ips(1).iter()).zip(self.subnets.iter()) {
            node.set_only_address(index, ip, subnet.prefix()).await?;
            let Some(mut route) = Cidr::containing(gateway, 0).map(route_to) else { continue };
            route.get_mut().attributes.push(RouteAttribute::Gateway(gateway.into()));
            let added = node.handle.route().add(route.output_interface(index).build()).replace().execute().await;
            added.map_err(Error::netlink("add the default route of", format!("node {number}")))?;
        }
        Ok(())
    }

    /// Restores the rules when a firewall has removed them. Runs until dropped.
    pub async fn maintain_rules(&self) -> Infallible {
        let mut deletions = monitor::watch_table_deletion(self.names.table.clone());
        loop {
            tokio::select! {
                Some(()) = deletions.recv() => {}
                () = sleep(RULES_CHECK_INTERVAL) => {}
            }
            if let Err(error) = self.sync_rules(SyncPass::Again).await {
                tracing::warn!(error = with_causes(&error), "failed to restore the rules of the node bridge");
            }
        }
    }

    /// Removes the bridge of the cluster `id`, with its ports and rules, if it exists. The bridge goes last, since its
    /// absence marks completion.
    pub async fn remove(id: &str) -> Result<()> {
        let (links, names, bridge) = (Links::open()?, Names::new(id), bridge_name(id));
        if links.index(&bridge).await?.is_none() {
            return Ok(());
        }
        host_firewall::remove_rules(&names).await?;
        for family in [Family::V4, Family::V6] {
            nft::delete_table(AddressFamily::Ip(family), &names.table).await?;
        }
        links.delete_ports_of(&bridge).await?;
        links.delete(&bridge).await
    }

    async fn sync_rules(&self, pass: SyncPass) -> Result<()> {
        let chains = nft::chains().await?;
        let rules = |(subnet, cluster_cidr)| Rules { names: &self.names, subnet, cluster_cidr };
        let families: Vec<Rules<'_>> = self.subnets.iter().zip(self.cluster_cidrs.iter()).map(rules).collect();
        for rules in &families {
            if pass == SyncPass::First || !nft::tables_in(&chains).contains(&rules.table()) {
                nft::apply_text(&rules.script()).await?;
            }
        }
        // Not fatal: the firewall may accept the traffic anyway.
        if let Err(error) = host_firewall::allow_pod_traffic(&chains, families.iter(), pass).await {
            tracing::warn!(error = with_causes(&error), "failed to let the nodes' traffic through the host firewall");
        }
        Ok(())
    }
}

/// The host's rules for one IP family.
struct Rules<'a> {
    names: &'a Names,
    subnet: Cidr,
    cluster_cidr: Cidr,
}

impl Rules<'_> {
    fn table(&self) -> String {
        format!("{} {}", keyword(self.family()), self.names.table)
    }

    /// Masquerades the workers' egress, and keeps other machines from connecting to them except through a Service.
    fn script(&self) -> String {
        let Rules { names, subnet, cluster_cidr } = self;
        let (table, ip, bridge) = (self.table(), keyword(self.family()), bridge_name(&names.id));
        format!(
            "add table {table}
delete table {table}
table {table} {{
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    {ip} saddr {subnet} oifname != \"{bridge}\" oifname != \"lo\" {ip} daddr != {cluster_cidr} masquerade fully-random
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    ct status dnat return
    {ip} daddr {subnet} iifname != \"{bridge}\" {ip} saddr != {cluster_cidr} ct state new drop
  }}
}}
"
        )
    }
}

impl AllowedTraffic for Rules<'_> {
    fn names(&self) -> &Names {
        self.names
    }

    fn family(&self) -> Family {
        self.subnet.family()
    }

    fn accepted(&self, hook: Hook) -> Vec<Accepted> {
        let from_nodes = Accepted { source: Some(self.subnet), destination: None, only_icmp: false };
        let to_nodes = Accepted { source: None, destination: Some(self.subnet), only_icmp: false };
        match hook {
            Hook::Forward => vec![from_nodes, to_nodes],
            Hook::Input => vec![Accepted { destination: Some(self.subnet), ..from_nodes }],
        }
    }
}

fn bridge_name(id: &str) -> String {
    format!("{DEV_LINK_PREFIX}{id}")
}
