use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread,
    time::Duration,
};

use super::{failure::ErrorResponse, *};

/// The MD5 digest of `data`.
const OK_WITH_ETAG: &str = "200 OK\r\netag: \"8d777f385d3dfec8815d20f7496026dc\"";
const OK: &str = "200 OK";

fn config(endpoint: Option<&str>, lookup: BucketLookup) -> S3Config {
    S3Config {
        endpoint: endpoint.map(str::to_owned),
        region: "eu-west-1".to_owned(),
        credentials: Credentials { access_key: "key".into(), secret_key: "secret".into(), session_token: None },
        ca_pem: None,
        skip_tls_verify: false,
        lookup,
    }
}

/// Runs `test` against a server that sends each head and body once. Returns the heads of the requests.
fn with_responses(responses: &[(&str, &str)], test: impl FnOnce(&S3)) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let encode = |(head, body): &(&str, &str)| format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}");
    let mut pending = Vec::from_iter(responses.iter().rev().map(encode));
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let head = Vec::from_iter((&mut stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            io::copy(&mut (&mut stream).take(length.unwrap_or(0)), &mut io::sink()).unwrap();
            sender.send(head.join("\n")).unwrap();
            let response = pending.pop().unwrap_or_else(|| encode(&("410 Gone", "")));
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    test(&S3::new("s3://b/a b+c".parse().unwrap(), config(Some(&endpoint), BucketLookup::Auto)).unwrap());
    let requests = Vec::from_iter(requests.try_iter());
    assert_eq!(requests.len(), responses.len(), "{requests:#?}");
    requests
}

fn page(attributes: &str, keys: &[&str], token: &str) -> String {
    let details = "<LastModified>2026-01-01T00:00:00.000Z</LastModified><Size>4</Size>";
    let entries =
        Vec::from_iter(keys.iter().map(|key| format!("<Contents><Key>a b+c/{key}</Key>{details}</Contents>")));
    let token = format!("<NextContinuationToken>{token}</NextContinuationToken>");
    format!("<ListBucketResult{attributes}>{token}{}</ListBucketResult>", entries.concat())
}

fn keys(s3: &S3) -> Vec<String> {
    s3.list("").unwrap().into_iter().map(|object| object.key).collect()
}

#[test]
fn derives_bucket_url() {
    use BucketLookup::{Auto, Dns, Path};
    for (name, endpoint, lookup, expected) in [
        ("b", None, Auto, Some("https://b.s3.eu-west-1.amazonaws.com/")),
        ("b", None, Path, Some("https://s3.eu-west-1.amazonaws.com/b/")),
        ("b.c", None, Auto, Some("https://s3.eu-west-1.amazonaws.com/b.c/")),
        ("b", Some("oss-eu-west-1.aliyuncs.com"), Auto, Some("https://b.oss-eu-west-1.aliyuncs.com/")),
        ("b", Some("nas.test:9000"), Auto, Some("https://nas.test:9000/b/")),
        ("b", Some("nas.test:9000"), Dns, Some("https://b.nas.test:9000/")),
        ("b", Some("http://nas.test/s3?x"), Auto, Some("http://nas.test/s3/b/")),
        ("b", Some("192.0.2.1"), Dns, None),
        ("b", Some("{host}"), Auto, None),
        ("b", Some("ftp://nas.test"), Auto, None),
        ("b", Some("https://key:secret@nas.test"), Auto, None),
    ] {
        assert_eq!(config(endpoint, lookup).bucket_url(name).ok().map(String::from).as_deref(), expected);
    }
}

#[test]
fn refuses_access_key_with_line_end() {
    let mut credentials = config(None, BucketLookup::Auto).credentials;
    credentials.access_key.push('\n');
    assert!(credentials.validate().is_err());
}

#[test]
fn upload_is_signed_in_headers_and_repeated_until_it_arrives_intact() {
    let responses = [("522 Timeout", ""), ("400 Bad Request", "<Code>BadDigest</Code>"), (OK_WITH_ETAG, "")];
    for request in with_responses(&responses, |s3| s3.put("é%41#?[*]~", "data".into()).unwrap()) {
        assert!(request.starts_with("PUT /b/a%20b%2Bc/%C3%A9%2541%23%3F%5B%2A%5D~ HTTP/1.1\n"), "{request}");
        for expected in [
            "authorization: AWS4-HMAC-SHA256 Credential=key/",
            "content-md5;",
            "content-md5: jXd/OF09/siBXSD3SWAm3A==",
            "x-amz-content-sha256: 3a6eb079",
        ] {
            assert!(request.contains(expected), "{request}");
        }
    }
}

#[test]
fn download_is_repeated_until_it_is_confirmed() {
    let read = |s3: &S3| assert_eq!(s3.get("k", None), Ok(Some("data".into())));
    with_responses(&[(OK_WITH_ETAG, "dbta"), (OK_WITH_ETAG, "data")], read);
    with_responses(&[(OK, "dbta"), (OK, "data"), (OK, "data")], read);
    with_responses(&[(OK, "data")], |s3| drop(s3.get(hash(b"data").to_hex().as_str(), None).unwrap()));
}

#[test]
fn reads_ranges() {
    for (response, expected) in [
        (("206 Partial Content\r\ncontent-range: bytes 2-3/4", "ta"), Some("ta")),
        ((OK, "data"), Some("ta")),
        (("200 OK\r\ncontent-range: bytes 2-3/4", "ta"), Some("ta")),
        (("200 OK\r\ncontent-range: bytes 0-3/4", "data"), Some("ta")),
        (("200 OK\r\ncontent-range: bytes 2-3/4", "data"), Some("ta")),
        (("416 Range Not Satisfiable", ""), Some("")),
        (("404 Not Found", "<Code>NoSuchKey</Code>"), None),
    ] {
        with_responses(&[response], |s3| assert_eq!(s3.get("k", Some(2..9)), Ok(expected.map(Bytes::from))));
    }
}

#[test]
fn lists_in_any_namespace_and_skips_foreign_keys() {
    for namespace in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
        let page = page(namespace, &["", "a//b", "%41 &amp; &#39; ", "folder/", "Icon&#xD;", "z"], "");
        let requests = with_responses(&[(OK, &page), (OK, &page)], |s3| assert_eq!(keys(s3), ["%41 & ' ", "z"]));
        assert!(requests[0].starts_with("GET /b?list-type=2&prefix=a%20b%2Bc%2F "), "{requests:?}");
    }
}

