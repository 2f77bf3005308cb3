//! Runs the client against fake API servers with TLS, and against real plugins and proxies.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::PathBuf,
    sync::LazyLock,
    time::Duration,
};

use parking_lot::Mutex;
use rcgen::{CertifiedKey, KeyPair};
use reporting::{Cause, Reporter};
use serde_json::json;
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use super::*;

static CERTIFICATE: LazyLock<CertifiedKey<KeyPair>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed(["127.0.0.1".into(), "api.invalid".into()]).unwrap());
/// As a status: closes the connection without a response.
const CLOSE: u16 = 0;

struct Server {
    address: SocketAddr,
    /// The SNI name and the head of each request.
    requests: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Server {
    /// Responds with `statuses` in turn, and then with 200.
    async fn start(statuses: &'static [u16], body: Value) -> Server {
        let key = CERTIFICATE.signing_key.serialize_der().try_into().unwrap();
        let tls = utils::tls::server_builder()
            .with_no_client_auth()
            .with_single_cert(vec![CERTIFICATE.cert.der().clone()], key);
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        let task = tokio::spawn(async move {
            let mut statuses = statuses.iter();
            loop {
                let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                let head = read_head(&mut stream).await;
                seen.lock().push(format!("{} {head}", stream.get_ref().1.server_name().unwrap_or("-")));
                let status = *statuses.next().unwrap_or(&200);
                if status != CLOSE {
                    stream
                        .write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").as_bytes())
                        .await
                        .unwrap();
                }
                let _ = stream.shutdown().await;
            }
        });
        Server { address, requests, task }
    }

    fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    fn tokens(&self) -> Vec<String> {
        let token = |head: &String| Some(head.split_once("Bearer ")?.1.lines().next()?.to_owned());
        self.requests.lock().iter().filter_map(token).collect()
    }

    fn client(&self) -> AdminClient {
        open(&kubeconfig(json!({"server": self.url()}), json!({})).1)
    }
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head
}

fn kubeconfig(mut cluster: Value, user: Value) -> (TempDir, PathBuf) {
    let dir = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o755)).tempdir().unwrap();
    fs::write(dir.path().join("ca"), CERTIFICATE.cert.pem()).unwrap();
    cluster["certificate-authority"] = "ca".into();
    let config = json!({
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    });
    let file = dir.path().join("config");
    fs::write(&file, config.to_string()).unwrap();
    (dir, file)
}

/// `script` may call `reply STATUS-FIELDS`.
fn with_plugin(server: &Server, script: &str) -> (TempDir, PathBuf) {
    let version = "client.authentication.k8s.io/v1";
    let reply = r#"reply() { echo "{kind: ExecCredential, apiVersion: $VERSION, status: {$1}}"; }"#;
    let exec = json!({
        "apiVersion": version,
        "command": "./shell",
        "args": ["-c", format!("{reply}; {script}")],
        "env": [{"name": "VERSION", "value": version}],
        "provideClusterInfo": true,
    });
    let (dir, file) = kubeconfig(json!({"server": server.url()}), json!({"exec": exec}));
    symlink("/bin/sh", dir.path().join("shell")).unwrap();
    (dir, file)
}

fn open(file: &Path) -> AdminClient {
    AdminClient::new(KubeContext::load(&[file.to_owned()], None).unwrap()).unwrap()
}

async fn get(client: &AdminClient) -> Result<Vec<u8>> {
    client.fetch(Method::GET, "/api", "read").await
}

