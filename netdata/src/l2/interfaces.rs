//! Reads and watches the host's addresses and Ethernet interfaces.

use api::net::ip_family::Family;
use futures_util::TryStreamExt;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkLayerType, LinkMessage};
use tokio::{sync::watch, time::sleep};

use super::{RETRY_INTERVAL, plan::Host};
use crate::{
    error::{Error, Result},
    host::monitor,
    podnet::{self, links::Links},
};

/// Publishes the host's interfaces whenever they change. Never returns.
pub async fn observe(links: &Links, families: impl Iterator<Item = Family>, observed: watch::Sender<Result<Host>>) {
    let mut changes = monitor::subscribe(families, podnet::affects_routes);
    loop {
        let host = read(links).await;
        let has_failed = host.is_err();
        observed.send_modify(|observed| *observed = host);
        tokio::select! {
            Some(()) = changes.recv() => {}
            () = sleep(RETRY_INTERVAL), if has_failed => {}
            else => return std::future::pending().await,
        }
    }
}

pub async fn read(links: &Links) -> Result<Host> {
    let addresses = links.addresses().await?;
    let _guard = links.dump_lock.lock().await;
    let messages = links.handle.link().get().execute().try_collect();
    let messages: Vec<LinkMessage> = messages.await.map_err(Error::netlink("list", "interfaces"))?;
    let mac = |LinkMessage { header, attributes, .. }| {
        let is_up = header.link_layer_type == LinkLayerType::Ether && header.flags.contains(LinkFlags::LowerUp);
        let mac =
            attributes.into_iter().find_map(|it| if let LinkAttribute::Address(mac) = it { Some(mac) } else { None });
        Some((header.index, mac.filter(|_| is_up)?.try_into().ok()?))
    };
    Ok(Host { addresses, macs: messages.into_iter().filter_map(mac).collect() })
}
