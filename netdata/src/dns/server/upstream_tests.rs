//! Names outside the cluster domain.

use std::{net::IpAddr, path::PathBuf};

use hickory_proto::rr::rdata::{A, NULL};
use serde_json::{from_value, json};

use super::*;
use crate::dns::corefile::Corefile;

/// Returns a handler whose only upstream serves `example.`, and answers with `data` except for `free.example.`.
async fn handler(index: Index, data: RData) -> Handler {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let stub_domain = format!("example {{\nforward . {}\n}}", socket.local_addr().unwrap());
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let mut response = Message::from_vec(&buffer[..length]).unwrap();
            let name = response.queries[0].name.clone();
            if name.to_ascii() == "free.example." {
                response.metadata.response_code = ResponseCode::NXDomain;
            } else {
                response.add_answer(Record::from_rdata(name, 60, data.clone()));
            }
            socket.send_to(&response.to_vec().unwrap(), from).await.unwrap();
        }
    });
    let server = IpAddr::from([10, 96, 0, 10]);
    let forwarder = Arc::new(Forwarder::new(server, PathBuf::new()));
    forwarder.configure(Corefile::parse([("a.server", &*stub_domain)]));
    let zone = Arc::new(Zone { domain: "cluster.local".to_owned(), networks: Vec::new(), server });
    Handler {
        node_name: "own.example.com".into(),
        zone,
        index: Arc::new(RwLock::new(Some(index))),
        forwarder,
        misses: Arc::default(),
        egress: DnsEgress::unrestricted(),
    }
}

async fn lookup(handler: &Handler, name: &str, kind: RecordType) -> Reply {
    let origin = Origin { transport: Transport::Udp, client: [10, 244, 0, 2].into() };
    handler.lookup(&Name::from_ascii(name).unwrap(), kind, None, origin).await
}

#[tokio::test]
async fn node_names_resolve_and_shadow_nothing() {
    use ResponseCode::{NXDomain, NoError, ServFail};
    let mut index = Index::default();
    let service = from_value(json!({"spec": {"clusterIP": "10.96.1.1"}})).unwrap();
    index.set_service(&client::Key::new("lan", "web"), Some(Arc::new(service)));
    let node =
        from_value(json!({"status": {"addresses": [{"type": "InternalIP", "address": "192.168.1.5"}]}})).unwrap();
    let outside = ["pi", "pi.lan", "gone", "www.example", "free.example", "own.example.com", "other.example.com"];
    for name in outside.into_iter().chain(["web.lan", "web.lan.svc", "web.lan.svc.cluster.local"]) {
        index.set_node(name, Some(&node));
    }
    index.set_node("gone", None);
    let handler = handler(index, RData::A(A::new(192, 0, 2, 1))).await;
    for (name, kind, expected) in [
        ("Pi.", RecordType::A, (NoError, "192.168.1.5")),
        ("pi.", RecordType::AAAA, (NoError, "")),
        ("pi.lan.", RecordType::A, (NoError, "192.168.1.5")),
        ("free.example.", RecordType::A, (NoError, "192.168.1.5")),
        ("own.example.com.", RecordType::A, (NoError, "192.168.1.5")),
        ("other.example.com.", RecordType::A, (ServFail, "")),
        ("Pi.home.arpa.", RecordType::AAAA, (NXDomain, "")),
        ("own.example.com.lan.", RecordType::A, (NXDomain, "")),
        ("pi.example.com.", RecordType::A, (ServFail, "")),
        ("gone.lan.", RecordType::A, (ServFail, "")),
        ("gone.", RecordType::A, (ServFail, "")),
        ("www.example.", RecordType::A, (NoError, "192.0.2.1")),
        ("web.lan.", RecordType::A, (ServFail, "")),
        ("web.lan.svc.", RecordType::A, (ServFail, "")),
        ("web.lan.svc.cluster.local.", RecordType::A, (NoError, "10.96.1.1")),
        ("web.lan.svc.cluster.local.lan.", RecordType::A, (NXDomain, "")),
    ] {
        let reply = lookup(&handler, name, kind).await;
        let answers: String = reply.answers.iter().map(|record| record.data.to_string()).collect();
        assert_eq!((reply.code, &*answers), expected, "{name} {kind}");
    }
}

