use super::*;

#[tokio::test]
async fn applies_resize_after_retry() {
    let spec_with_limit = |memory: &str| {
        let limits = json!({"limits": {"memory": memory}});
        json!({"containers": [{"name": "c", "image": "x:1", "resources": limits}]})
    };
    let mut fixture = Fixture::new(spec_with_limit("1Gi"), |fake_state, _| fake_state.faults = [("resize", 1)].into());
    fixture.ready().await;
    fixture.pod.spec = serde_json::from_value(spec_with_limit("2Gi")).expect("a spec");
    fixture.handle.update(&Arc::new(fixture.pod.clone()));
    let failed = |s: &Value| {
        let conditions = s["conditions"].as_array().into_iter().flatten();
        conditions.into_iter().any(|c| c["type"] == "PodResizeInProgress" && c["reason"] == "Error")
    };
    let status = fixture.status("the failure", failed).await;
    assert_eq!(status["containerStatuses"][0]["resources"]["limits"]["memory"], "1Gi");
    let is_resized = |s: &Value| s["containerStatuses"][0]["resources"]["limits"]["memory"] == "2Gi";
    fixture.status("the change", is_resized).await;
    // The subject of a `resize` call is its number of containers.
    assert_eq!(fixture.runtime.count("resize 1"), 1);
}
