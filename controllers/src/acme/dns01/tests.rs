//! RFC 2136 is tested against Knot, in the lifecycle suite.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::json::str_field;
use axum::{Router, body::Bytes, extract::State};
use hickory_proto::{
    op::Message,
    rr::{RData, Record, rdata::CNAME},
};
use http::{StatusCode, request::Parts};
use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::{
    Challenge, DnsConfig, WEEK,
    cloudflare::Cloudflare,
    nameserver::{Nameserver, fqdn, txt},
    provider::Provider,
    remove, wait_for_propagation,
};

const TOKEN: &str = "hunter2";
const NAME: &str = "_acme-challenge.home.a.test";

type Records = Arc<Mutex<Vec<Value>>>;

/// Cloudflare's API with the zone `a.test`, after its reference for zones and DNS records.
async fn cloudflare_api(State(records): State<Records>, request: Parts, body: Bytes) -> (StatusCode, String) {
    let failure = |status, code: u32, message: &str| {
        (status, json!({"success": false, "errors": [{"code": code, "message": message}], "result": null}).to_string())
    };
    let authorization = request.headers["authorization"].to_str().unwrap();
    if authorization != format!("Bearer {TOKEN}") {
        return failure(StatusCode::FORBIDDEN, 9109, &format!("Invalid {authorization}"));
    }
    let pairs = request.uri.query().unwrap_or_default().split('&');
    let query: BTreeMap<&str, &str> = pairs.filter_map(|pair| pair.split_once('=')).collect();
    let mut records = records.lock();
    let result = match (request.method.as_str(), request.uri.path()) {
        ("GET", "/zones") if query["name"] == "a.test" => {
            json!([{"id": "z1", "name": "a.test", "status": "active", "name_servers": ["ns.invalid"]}])
        }
        ("GET", "/zones") if query["name"] == "b%C3%BCcher.test" => json!([{"id": "z2", "name": "bücher.test"}]),
        ("GET", "/zones") => json!([]),
        ("GET", "/zones/z1/dns_records") => {
            let content = query.get("content.contains").copied().unwrap_or_default();
            let named =
                records.iter().filter(|found| found["type"] == query["type"] && found["name"] == query["name.exact"]);
            named.filter(|found| str_field(found, "content").contains(content)).cloned().collect()
        }
        ("POST", "/zones/z1/dns_records") => {
            let mut new: Value = serde_json::from_slice(&body).unwrap();
            assert!(request.headers["content-type"] == "application/json" && new["ttl"].as_u64() >= Some(60));
            if records.iter().any(|found| found["name"] == new["name"] && found["content"] == new["content"]) {
                return failure(StatusCode::BAD_REQUEST, 81058, "An identical record already exists.");
            }
            new["id"] = json!(format!("r{}", records.len()));
            records.push(new.clone());
            new
        }
        ("DELETE", path) => {
            let id = path.strip_prefix("/zones/z1/dns_records/").unwrap();
            records.retain(|found| found["id"] != id);
            json!({"id": id})
        }
        other => panic!("{other:?}"),
    };
    (StatusCode::OK, json!({"success": true, "errors": [], "messages": [], "result": result}).to_string())
}

/// Returns a config with mocks of the API and of a resolver, which knows one delegation.
async fn cloudflare(records: &Records, token: &str) -> DnsConfig {
    utils::tls::install_provider();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router: Router = Router::new().fallback(cloudflare_api).with_state(Arc::clone(records));
    tokio::spawn(async move { axum::serve(listener, router).await });
    let delegation = RData::CNAME(CNAME(fqdn("B.a.test").unwrap()));
    let resolver = nameserver("_acme-challenge.b.test", delegation, 0).await;
    let file = json!({"solvers": [{"domains": [{"name": "test", "namespaces": []}],
        "cloudflare": {"apiToken": token}, "recursiveNameservers": [resolver.to_string()]}]});
    let mut config = DnsConfig::new(from_value(file).unwrap()).unwrap();
    config.solvers[0].provider = Provider::Cloudflare(Cloudflare { url, token: token.to_owned() });
    config
}

/// Starts a name server with one record, which its first `stale_responses` lack.
async fn nameserver(name: &str, data: RData, mut stale_responses: usize) -> Nameserver {
    let record = Record::from_rdata(fqdn(name).unwrap(), 0, data);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut request).await.unwrap();
            let mut response = Message::from_vec(&request).unwrap().into_response();
            if stale_responses > 0 {
                stale_responses -= 1;
            } else if response.queries[0].name == record.name {
                response.add_answer(record.clone());
            }
            let bytes = response.to_vec().unwrap();
            stream.write_u16(bytes.len() as u16).await.unwrap();
            stream.write_all(&bytes).await.unwrap();
        }
    });
    Nameserver::parse(&address.to_string()).unwrap()
}

fn records(record_type: &str, entries: &[(&str, &str)]) -> Records {
    let record =
        |(name, content): &(&str, &str)| json!({"id": "old", "type": record_type, "name": name, "content": content});
    Arc::new(Mutex::new(entries.iter().map(record).collect()))
}

#[tokio::test]
async fn cloudflare_finds_an_international_zone() {
    let config = cloudflare(&Records::default(), TOKEN).await;
    let Provider::Cloudflare(api) = &config.solvers[0].provider else { panic!("another provider") };
    let zone = api.zone("_acme-challenge.www.xn--bcher-kva.test").await.unwrap();
    assert_eq!(zone.unwrap().id, "z2");
}

