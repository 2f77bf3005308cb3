//! Reads nftables counters and sets over netlink, which is far cheaper than running `nft` on each scrape.
//!
//! `netlink-packet-netfilter` drops the data of a set element's expression, which is the counter, and has no types for
//! named objects. So responses are read by attribute type, with the constants of linux/netfilter/nf_tables.h.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::net::ip_family::Family;
use netlink_packet_netfilter::nftables::{NfTablesMessage, SetElementList, SetElementMessage};
use rtnetlink::{
    packet_core::{DefaultNla, parse_ip, parse_string, parse_u16_be, parse_u64_be},
    sys::protocols::NETLINK_NETFILTER,
};
use utils::spawn_blocking;

use crate::{
    error::{Error, Result},
    netlink::{Socket, attributes, find_attribute},
    nft::{
        batch::Table,
        frontend::Protocol,
        netlink::{AddressFamily, request},
    },
};

const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_EXPIRATION: u16 = 5;
const NFTA_SET_ELEM_EXPR: u16 = 7;
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;

const NFTA_OBJ_TABLE: u16 = 1;
const NFTA_OBJ_NAME: u16 = 2;
const NFTA_OBJ_TYPE: u16 = 3;
const NFTA_OBJ_DATA: u16 = 4;
const NFT_OBJECT_COUNTER: u32 = 1;

const NFTA_COUNTER_PACKETS: u16 = 2;

/// The protocol and destination of a connection.
pub type Destination = (Protocol, SocketAddr);

/// An element with a counter and a timeout, whose key is a destination followed by a source address.
pub struct Flow {
    pub destination: Destination,
    pub source: IpAddr,
    pub packets: u64,
    pub expires_in: Duration,
}

/// Returns a set's packet counts by destination. A missing set is empty.
pub fn set_counters(table: Table<'_>, set: &str) -> Result<Vec<(Destination, u64)>> {
    set_elements(table, set, |element| parse_element(element, table.family))
}

/// Returns the elements of a set of IPs. A missing set is empty.
pub fn set_addresses(table: Table<'_>, set: &str) -> Result<Vec<IpAddr>> {
    set_elements(table, set, |element| parse_ip(find_attribute(element, &[NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE])?).ok())
}

/// Returns the elements of a set of flows. A missing set is empty.
pub fn set_flows(table: Table<'_>, set: &str) -> Result<Vec<Flow>> {
    set_elements(table, set, |element| {
        let (destination, packets) = parse_element(element, table.family)?;
        let key = find_attribute(element, &[NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE])?;
        let source = parse_ip(key.rchunks(usize::from(table.family.bits() / 8)).next()?).ok()?;
        let millis = parse_u64_be(find_attribute(element, &[NFTA_SET_ELEM_EXPIRATION])?).ok()?;
        Some(Flow { destination, source, packets, expires_in: Duration::from_millis(millis) })
    })
}

fn set_elements<T>(table: Table<'_>, set: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Result<Vec<T>> {
    let filter = vec![SetElementList::Table(table.name.to_owned()), SetElementList::Set(set.to_owned())];
    let query = NfTablesMessage::GetSetElement(SetElementMessage { attributes: filter });
    let mut parsed = Vec::new();
    dump(AddressFamily::Ip(table.family), query, |message| {
        let elements = find_attribute(message, &[NFTA_SET_ELEM_LIST_ELEMENTS]).unwrap_or_default();
        parsed.extend(attributes(elements).filter_map(|element| parse(element.value())));
    })?;
    Ok(parsed)
}

/// Returns the packet counts of a table's named counters. A missing table has none.
pub fn counters(family: AddressFamily, table: &str) -> Result<BTreeMap<String, u64>> {
    let query = NfTablesMessage::GetObject(vec![
        DefaultNla::new(NFTA_OBJ_TABLE, [table.as_bytes(), &[0]].concat()),
        DefaultNla::new(NFTA_OBJ_TYPE, NFT_OBJECT_COUNTER.to_be_bytes().to_vec()),
    ]);
    let mut counts = BTreeMap::new();
    dump(family, query, |object| counts.extend(parse_counter(object, table)))?;
    Ok(counts)
}

