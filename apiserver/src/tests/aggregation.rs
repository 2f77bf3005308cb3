//! The aggregation layer.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{network::tls, webhooks::respond, *};

const THINGS: &str = "/apis/things.example.org/v1/namespaces/default/things";

/// Serves discovery, or echoes the path and identity headers.
fn extension_server(parts: http::request::Parts, _: Value) -> Value {
    if parts.uri.path() == "/apis/things.example.org/v1" {
        let thing = json!({"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["get", "list"]});
        return json!({"kind": "APIResourceList", "groupVersion": "things.example.org/v1", "resources": [thing]});
    }
    let received = |name: &str| {
        parts.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    };
    json!({"path": parts.uri.path(), "user": received("x-remote-user"), "groups": received("x-remote-group"), "token": received("authorization")})
}

#[tokio::test]
async fn proxies_to_extension_api_server() {
    let (cluster, mut tasks) = (Cluster::start().await, JoinSet::new());
    let (client_config, _) =
        respond(&mut tasks, async |parts: http::request::Parts, body| match parts.uri.path().rsplit('/').next() {
            Some("redirect") => {
                Response::builder().status(302).header("location", "https://a.org/").body(Body::empty()).unwrap()
            }
            Some("garbage") => Response::builder().status(500).body(Body::from("<html>")).unwrap(),
            Some("v3") => Response::new(Body::from(r#"{"paths": {"apis/things.example.org/v1": {}}}"#)),
            Some("silent") => std::future::pending().await,
            _ => Response::new(Body::from(extension_server(parts, body).to_string())),
        })
        .await;
    let port: u16 = client_config["url"].as_str().unwrap().split([':', '/']).nth(4).unwrap().parse().unwrap();
    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let api_service = json!({"metadata": {"name": "v1.things.example.org"}, "spec": {"group": "things.example.org", "version": "v1",
        "groupPriorityMinimum": 100, "versionPriority": 100, "insecureSkipTLSVerify": true,
        "service": {"name": "s", "namespace": "default", "port": port}}});
    let api_services = "/apis/apiregistration.k8s.io/v1/apiservices";
    assert_eq!(cluster.call("POST", api_services, api_service).await.code, 201);
    cluster.wait_for_field(api_services, "v1.things.example.org", "/status/conditions/0/reason", json!("Passed")).await;
    let mut catalog = cluster.server.app.kinds.catalog.subscribe();
    let is_available = |catalog: &Arc<Catalog>| {
        catalog.aggregated_api("things.example.org", "v1").is_some_and(|value| value.available)
    };
    tokio::time::timeout(TIMEOUT, catalog.wait_for(is_available)).await.unwrap().unwrap();

    let groups =
        cluster.get("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList").await.body;
    let items = groups["items"].as_array().unwrap();
    let group = items
        .iter()
        .find(|group| group["metadata"]["name"] == "things.example.org")
        .expect("the group is in discovery");
    assert_eq!(group["versions"][0]["resources"][0]["responseKind"]["kind"], "Thing");
    assert_eq!(cluster.get("/apis/things.example.org/v1", "").await.body["resources"][0]["name"], "things");
    let index = cluster.get("/openapi/v3", "").await.body;
    let url = index["paths"]["apis/things.example.org/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(cluster.get(url, "").await.body["path"], url);

    let identity = Identity {
        user: "eve".into(),
        groups: vec!["dev".into(), "system:authenticated".into()],
        ..Identity::default()
    };
    let get_as = async |identity: Identity| {
        let request = Request::get(THINGS).header("authorization", "Bearer t").header("x-remote-user", "root");
        read(cluster.send(identity, request.body(Body::empty()).unwrap()).await).await
    };
    let forbidden = get_as(identity.clone()).await;
    assert_eq!(forbidden.code, 403, "{}", forbidden.body);
    let thing = format!("{THINGS}/a");
    let denied = cluster.call_as(identity.clone(), "DELETE", &thing, "application/json", "{}").await;
    let expected = "things.things.example.org \"a\" is forbidden: User \"eve\" cannot delete resource \"things\" in API \
                    group \"things.example.org\" in the namespace \"default\"";
    // A header cannot carry a trailing newline or space unchanged, so the extension server would see another identity.
    let scoped = Identity { extra: vec![("scopes".into(), vec!["read\n".into()])], ..Identity::master("eve") };
    let unforwardable = [get_as(Identity::master("root ")).await.code, get_as(scoped).await.code];
    assert_eq!((denied.body["message"].as_str(), unforwardable), (Some(expected), [403, 403]));
    let admin = get_as(Identity { groups: vec!["system:masters".into()], ..identity }).await;
    assert_eq!(admin.body, json!({"path": THINGS, "user": "eve", "groups": "system:masters", "token": ""}));

    // After a refused upgrade, further bytes must not reach the extension server: CVE-2018-1002105.
    let mut client = tls(&cluster, Some(&cluster.server.app.pki().kubelet_client), &[]).await.into_inner();
    let upgrade = format!("GET {THINGS} HTTP/1.1\r\nhost: h\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n");
    client.write_all(upgrade.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(THINGS) {
        assert_ne!(client.read_buf(&mut received).await.unwrap(), 0);
    }
    client.write_all(b"GET /version HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n").await.unwrap();
    // The connection may close without a TLS close_notify.
    let _ = client.read_to_end(&mut received).await;
    assert!(String::from_utf8_lossy(&received).contains("gitVersion"), "the API server itself responds");

    let redirected = cluster.get(&format!("{THINGS}/redirect"), "").await;
    assert_eq!((redirected.code, redirected.headers.get("location")), (502, None));

    // A failing backend's errors pass through, and a hanging one blocks no other request.
    let (silent, garbage) = (format!("{THINGS}/silent"), format!("{THINGS}/garbage"));
    let other_requests = async { (cluster.get(&garbage, "").await, cluster.get(CONFIG_MAPS, "").await) };
    let (garbage, maps) = tokio::select! {
        biased;
        response = cluster.get(&silent, "") => panic!("expected no response: {}", response.body),
        other_requests = other_requests => other_requests,
    };
    assert_eq!((garbage.code, &garbage.bytes[..], maps.code), (500, &b"<html>"[..], 200));

    tasks.shutdown().await;
    let deleted = cluster.call("DELETE", &format!("{api_services}/v1.things.example.org"), json!({})).await;
    assert_eq!(deleted.code, 200);
    tokio::time::timeout(
        TIMEOUT,
        catalog.wait_for(|catalog| catalog.aggregated_api("things.example.org", "v1").is_none()),
    )
    .await
    .unwrap()
    .unwrap();
    assert_eq!(get_as(Identity::master("root")).await.code, 404);
}

#[tokio::test]
async fn reports_why_api_service_is_unavailable() {
    let cluster = Cluster::start().await;
    let service = json!({"metadata": {"name": "empty"}, "spec": {"ports": [{"port": 443}]}});
    assert_eq!(cluster.call("POST", SERVICES, service).await.code, 201);
    let api_services = "/apis/apiregistration.k8s.io/v1/apiservices";
    for (service, reason) in [("absent", "ServiceNotFound"), ("empty", "MissingEndpoints")] {
        let group = format!("{service}.example.org");
        let name = format!("v1.{group}");
        let api_service = json!({"metadata": {"name": name}, "spec": {"group": group, "version": "v1",
            "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"name": service, "namespace": "default", "port": 443}}});
        assert_eq!(cluster.call("POST", api_services, api_service).await.code, 201);
        cluster.wait_for_field(api_services, &name, "/status/conditions/0/reason", json!(reason)).await;
    }
}