#[tokio::test]
async fn cloudflare_gets_domain_and_wildcard_and_keeps_other_records() {
    let records = records("TXT", &[(NAME, "someone")]);
    let contents = || Vec::from_iter(records.lock().iter().map(|record| str_field(record, "content").to_owned()));
    let config = cloudflare(&records, TOKEN).await;
    let mut published = Vec::new();
    for (host, value) in [("home.a.test", "one"), ("*.home.a.test", "two"), ("home.a.test", "one")] {
        let challenge = Challenge::locate(&config, host, value, 0).await.unwrap();
        assert_eq!(challenge.record.name, NAME);
        assert_eq!(challenge.nameservers[0].to_string(), "ns.invalid:53");
        challenge.publish().await.unwrap();
        published.push(challenge.record);
    }
    assert_eq!(contents(), ["someone", "\"one\"", "\"two\""]);

    let revoked = cloudflare(&records, "revoked").await;
    assert!(remove(&revoked, published.clone(), WEEK + 1).await.is_empty());
    let remaining = remove(&revoked, published, WEEK).await;
    assert_eq!(remaining.len(), 3);
    assert!(remove(&config, remaining, 0).await.is_empty());
    assert_eq!(contents(), ["someone"]);
}

#[tokio::test]
async fn follows_cnames_inside_and_outside_the_provider() {
    let looping = "_acme-challenge.loop.a.test";
    let records = records("CNAME", &[(NAME, "_acme-challenge.b.test"), (looping, looping), ("*.a.test", "c.test")]);
    let config = cloudflare(&records, TOKEN).await;
    for (host, expected) in [
        ("a.test", "_acme-challenge.a.test"),
        ("*.b.test", "b.a.test"),
        ("home.a.test", "b.a.test"),
        ("loop.a.test", "the CNAME records of _acme-challenge.loop.a.test form a loop"),
        ("c.test", "the DNS provider shows no zone for _acme-challenge.c.test"),
    ] {
        let result = Challenge::locate(&config, host, "one", 0).await;
        let found = result.map_or_else(|error| error.to_string(), |challenge| challenge.record.name);
        assert!(found.starts_with(expected), "{host}: {found}");
    }
}

#[tokio::test]
async fn rejected_token_is_explained_but_not_shown() {
    let config = cloudflare(&Records::default(), "revoked").await;
    let error = Challenge::locate(&config, "a.test", "one", 0).await.map(drop).unwrap_err();
    let shown = format!("{error} {config:?}");
    assert!(shown.contains("403 Forbidden") && shown.contains("DNS:Edit") && !shown.contains("revoked"), "{shown}");
}

#[tokio::test]
async fn waits_until_every_name_server_has_the_value() {
    let config = cloudflare(&Records::default(), TOKEN).await;
    for (value, seconds, is_reported) in [("one", 60, false), ("older", 3, true)] {
        let secondary = nameserver(NAME, txt(value), 1).await;
        let mut challenge = Challenge::locate(&config, "home.a.test", "one", 0).await.unwrap();
        challenge.nameservers = vec![nameserver(NAME, txt("one"), 0).await, secondary.clone()];
        let lagging = wait_for_propagation(&[challenge], Duration::from_secs(seconds)).await;
        assert_eq!(
            lagging.map(|error| error.to_string().contains(&secondary.to_string())),
            is_reported.then_some(true)
        );
    }
}

#[test]
fn config_errors_name_the_field_but_no_value() {
    let valid = json!({"propagationTimeoutSeconds": 1, "solvers": [
        {"domains": [{"name": "a.test", "namespaces": ["*"]}], "cloudflare": {"apiToken": TOKEN}},
        {"domains": [{"name": "b.test", "namespaces": []}], "checkNameservers": ["::1", "[::1]:54", "ns.b.test.:54"],
            "rfc2136": {"nameserver": "ns", "tsigKeyName": "k.", "tsigAlgorithm": "HMACSHA512", "tsigSecret": "YQ=="}},
    ]});
    assert!(DnsConfig::new(from_value(valid.clone()).unwrap()).is_ok());
    for (field, value) in [
        ("propagationTimeoutSeconds", json!(0)),
        ("solvers", json!([])),
        ("solvers[0].domains", json!([])),
        ("solvers[0].domains[0].name", json!("*.a.test")),
        ("solvers[0].domains[0].namespaces", json!(["team-*"])),
        ("solvers[0].cloudflare.apiToken", json!("Bearer hunter2")),
        ("solvers[1].domains[0].name", json!("A.test.")),
        ("solvers[1].checkNameservers", json!(["ns:dns"])),
        ("solvers[1].rfc2136", json!(null)),
        ("solvers[1].rfc2136.nameserver", json!("")),
        ("solvers[1].rfc2136.tsigKeyName", json!("")),
        ("solvers[1].rfc2136.tsigAlgorithm", json!("hmac-md5")),
        ("solvers[1].rfc2136.tsigSecret", json!("hunter2!")),
    ] {
        let mut file = valid.clone();
        *file.pointer_mut(&format!("/{field}").replace(['.', '['], "/").replace(']', "")).unwrap() = value;
        let error = DnsConfig::new(from_value(file).unwrap()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{field}: expected")) && !error.contains(TOKEN), "{field}: {error}");
    }
}