/// Returns whether a table is known to exist with this named counter.
pub async fn exists(family: AddressFamily, table: &str, counter: &str) -> bool {
    let table = table.to_owned();
    let counts = spawn_blocking(move || counters(family, &table)).await;
    matches!(counts, Ok(Ok(counts)) if counts.contains_key(counter))
}

fn dump(family: AddressFamily, query: NfTablesMessage, mut on_attributes: impl FnMut(&[u8])) -> Result<()> {
    let result = Socket::open(NETLINK_NETFILTER)
        .and_then(|socket| socket.dump(request(family, query), |message| on_attributes(message.attributes())));
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(Error::system("read", "nftables counters")),
    }
}

fn parse_element(element: &[u8], family: Family) -> Option<(Destination, u64)> {
    // The key is `address . protocol . port`, with each field aligned to four bytes.
    let key = find_attribute(element, &[NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE])?;
    let (ip, rest) = key.split_at_checked(usize::from(family.bits() / 8))?;
    let protocol = Protocol::from_number(*rest.first()?)?;
    let address = SocketAddr::new(parse_ip(ip).ok()?, parse_u16_be(rest.get(4..6)?).ok()?);
    let packets = find_attribute(element, &[NFTA_SET_ELEM_EXPR, NFTA_EXPR_DATA, NFTA_COUNTER_PACKETS])?;
    Some(((protocol, address), parse_u64_be(packets).ok()?))
}

fn parse_counter(object: &[u8], table: &str) -> Option<(String, u64)> {
    let string = |kind| parse_string(find_attribute(object, &[kind])?).ok();
    // Not every kernel filters by table.
    string(NFTA_OBJ_TABLE).filter(|name| name == table)?;
    let packets = find_attribute(object, &[NFTA_OBJ_DATA, NFTA_COUNTER_PACKETS])?;
    Some((string(NFTA_OBJ_NAME)?, parse_u64_be(packets).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::tests::attribute;

    fn counter(packets: u64) -> Vec<u8> {
        [attribute(1, &[0; 8]), attribute(NFTA_COUNTER_PACKETS, &packets.to_be_bytes())].concat()
    }

    #[test]
    fn parses_elements_and_counters() {
        let element = |key: &[u8]| {
            let expression = [attribute(1, b"counter\0"), attribute(NFTA_EXPR_DATA, &counter(3))].concat();
            let key = attribute(NFTA_DATA_VALUE, key);
            [attribute(NFTA_SET_ELEM_KEY, &key), attribute(NFTA_SET_ELEM_EXPR, &expression)].concat()
        };
        let v4 = [10, 96, 0, 2, 6, 0, 0, 0, 0, 80, 0, 0];
        let web: SocketAddr = "10.96.0.2:80".parse().unwrap();
        assert_eq!(parse_element(&element(&v4), Family::V4), Some(((Protocol::Tcp, web), 3)));
        let v6 = [&[0xfd, 0][..], &[0; 13], &[7, 17, 0, 0, 0, 0, 53, 0, 0]].concat();
        let dns: SocketAddr = "[fd00::7]:53".parse().unwrap();
        assert_eq!(parse_element(&element(&v6), Family::V6), Some(((Protocol::Udp, dns), 3)));
        assert_eq!(parse_element(&element(&v4), Family::V6), None);

        let names = [attribute(NFTA_OBJ_TABLE, b"t\0"), attribute(NFTA_OBJ_NAME, b"invalid\0")].concat();
        let object = [names, attribute(NFTA_OBJ_DATA, &counter(9))].concat();
        assert_eq!(parse_counter(&object, "t"), Some(("invalid".to_owned(), 9)));
        assert_eq!(parse_counter(&object, "u"), None);
    }
}
