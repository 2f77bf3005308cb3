//! Limits pod bandwidth with token bucket filters (tc-tbf(8)), configured over netlink.
//!
//! Everything is on the host side of the veth, where a pod with `NET_ADMIN` cannot undo it. The kernel queues only
//! packets that leave an interface, and those that leave the host side are the pod's ingress. Pod egress is therefore
//! redirected through an ifb device that holds the queue. Constants and layouts are from linux/pkt_sched.h.

use api::net::{cidr::Cidr, ip_family::Dual};
use futures_util::StreamExt;
use nix::libc;
use rtnetlink::{
    LinkIfb,
    packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload},
    packet_route::{
        RouteNetlinkMessage::{self, DelQueueDiscipline, NewQueueDiscipline, NewTrafficFilter},
        tc::{
            TcAction, TcActionAttribute, TcActionMirror, TcActionMirrorOption, TcActionOption, TcActionType,
            TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMessage, TcMirror, TcMirrorActionType, TcOption,
            TcU32Selector, TcU32SelectorFlags,
        },
    },
};

use crate::{
    error::{Error, Result},
    names::Names,
    podnet::{
        bandwidth::{Bandwidth, Rate},
        ipam,
        ipam_store::IpamStore,
        links::{Link, Links, is_errno},
    },
};

/// The handle of the ingress qdisc.
const INGRESS_HANDLE: TcHandle = TcHandle { major: 0xffff, minor: 0 };

/// Applies the limits to a pod's veth. The `ifb` device is created only for an egress limit.
pub async fn limit(links: &Links, link: &str, ifb: &str, bandwidth: Bandwidth) -> Result<()> {
    let failed = || Error::netlink("limit the bandwidth (needs kernel modules tbf, ifb, u32 and mirred) of", link);
    if let Some(rate) = bandwidth.ingress {
        request(links, tbf_qdisc(links.require_index(link).await?, rate)).await.map_err(failed())?;
    }
    let Some(rate) = bandwidth.egress else { return Ok(()) };
    match links.handle.link().add(LinkIfb::new(ifb).up().build()).execute().await {
        Err(error) if !is_errno(&error, libc::EEXIST) => return Err(failed()(error)),
        _ => {}
    }
    let (link, ifb) = (links.require_index(link).await?, links.require_index(ifb).await?);
    let mut ingress = message(link, TcHandle::INGRESS, "ingress", Vec::new());
    ingress.header.handle = INGRESS_HANDLE;
    // Remove a qdisc, and its filter, left by an earlier attempt.
    let _ = request(links, DelQueueDiscipline(ingress.clone())).await;
    for step in [tbf_qdisc(ifb, rate), NewQueueDiscipline(ingress), redirect_filter(link, ifb)] {
        request(links, step).await.map_err(failed())?;
    }
    Ok(())
}

/// Deletes the ifb devices of pods without an IP record. Unlike veths, they outlive the pod's namespace.
pub async fn sweep(links: &Links, names: &Names, pod_cidrs: Dual<Cidr>, records: &IpamStore) -> Result<()> {
    for Link { index, name, .. } in ifb_devices(links, names).await? {
        let mut pod_ips = ipam::offsets(pod_cidrs).filter_map(|offset| pod_cidrs.first().nth(offset));
        let ip = pod_ips.find(|ip| names.pod_ifb(pod_cidrs.first(), *ip) == name);
        if ip.and_then(|ip| records.get(ip)).is_none() {
            links.delete_index(index, &name).await?;
        }
    }
    Ok(())
}

/// Deletes all of this node's ifb devices.
pub async fn remove(links: &Links, names: &Names) -> Result<()> {
    for Link { index, name, .. } in ifb_devices(links, names).await? {
        links.delete_index(index, &name).await?;
    }
    Ok(())
}

async fn ifb_devices(links: &Links, names: &Names) -> Result<Vec<Link>> {
    Ok(links.list().await?.into_iter().filter(|link| names.is_pod_ifb(&link.name)).collect())
}

