use super::*;

fn with_post_start(hook: Value) -> Fixture {
    Fixture::new(json!({"containers": [{"name": "c", "image": "x:1", "lifecycle": {"postStart": hook}}]}), |_, _| {})
}

#[tokio::test]
async fn post_start_command_has_no_time_limit() {
    let fixture = with_post_start(json!({"exec": {"command": ["sleep", "630"]}}));
    fixture.ready().await;
    assert_eq!(fixture.runtime.fake_state.lock().exec_timeout, Duration::MAX);
}

#[tokio::test]
async fn endless_post_start_hook_blocks_neither_restart_nor_deletion() {
    let mut fixture = with_post_start(json!({"sleep": {"seconds": 3600}}));
    fixture.runtime.wait_for("start c", 1).await;
    fixture.runtime.exit_container("c", 1);
    fixture.runtime.wait_for("start c", 2).await;
    fixture.delete(3600);
    fixture.deleted().await;
    assert_eq!(fixture.runtime.count("signal c 15"), 1);
}
