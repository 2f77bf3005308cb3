//! Renewal times, and ARI against a mock of RFC 9773, which Debian's Pebble lacks.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use instant_acme::{Account, BodyWrapper, BytesResponse, Error, HttpClient, Key};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::request;
use crate::acme::{
    backoff::HOUR,
    certificate::{Certificate, KeyPair},
    order::{self, Finalized, Processing},
    renewal_info::RenewalSchedule,
};

const DAY: i64 = 24 * HOUR;
const DIRECTORY: &str = "https://ca.invalid/dir";
/// The key identifier and the serial number of [`certificate`]. DER puts a zero byte before the latter.
const ID: &str = "AQID.AIdlQyE";

#[derive(Clone, Default)]
struct MockCa {
    /// In days. `None` for a CA without ARI.
    window: Option<[i64; 2]>,
    retry_after: Option<i64>,
    /// The problem type for an order with `replaces`.
    rejection: Option<&'static str>,
    /// The `replaces` of each order.
    orders: Arc<Mutex<Vec<Value>>>,
    order_status: Arc<Mutex<&'static str>>,
}

impl MockCa {
    fn respond(&self, path: &str, body: &[u8]) -> (u16, Value) {
        match path {
            "/dir" | "/nonce" => {
                let directory = json!({"newNonce": "/nonce", "newAccount": "/account", "newOrder": "/order",
                    "renewalInfo": self.window.map(|_| "/ari/")});
                (200, directory)
            }
            "/order" => {
                let signed: Value = serde_json::from_slice(body).unwrap();
                let payload = BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap()).unwrap();
                let replaces = serde_json::from_slice::<Value>(&payload).unwrap()["replaces"].clone();
                self.orders.lock().push(replaces.clone());
                match self.rejection.filter(|_| !replaces.is_null()) {
                    Some(problem) => (409, json!({"type": format!("urn:ietf:params:acme:error:{problem}")})),
                    None => {
                        (201, json!({"status": "ready", "authorizations": [], "finalize": "", "replaces": replaces}))
                    }
                }
            }
            "/1" => {
                let status = *self.order_status.lock();
                (200, json!({"status": status, "authorizations": [], "finalize": "", "certificate": "/chain"}))
            }
            "/chain" => (200, json!("chain")),
            _ => {
                assert_eq!(path, format!("/ari/{ID}"));
                let [start, end] = self.window.unwrap().map(|day| api::meta::time::rfc3339(day * DAY));
                (200, json!({"suggestedWindow": {"start": start, "end": end}}))
            }
        }
    }
}

impl HttpClient for MockCa {
    fn request(&self, request: http::Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let ca = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let (status, body) = ca.respond(head.uri.path(), &body.to_bytes());
            let mut response =
                http::Response::builder().status(status).header("replay-nonce", "n").header("location", "/1");
            if let Some(seconds) = ca.retry_after {
                response = response.header("retry-after", seconds);
            }
            Ok(BytesResponse::from(response.body(Full::new(Bytes::from(body.to_string()))).unwrap()))
        })
    }
}

/// Returns a certificate that is valid from time 0.
fn certificate(days: u8) -> Certificate {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1 + days);
    params.serial_number = Some(0x8765_4321_u64.into());
    params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![1, 2, 3]);
    params.use_authority_key_identifier_extension = true;
    KeyPair { chain: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }.certificate().unwrap()
}

#[test]
fn short_lived_certificate_is_renewed_at_half_its_lifetime() {
    for (days, hours) in [(6, 72), (9, 108), (10, 160), (30, 480)] {
        assert_eq!(certificate(days).renew_at, hours * HOUR, "{days}");
    }
}

#[tokio::test]
async fn renews_within_the_suggested_window() {
    let certificates = [certificate(30)];
    let mut schedule = RenewalSchedule::default();
    let mut now = 5 * DAY;
    for (window, retry_after, renewal_day, interval) in [
        (None, None, 20, 12 * HOUR),
        (Some([22, 23]), None, 22, 6 * HOUR),
        (Some([9, 9]), None, 22, HOUR),
        (Some([40, 41]), Some(7 * DAY), 25, 12 * HOUR),
        // As after a revocation.
        (Some([1, 2]), Some(1), 1, 60),
    ] {
        schedule.track(certificates.iter(), now);
        schedule.refresh(&MockCa { window, retry_after, ..MockCa::default() }, DIRECTORY, now).await;
        now += interval;
        assert_eq!((schedule.renew_at(&certificates[0]) / DAY, schedule.next_check()), (renewal_day, Some(now)));
    }
    schedule.track(certificates.iter(), 30 * DAY);
    assert_eq!(schedule.next_check(), None);
}

#[tokio::test]
async fn order_names_the_certificate_that_it_replaces() {
    for (host, has_ari, rejection, expected) in [
        ("a.test", true, None, json!([ID])),
        ("b.test", true, None, json!([null])),
        ("a.test", false, None, json!([null])),
        ("a.test", true, Some("alreadyReplaced"), json!([ID, null])),
        ("a.test", true, Some("rateLimited"), json!([ID])),
    ] {
        let ca = MockCa { window: has_ari.then_some([1, 2]), rejection, ..MockCa::default() };
        let (_, key) = Key::generate_pkcs8().unwrap();
        let builder = Account::builder_with_http(Box::new(ca.clone()));
        let account = builder.from_parts("1".to_owned(), key, DIRECTORY.to_owned()).await.unwrap();
        let result = order::create(&account, &request("shop", host), Some(&certificate(30))).await;
        assert_eq!((result.is_err(), json!(*ca.orders.lock())), (rejection == Some("rateLimited"), expected));
    }
}

#[tokio::test]
async fn slow_order_is_continued_with_its_key() {
    let ca = MockCa { retry_after: Some(HOUR), order_status: Arc::new("processing".into()), ..MockCa::default() };
    let (_, key) = Key::generate_pkcs8().unwrap();
    let builder = Account::builder_with_http(Box::new(ca.clone()));
    let account = builder.from_parts("1".to_owned(), key, DIRECTORY.to_owned()).await.unwrap();
    let request = request("shop", "a.test");
    let order = order::create(&account, &request, None).await.unwrap();
    let mut processing = Processing::default();
    let finalized = Finalized { order, key: "key".to_owned(), hosts: request.hosts.clone() };
    let error = processing.download(&request, finalized).await.err().unwrap();
    assert_eq!(error.to_string(), "the ACME server is still processing the order");

    *ca.order_status.lock() = "valid";
    let finalized = processing.take(&request).unwrap();
    assert_eq!(processing.download(&request, finalized).await.unwrap().key, "key");
    assert!(processing.take(&request).is_none());
}