#[tokio::test]
async fn stop_answers_queries_in_flight_and_leaves_later_ones_in_the_socket() {
    let bind = || UdpSocket::bind("127.0.0.1:0");
    let (upstream, client) = (bind().await.unwrap(), bind().await.unwrap());
    let handler = handler(Index::default(), RData::A(A::new(192, 0, 2, 1))).await;
    let stub_domain = format!("example {{\nforward . {}\n}}", upstream.local_addr().unwrap());
    handler.forwarder.configure(Corefile::parse([("a.server", &*stub_domain)]));
    let socket = bind().await.unwrap().into_std().unwrap();
    client.connect(socket.local_addr().unwrap()).await.unwrap();
    let (stop, stopped) = watch::channel(());
    let server = tokio::spawn(udp::serve(UdpSocket::from_std(socket.try_clone().unwrap()).unwrap(), handler, stopped));
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii("a.example.").unwrap(), RecordType::A));
    let query = query.to_vec().unwrap();

    // A malformed response, which must get no FORMERR.
    client.send(&[0, 7, 0x81, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await.unwrap();
    client.send(&query).await.unwrap();
    let mut buffer = [0; 512];
    let (length, forwarder) = upstream.recv_from(&mut buffer).await.unwrap();
    drop(stop);
    client.send(&query).await.unwrap();
    let mut response = Message::from_vec(&buffer[..length]).unwrap();
    response.metadata.response_code = ResponseCode::NXDomain;
    upstream.send_to(&response.to_vec().unwrap(), forwarder).await.unwrap();
    server.await.unwrap();

    let length = client.recv(&mut buffer).await.unwrap();
    assert_eq!(Message::from_vec(&buffer[..length]).unwrap().metadata.response_code, ResponseCode::NXDomain);
    let socket = UdpSocket::from_std(socket).unwrap();
    let length = timeout(Duration::from_secs(30), socket.recv(&mut buffer)).await.expect("a waiting query").unwrap();
    assert_eq!(&buffer[..length], &query[..]);
}

/// hickory decodes these records and encodes them again. A changed byte, even the case or the compression of a name,
/// would break their signatures. Algorithm 200 and digest type 200 are unassigned.
#[tokio::test]
async fn dnssec_records_pass_unchanged() {
    let records: [(RecordType, &[u8]); 9] = [
        (RecordType::DNSKEY, b"\x01\x01\x03\x0dkey"),
        (RecordType::DNSKEY, b"\x41\x80\x03\xc8key"),
        (RecordType::DS, b"\x12\x34\xc8\xc8digest"),
        (RecordType::CDS, b"\0\0\0\0\0"),
        (RecordType::CDNSKEY, b"\0\0\x03\0\0"),
        (RecordType::RRSIG, b"\0\x01\x0d\x02\0\0\0\x3c\x70\0\0\0\x60\0\0\0\x12\x34\x01A\x07example\0signature"),
        (RecordType::NSEC, b"\x01\0\x01B\x07example\0\0\x01\x40\xff\x01\x80"),
        (RecordType::NSEC3, b"\x01\x01\0\x05\x04salt\x05hash5\0\x01\x40"),
        (RecordType::NSEC3PARAM, b"\x01\0\0\0\0"),
    ];
    for (code, bytes) in records {
        let handler = handler(Index::default(), RData::Unknown { code, rdata: NULL::with(bytes.to_vec()) }).await;
        for source in ["upstream", "cache"] {
            let mut response = Message::query();
            response.answers = lookup(&handler, "a.example.", code).await.answers;
            let expected = [&[0, bytes.len() as u8][..], bytes].concat();
            assert!(response.to_vec().unwrap().ends_with(&expected), "{code} from the {source}: {response:?}");
        }
    }
}
