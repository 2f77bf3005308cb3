use image::Auth;

use super::*;

#[tokio::test]
async fn repulls_private_image_for_pod_without_secret() {
    let auth = Auth::Bearer("t".to_owned());
    let private_access = Access::pulled_with(Some(&PullSecret { uid: Some("s".to_owned()), auth }));
    for (access, pulls) in [(Access::Public, 0), (private_access.clone(), 1)] {
        let fixture = Fixture::new(basic_spec(), |fake_state, _| fake_state.image = Some(image_of(access)));
        fixture.ready().await;
        assert_eq!(fixture.runtime.count("pull x:1"), pulls);
    }
    let mut spec = basic_spec();
    spec["containers"][0]["imagePullPolicy"] = json!("Never");
    let fixture = Fixture::new(spec, |fake_state, _| fake_state.image = Some(image_of(private_access)));
    let is_never_pull = |s: &Value| s["containerStatuses"][0]["state"]["waiting"]["reason"] == "ErrImageNeverPull";
    fixture.status("ErrImageNeverPull", is_never_pull).await;
    assert_eq!(fixture.runtime.count("pull x:1"), 0);
}

#[tokio::test]
async fn missing_config_map_causes_create_container_config_error() {
    let env = json!([{"name": "V", "valueFrom": {"configMapKeyRef": {"name": "no", "key": "k"}}}]);
    let fixture = Fixture::new(json!({"containers": [{"name": "c", "image": "x:1", "env": env}]}), |_, _| {});
    let waiting_state = |s: &Value| s["containerStatuses"][0]["state"]["waiting"].clone();
    let status = fixture.status("the error message", |s| waiting_state(s)["message"].is_string()).await;
    assert_eq!(waiting_state(&status)["reason"], "CreateContainerConfigError");
}

#[tokio::test]
async fn rejects_artifact_as_container_image() {
    let mut artifact = image_of(Access::Public);
    artifact.config.artifact = true;
    let fixture = Fixture::new(basic_spec(), |fake_state, _| fake_state.image = Some(artifact));
    let message = |s: &Value| s["containerStatuses"][0]["state"]["waiting"]["message"].as_str().map(str::to_owned);
    let status = fixture.status("the error message", |s| message(s).is_some()).await;
    assert!(message(&status).is_some_and(|text| text.contains("an OCI artifact")), "{status}");
}
