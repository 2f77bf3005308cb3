//! Reverse tunnels to nodes that the server cannot dial. The server writes a dial ID to the agent's control stream,
//! and the agent opens a tunnel connection with an upgrade request that carries this ID.

use api::cluster_api::paths;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, time::timeout};

use super::{
    network::{acceptor, advertise_loopback, https, serve_over, serve_with},
    *,
};
use crate::{egress::reverse_tunnel::DialMethod, util::clock};

const LOG_URI: &str = "/api/v1/namespaces/default/pods/p/log";
const EXPECTED_LOG: &str = "/containerLogs/default/p/c?\n";
const CLOSED_PORT: u16 = 1;

/// A node's client and serving certificates.
struct Agent {
    client: pki::Leaf,
    serving: pki::Leaf,
}

impl Agent {
    fn new(cluster: &Cluster, name: &str) -> Agent {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let signed =
            cluster.server.app.pki().sign_node(&csr, name, [127, 0, 0, 1].into(), clock::seconds(), None).unwrap();
        let leaf = |certificate| pki::Leaf { certificate, key: key.serialize_pem() };
        Agent { client: leaf(signed.client), serving: leaf(signed.serving) }
    }

    async fn control_stream(&self, cluster: &Cluster) -> WatchLines {
        let response = open_control_stream(cluster, Some(&self.client)).await;
        assert_eq!(response.status(), 200);
        WatchLines { stream: Body::new(response.into_body()).into_data_stream(), buffer: Vec::new() }
    }

    /// Opens the tunnel connection for this dial ID, and runs the fake kubelet on it with the `serving` certificate.
    async fn serve_connection(&self, cluster: &Cluster, dial_id: &Value, serving: &pki::Leaf) {
        let response = open_tunnel_connection(cluster, Some(&self.client), dial_id).await;
        assert_eq!(response.status(), 101);
        serve_over(&acceptor(serving), Box::new(TokioIo::new(hyper::upgrade::on(response).await.unwrap()))).await;
    }

    async fn serve_next_connection(&self, cluster: &Cluster, stream: &mut WatchLines) {
        self.serve_connection(cluster, &stream.next().await.unwrap(), &self.serving).await;
    }
}

async fn open_control_stream(cluster: &Cluster, leaf: Option<&pki::Leaf>) -> Response<Incoming> {
    let request = Request::get(paths::REVERSE_TUNNEL).header("host", "h").body(Body::empty()).unwrap();
    https(cluster, leaf).await.send_request(request).await.unwrap()
}

async fn open_tunnel_connection(cluster: &Cluster, leaf: Option<&pki::Leaf>, dial_id: &Value) -> Response<Incoming> {
    let request = Request::post(format!("{}/{dial_id}", paths::REVERSE_TUNNEL)).header("host", "h");
    let request = request.header("connection", "Upgrade").header("upgrade", "tcp").body(Body::empty()).unwrap();
    https(cluster, leaf).await.send_request(request).await.unwrap()
}

impl Cluster {
    /// Starts a cluster with pod `p` on node `n`, which reports this kubelet port.
    async fn with_node_at(port: u16) -> (Cluster, Agent) {
        let cluster = Cluster::start_with(advertise_loopback).await;
        cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await;
        cluster.move_node_to(port).await;
        let mut pod = pod("p");
        pod["spec"]["nodeName"] = "n".into();
        assert_eq!(cluster.call("POST", PODS, pod).await.code, 201);
        let agent = Agent::new(&cluster, "n");
        (cluster, agent)
    }

