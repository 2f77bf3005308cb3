use super::*;
use crate::pod::source_poll::poll;

#[tokio::test]
async fn poll_wakes_a_worker_only_for_new_content_or_an_old_token() {
    let mut spec = basic_spec();
    // A token needs a tmpfs, which an unused volume with a missing key never gets.
    let missing_key = json!({"configMap": {"name": "m", "items": [{"key": "missing", "path": "p"}]}});
    spec["volumes"] = json!([
        {"name": "v", "configMap": {"name": "m"}},
        {"name": "t", "projected": {"sources": [missing_key, {"serviceAccountToken": {"path": "token"}}]}},
    ]);
    let set = |api: &Api, version: &str, value: &str| {
        *api.0.config_map.lock() = json!({"metadata": {"resourceVersion": version}, "data": {"k": value}});
    };
    let fixture = Fixture::new(spec, |_, api| set(api, "1", "old"));
    fixture.ready().await;
    let signals = &fixture.handle.signals;
    let now = Timestamp::now();
    for (version, value, minutes, is_woken) in [
        ("1", "old", 0, false),
        ("2", "old", 40, false),
        ("2", "old", 48, true),
        ("2", "old", -60, true),
        ("3", "new", 0, true),
    ] {
        set(&fixture.api, version, value);
        // No worker consumes the wake-ups of this copy.
        let polled_sources = Mutex::new(signals.polled_sources.lock().clone());
        let copy = Arc::new(Signals { polled_sources, ..Signals::default() });
        poll(Arc::clone(&fixture.context), vec![Arc::clone(&copy)], now + SignedDuration::from_mins(minutes)).await;
        assert_eq!(copy.wake.notified().now_or_never().is_some(), is_woken, "{value} after {minutes} minutes");
    }
    poll(Arc::clone(&fixture.context), vec![Arc::clone(signals)], now).await;
    let file = fixture.tmp.path().join("agent/pods/u/volumes/v/k");
    let updated = async {
        while !std::fs::read(&file).is_ok_and(|content| content == b"new") {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, updated).await.expect("the volume is updated");
}
