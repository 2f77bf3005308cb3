use super::*;

/// Lists one pod, and a Node whose label appears only in a live read.
struct StaleNodeApi(Api, Pod);

impl Transport for StaleNodeApi {
    fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        let list = |item: Value| json!({"metadata": {"resourceVersion": "1"}, "items": [item]});
        let body = match request.uri().path() {
            _ if request.uri().query().is_some_and(|query| query.contains("watch")) => return self.0.send(request),
            "/api/v1/pods" => list(json!(self.1)),
            "/api/v1/nodes" => list(json!({"metadata": {"name": "n1"}})),
            "/api/v1/nodes/n1" => json!({"metadata": {"name": "n1", "labels": {"disk": "ssd"}}}),
            _ => return self.0.send(request),
        };
        let body = Full::new(Bytes::from(body.to_string())).map_err(Into::into).boxed_unsync();
        Box::pin(async move { Ok(Response::new(body)) })
    }
}

#[tokio::test]
async fn checks_node_selector_against_live_node() {
    for (disk, phase, reason) in [("ssd", "Running", Value::Null), ("tape", "Failed", json!("NodeAffinity"))] {
        let tmp = tempfile::tempdir().expect("a directory");
        let pod =
            pod(json!({"containers": basic_spec()["containers"], "nodeName": "n1", "nodeSelector": {"disk": disk}}));
        let (api, runtime) = (Api::default(), runtime(FakeRuntimeState::default()));
        let mut context = context(&runtime, &api, &watch::Sender::new(None), tmp.path());
        let client = Client::new(StaleNodeApi(api.clone(), pod));
        Arc::get_mut(&mut context).expect("not shared yet").client = client.clone();
        let node = OwnNode { nodes: client.cache(), registration: watch::channel(RegistrationState::Ready).1 };
        let heartbeat = client::Watchdog::default().register("pods", manager::WATCHDOG_TIMEOUT);
        let manager_task = tokio::spawn(Manager::new(context, client.cache(), node).run(heartbeat));
        let status = timeout(DEADLINE, api.status(|status| status["phase"] == phase)).await.expect(phase);
        assert_eq!((&status["reason"], runtime.count("start c")), (&reason, usize::from(reason.is_null())));
        manager_task.abort();
    }
}