#[test]
fn damaged_or_partial_listing_is_read_again() {
    let pages = [
        "<html></html>".to_owned(),
        "<html></html>".to_owned(),
        page("", &["c"], "t0"),
        page("", &["a"], "t1"),
        page("", &["a"], "t2"),
        page("", &["b"], ""),
        page("", &["b"], ""),
    ];
    let responses = pages.each_ref().map(|page| (OK, page.as_str()));
    let requests = with_responses(&responses, |s3| assert_eq!(keys(s3), ["a", "b"]));
    assert!(requests[5].contains("token=t1") && requests[6].contains("token=t2"), "{requests:?}");
    assert_eq!(listing::sanitize(b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"), None);
}

#[test]
fn error_names_the_region_of_the_bucket() {
    for response in [
        ("301 Moved Permanently\r\nx-amz-bucket-region: eu-north-1", "<Code>PermanentRedirect</Code>"),
        ("400 Bad Request", "<Code>AuthorizationHeaderMalformed</Code><Region>eu-north-1</Region>"),
    ] {
        with_responses(&[response; 2], |s3| {
            let error = s3.list("").unwrap_err().to_string();
            assert!(error.contains("the bucket is in the region eu-north-1"), "{error}");
        });
    }
}

#[test]
fn gives_up_at_a_retry_after_beyond_the_timeout_and_does_not_retry_the_cleanup() {
    with_responses(&[("503 Slow Down\r\nretry-after: 3600", ""), ("503 Slow Down", "")], |s3| {
        assert!(s3.put("k", Bytes::new()).is_err());
        assert!(s3.delete("k").unwrap_err().to_string().ends_with("503 Service Unavailable: try again later"));
    });
}

#[test]
fn object_beyond_its_limit_is_damaged() {
    with_responses(&[(OK, "data"); 2], |s3| assert_eq!(s3.get_at_most("k", 4), Ok(Some("data".into()))));
    let attempts = vec![(OK, "data"); retry::FEW_RETRIES as usize + 1];
    with_responses(&attempts, |s3| assert_eq!(s3.get_at_most("k", 3), Err(Error::oversized("k"))));
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    for (value, seconds) in [("30", Some(30)), ("Thu, 01 Jan 2026 00:01:00 GMT", Some(60)), ("soon", None)] {
        let mut headers = HeaderMap::new();
        headers.insert("date", HeaderValue::from_static("Thu, 01 Jan 2026 00:00:00 GMT"));
        headers.insert("retry-after", HeaderValue::from_static(value));
        let response = ErrorResponse::parse(StatusCode::SERVICE_UNAVAILABLE, &headers, b"");
        assert_eq!(response.retry_after, seconds.map(Duration::from_secs));
    }
}

#[test]
fn large_object_is_uploaded_in_parts_or_aborted() {
    use crate::{Storage, storage::stream::PART_BYTES};
    let begun = (OK, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>");
    let completed = (OK, "<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>");
    let part = (OK_WITH_ETAG, "");
    let requests = with_responses(&[begun, part, part, completed, begun, part, ("204 No Content", "")], |s3| {
        let s3 = S3::new(s3.path.clone(), config(Some(&s3.endpoint), BucketLookup::Auto)).unwrap();
        let storage = Storage(std::sync::Arc::new(s3));
        let content = vec![0; PART_BYTES + 3];
        let mut finished = storage.writer("key");
        finished.write_all(&content).unwrap();
        assert_eq!(finished.finish(), Ok(content.len() as u64));
        storage.writer("key").write_all(&content).unwrap();
    });
    let methods = Vec::from_iter(requests.iter().filter_map(|request| request.split(' ').next()));
    assert_eq!(methods, ["POST", "PUT", "PUT", "POST", "POST", "PUT", "DELETE"]);
    for (request, length) in requests[1..3].iter().zip([PART_BYTES, 3]) {
        assert!(request.lines().any(|line| line == format!("content-length: {length}")), "{request}");
        assert!(request.contains("content-md5"), "{request}");
    }
}