#[tokio::test]
async fn plugin_runs_again_only_for_an_expired_or_rejected_token() {
    for (expiry, statuses, runs) in [("2999", &[][..], 1), ("2000", &[], 3), ("2999", &[200, 401], 2)] {
        let server = Server::start(statuses, json!({})).await;
        let (_dir, file) =
            with_plugin(&server, &format!(r#"reply "token: t$$, expirationTimestamp: '{expiry}-01-01T00:00:00Z'""#));
        let client = open(&file);
        for _ in 0..3 {
            client.fetch(Method::POST, "/api", "write").await.unwrap();
        }
        let mut tokens = server.tokens();
        tokens.dedup();
        assert_eq!(tokens.len(), runs, "{expiry} {statuses:?}");
    }
}

#[tokio::test]
async fn plugin_gets_the_cluster_and_its_failures_show_no_secret() {
    let server = Server::start(&[], json!({})).await;
    let check = format!("echo $KUBERNETES_EXEC_INFO | grep -q {} && exit 7", server.url());
    for (script, expected) in [
        (check.as_str(), "exit status: 7"),
        ("echo hunter2", "not an ExecCredential"),
        ("reply 'clientKeyData: hunter2'", "needs a token"),
        ("VERSION=v2; reply 'token: hunter2'", "apiVersion"),
    ] {
        let error = get(&open(&with_plugin(&server, script).1)).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    assert!(server.requests.lock().is_empty());
}

#[tokio::test]
async fn root_runs_the_plugin_of_another_user_as_that_user() {
    let server = Server::start(&[], json!({})).await;
    let nobody = utils::user::find_account("nobody").unwrap();
    for owned in ["config", "."] {
        let (dir, file) = with_plugin(&server, r#"reply "token: $(id -u)/$(id -G)/$HOME""#);
        chown(dir.path().join(owned), Some(nobody.owner.uid), None).unwrap();
        let links = tempfile::tempdir().unwrap();
        symlink(dir.path(), links.path().join("link")).unwrap();
        for file in [file, links.path().join("link/config")] {
            get(&open(&file)).await.unwrap();
        }
    }
    assert_eq!(
        server.tokens(),
        vec![format!("{}/{}/{}", nobody.owner.uid, nobody.owner.gid, nobody.home.display()); 4]
    );

    let (_dir, file) = with_plugin(&server, "reply 'token: root'");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    assert!(KubeContext::load(&[file], None).err().unwrap().to_string().contains("other users can change"));
}

#[tokio::test]
async fn tls_server_name_is_sent_and_verified() {
    let server = Server::start(&[], json!({})).await;
    for (name, is_valid) in [("api.invalid", true), ("other.invalid", false), ("192.0.2.1", false)] {
        let (_dir, file) = kubeconfig(json!({"server": server.url(), "tls-server-name": name}), json!({}));
        assert_eq!(get(&open(&file)).await.is_ok(), is_valid, "{name}");
    }
    assert!(server.requests.lock()[0].starts_with("api.invalid GET /api "));
}

#[tokio::test]
async fn proxy_resolves_the_server_and_carries_the_request() {
    let server = Server::start(&[], json!({})).await;
    for scheme in ["http", "socks5"] {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}", proxy.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut client, _) = proxy.accept().await.unwrap();
            if scheme == "http" {
                assert!(read_head(&mut client).await.starts_with("CONNECT api.invalid:443 "));
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            } else {
                // RFC 1928: no authentication, and then a connection to a name.
                for (request, reply) in [
                    (&b"\x05\x01\0"[..], &b"\x05\0"[..]),
                    (b"\x05\x01\0\x03\x0bapi.invalid\x01\xbb", b"\x05\0\0\x01\0\0\0\0\0\0"),
                ] {
                    let mut received = vec![0; request.len()];
                    client.read_exact(&mut received).await.unwrap();
                    assert_eq!(received, request);
                    client.write_all(reply).await.unwrap();
                }
            }
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server.address).await.unwrap()).await
        });
        let (_dir, file) = kubeconfig(json!({"server": "https://api.invalid", "proxy-url": url}), json!({}));
        get(&open(&file)).await.unwrap();
    }
}

#[tokio::test]
async fn request_is_repeated_only_if_it_cannot_apply_twice() {
    for (method, statuses, is_repeated) in [
        (Method::POST, &[200, 429], true),
        (Method::GET, &[200, CLOSE], true),
        (Method::POST, &[200, CLOSE], false),
        (Method::POST, &[200, 500], false),
        (Method::GET, &[CLOSE, CLOSE], false),
    ] {
        let client = Server::start(statuses, json!({})).await.client();
        let _ = get(&client).await;
        assert_eq!(client.fetch(method.clone(), "/api", "test").await.is_ok(), is_repeated, "{method} {statuses:?}");
    }
}

#[tokio::test]
async fn fails_over_to_a_ready_server() {
    let unready = Server::start(&[503; 20], json!("unready")).await;
    let ready = Server::start(&[], json!("ready")).await;
    let members =
        [&unready, &ready].map(|it| api::cluster_api::Member { url: Some(it.url()), ..Default::default() }).into();
    let first = Server::start(&[], json!(api::cluster_api::ClusterStatus { members, ..Default::default() })).await;
    let client = first.client();
    client.discover_servers().await;
    first.task.abort();
    first.task.await.unwrap_err();
    assert_eq!(client.fetch(Method::POST, "/api", "write").await.unwrap(), br#""ready""#);
}

#[tokio::test(start_paused = true)]
async fn step_is_repeated_for_its_period_unless_the_failure_is_final() {
    for (cause, seconds) in [(Cause::Temporary as fn(String) -> Cause, 60..63), (Cause::Refused, 0..1)] {
        let started = tokio::time::Instant::now();
        let step = || async { Result::<()>::Err(cause("no".into()).into()) };
        assert!(retry(Duration::from_secs(60), &Reporter::to_log(), step).await.is_err());
        assert!(seconds.contains(&started.elapsed().as_secs()));
    }
}

#[tokio::test]
async fn download_is_a_stream_whose_early_end_is_an_error() {
    use std::io::{ErrorKind, Read};
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\nstart").await.unwrap();
        stream
    });
    let client = open(&kubeconfig(json!({"server": url}), json!({})).1);
    let mut download = client.download("/", "download", Progress::default()).await.unwrap();
    let connection = server.await.unwrap();
    let read = move || {
        download.read_exact(&mut [0; 5]).unwrap();
        drop(connection);
        download.read_to_end(&mut Vec::new())
    };
    let error = utils::spawn_blocking(read).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
}