/// Builds a token bucket filter for an interface's egress, with a queue of one burst. `netlink-packet-route` has no
/// types for its options.
fn tbf_qdisc(interface: u32, rate: Rate) -> RouteNetlinkMessage {
    const TCA_TBF_PARMS: u16 = 1;
    const TCA_TBF_RATE64: u16 = 4;
    const TCA_TBF_BURST: u16 = 6;
    /// Naming the link layer spares the kernel a rate table.
    const TC_LINKLAYER_ETHERNET: u8 = 1;
    let (bytes, burst) = (rate.bytes_per_second(), rate.burst_bytes().to_ne_bytes());
    let rate32 = u32::try_from(bytes).unwrap_or(u32::MAX).to_ne_bytes();
    // The fields of `tc_tbf_qopt`: `rate`, `peakrate` (none), `limit` (the queue's size in bytes), and `buffer` and
    // `mtu`, left at zero because `TCA_TBF_BURST` gives the bucket size.
    let parms = [&[0, TC_LINKLAYER_ETHERNET, 0, 0, 0, 0, 0, 0][..], &rate32, &[0; 12], &burst, &[0; 8]].concat();
    let option = |kind, value: &[u8]| TcOption::Other(DefaultNla::new(kind, value.to_vec()));
    let options = vec![
        option(TCA_TBF_PARMS, &parms),
        option(TCA_TBF_RATE64, &bytes.to_ne_bytes()),
        option(TCA_TBF_BURST, &burst),
    ];
    NewQueueDiscipline(message(interface, TcHandle::ROOT, "tbf", options))
}

/// Builds a filter that redirects all ingress of one interface to another.
fn redirect_filter(from: u32, to: u32) -> RouteNetlinkMessage {
    const ETH_P_ALL: u16 = 3;
    // A selector without keys matches every packet.
    let mut selector = TcU32Selector::default();
    selector.flags = TcU32SelectorFlags::Terminal;
    let mut mirred = TcMirror::default();
    mirred.generic.action = TcActionType::Stolen;
    mirred.eaction = TcMirrorActionType::EgressRedir;
    mirred.ifindex = to;
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Parms(mirred))]),
    ];
    let options = [TcFilterU32Option::Selector(selector), TcFilterU32Option::Action(vec![action])].map(TcOption::U32);
    let mut filter = message(from, INGRESS_HANDLE, TcFilterU32::KIND, options.into());
    filter.header.info = ETH_P_ALL.to_be().into();
    NewTrafficFilter(filter)
}

fn message(interface: u32, parent: TcHandle, kind: &str, options: Vec<TcOption>) -> TcMessage {
    let mut message = TcMessage::with_index(interface.cast_signed());
    message.header.parent = parent;
    message.attributes = vec![TcAttribute::Kind(kind.to_owned()), TcAttribute::Options(options)];
    message
}

async fn request(links: &Links, message: RouteNetlinkMessage) -> std::result::Result<(), rtnetlink::Error> {
    let creation = if matches!(message, DelQueueDiscipline(_)) { 0 } else { NLM_F_CREATE | NLM_F_REPLACE };
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | creation;
    let mut responses = links.handle.clone().request(request)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.payload
            && error.code.is_some()
        {
            return Err(rtnetlink::Error::NetlinkError(error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_core::NLA_F_NESTED;

    use super::*;
    use crate::netlink::{encode, tests::attribute};

    #[test]
    fn encodes_redirection_in_kernel_format() {
        // `tc_u32_sel` with TC_U32_TERMINAL, and `tc_mirred` with TC_ACT_STOLEN and TCA_EGRESS_REDIR.
        let selector = [&[1][..], &[0; 15]].concat();
        let mirred = [0, 0, 4, 0, 0, 1, 9].map(u32::to_ne_bytes).concat();
        let action = [attribute(1, b"mirred\0"), attribute(2 | NLA_F_NESTED, &attribute(2, &mirred))].concat();
        let options = [attribute(5, &selector), attribute(7, &attribute(1, &action))].concat();
        let expected = [attribute(1, b"u32\0"), attribute(libc::TCA_OPTIONS, &options)].concat();
        let encoded = encode(redirect_filter(8, 9), 0);
        assert!(encoded.ends_with(&expected), "{encoded:?}");
    }
}