    async fn move_node_to(&self, port: u16) {
        let addresses = json!([{"type": "InternalIP", "address": "127.0.0.1"}]);
        let status = json!({"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
        assert_eq!(self.patch("/api/v1/nodes/n/status", "merge-patch", json!({"status": status})).await.code, 200);
    }
}

#[tokio::test]
async fn unreachable_node_uses_tunnel_until_dial_works() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let (mut stream, tunnels) = (agent.control_stream(&cluster).await, &cluster.server.app.egress.tunnels);
    // Behind NAT, the node's address may lead to another machine.
    let wrong_node_port = serve_with(&Agent::new(&cluster, "other").serving).await;
    for port in [silent.local_addr().unwrap().port(), CLOSED_PORT, wrong_node_port] {
        cluster.move_node_to(port).await;
        let (log, ()) = tokio::join!(cluster.get(LOG_URI, ""), agent.serve_next_connection(&cluster, &mut stream));
        assert_eq!(
            (&*log.bytes, tunnels.method("n")),
            (EXPECTED_LOG.as_bytes(), DialMethod::ReverseTunnel),
            "{}",
            log.body
        );
    }
    cluster.move_node_to(serve_with(&agent.serving).await).await;
    assert_eq!(
        (&*cluster.get(LOG_URI, "").await.bytes, tunnels.method("n")),
        (EXPECTED_LOG.as_bytes(), DialMethod::Direct)
    );
}

#[tokio::test]
async fn dial_id_is_resent_on_new_control_stream() {
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let mut stale_stream = agent.control_stream(&cluster).await;
    let (log, ()) = tokio::join!(cluster.get(LOG_URI, ""), async {
        stale_stream.next().await.unwrap();
        agent.serve_next_connection(&cluster, &mut agent.control_stream(&cluster).await).await;
    });
    assert_eq!(log.bytes, EXPECTED_LOG);
}

#[tokio::test]
async fn accepts_tunnel_connection_only_from_dialled_node() {
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let (other, admin) = (Agent::new(&cluster, "other"), &cluster.server.app.pki().kubelet_client);
    let role = json!({"metadata": {"name": "all"}, "rules": [{"nonResourceURLs": ["*"], "verbs": ["*"]}]});
    let binding = json!({"metadata": {"name": "all"}, "roleRef": {"kind": "ClusterRole", "name": "all"},
        "subjects": [{"kind": "User", "name": "system:node:n"}]});
    for (kind, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        let created = cluster.call("POST", &format!("/apis/rbac.authorization.k8s.io/v1/{kind}"), object).await;
        assert_eq!(created.code, 201, "{}", created.body);
    }
    let same_name_user = Identity { user: "system:node:n".into(), ..Identity::default() };
    for (method, uri) in [("GET", paths::REVERSE_TUNNEL.to_owned()), ("POST", format!("{}/1", paths::REVERSE_TUNNEL))] {
        assert_eq!(
            cluster.call_as(same_name_user.clone(), method, &uri, "", "").await.code,
            403,
            "RBAC cannot grant access to node routes"
        );
    }
    assert_eq!(open_control_stream(&cluster, Some(admin)).await.status(), 403);
    assert_eq!(open_control_stream(&cluster, None).await.status(), 401);

    let (mut stream, mut other_stream) = (agent.control_stream(&cluster).await, other.control_stream(&cluster).await);
    let (log, ()) = tokio::join!(cluster.get(LOG_URI, ""), async {
        let dial_id = stream.next().await.unwrap();
        for (leaf, code) in [(Some(&other.client), 404), (Some(admin), 403), (None, 401)] {
            assert_eq!(open_tunnel_connection(&cluster, leaf, &dial_id).await.status(), code);
        }
        agent.serve_connection(&cluster, &dial_id, &agent.serving).await;
        assert_eq!(
            open_tunnel_connection(&cluster, Some(&agent.client), &dial_id).await.status(),
            404,
            "a dial ID is single-use"
        );
    });
    assert_eq!(log.bytes, EXPECTED_LOG);
    let mut server = cluster.server;
    server.shutdown().await;
    assert_eq!(other_stream.next().await, None, "the other node got no dial ID, and its stream ends at shutdown");
}

#[tokio::test]
async fn error_describes_dial_and_tunnel() {
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let dial_error = "cannot connect to node n at 127.0.0.1:1: Connection refused (os error 111)";
    let outcome = |response: TestResponse| (response.code, response.body["message"].as_str().unwrap().to_owned());
    let no_stream_error =
        format!("{dial_error}; and its agent has no connection to this server, {}", cluster.server.address());
    assert_eq!(outcome(cluster.get(LOG_URI, "").await), (503, no_stream_error));

    let (mut stream, other) = (agent.control_stream(&cluster).await, Agent::new(&cluster, "other"));
    let serving = async { agent.serve_connection(&cluster, &stream.next().await.unwrap(), &other.serving).await };
    let (log, ()) = tokio::join!(cluster.get(LOG_URI, ""), serving);
    let wrong_cert_error =
        format!("{dial_error}; and its agent's tunnel connection failed: the certificate does not belong to this node");
    assert_eq!(outcome(log), (503, wrong_cert_error));
}

#[tokio::test]
async fn control_streams_are_bounded_and_released() {
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let mut streams = Vec::new();
    for _ in 0..=crate::egress::reverse_tunnel::MAX_CONTROL_STREAMS {
        streams.push(agent.control_stream(&cluster).await);
    }
    assert_eq!(streams[0].next().await, None, "the oldest is evicted");
    drop(streams);
    let app = &cluster.server.app;
    let released = async {
        while app.egress.tunnels.has_control_stream("n") || app.flow_control.clients().requests("system:node:n") > 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, released).await.expect("all control streams are released");
}

#[tokio::test]
async fn node_is_connected_by_its_requests_and_not_by_a_control_stream() {
    let (cluster, agent) = Cluster::with_node_at(CLOSED_PORT).await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(cluster.call("POST", leases, json!({"metadata": {"name": "n"}})).await.code, 201);
    let app = &cluster.server.app;
    let is_connected_after =
        |seconds| app.egress.nodes.is_connected(&app.storage, "n", clock::instant() + Duration::from_secs(seconds));
    let _stream = agent.control_stream(&cluster).await;
    assert!(!is_connected_after(0));

    let request = Request::get("/api/v1/nodes/n").header("host", "h").body(Body::empty()).unwrap();
    https(&cluster, Some(&agent.client)).await.send_request(request).await.unwrap();
    assert!(is_connected_after(0) && !is_connected_after(60));
}
