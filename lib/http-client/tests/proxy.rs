//! The proxy variables. The test has its own process, because it changes the environment.

use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

#[tokio::test]
async fn loopback_and_listed_hosts_bypass_the_proxy() {
    let proxy = serve("proxy").await;
    let origin = serve("origin").await;
    // SAFETY: this is the only test of the process, and its runtime has one thread.
    unsafe {
        std::env::set_var("HTTP_PROXY", proxy.to_string());
        std::env::set_var("HTTPS_PROXY", format!("user:secret@{proxy}"));
        std::env::set_var("NO_PROXY", "listed.test");
    }
    utils::tls::install_provider();
    let builder = http_client::builder().tls_danger_accept_invalid_certs(true);
    let client = builder.resolve("listed.test", origin).resolve("other.test", origin).build().unwrap();
    for (host, expected) in
        [("other.test", "proxy"), ("listed.test", "origin"), ("localhost", "origin"), ("127.0.0.1", "origin")]
    {
        let response = client.get(format!("http://{host}:{}", origin.port())).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), expected, "{host}");
    }
    let error = client.get("https://other.test").send().await.unwrap_err();
    assert_eq!(http_client::Proxies::from_env().describe_route(&error), format!(" through the proxy http://{proxy}"));
}

/// Starts a server that answers every request with `body`.
async fn serve(body: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (reader, mut writer) = stream.split();
            let mut head = BufReader::new(reader).lines();
            while head.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            writer.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await.unwrap();
        }
    });
    address
}
