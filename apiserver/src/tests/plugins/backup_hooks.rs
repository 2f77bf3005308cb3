//! Backup hooks are commands, and need `pods/exec`.

use super::*;

const PRE_HOOK: &str = "backup.minik8s.io/pre-hook";
const CONTAINER: &str = "backup.minik8s.io/hook-container";

#[tokio::test]
async fn backup_hook_on_an_existing_pod_needs_exec() {
    let cluster = Cluster::start().await;
    cluster.grant_in("default", "eve", &["create", "patch"], &["pods", "pods/status", "pods/binding"]).await;
    let mut hooked = pod("p");
    hooked["metadata"]["annotations"] = json!({PRE_HOOK: r#"["sync"]"#, CONTAINER: "c"});
    assert_allowed(cluster.as_user("eve", "POST", PODS, hooked).await);
    let annotate = async |subresource: &str, key: &str, value: Option<&str>| {
        let patch = json!({"metadata": {"annotations": {key: value}}});
        cluster.as_user("eve", "PATCH", &format!("{PODS}/p{subresource}"), patch).await
    };
    let command = Some(r#"["id"]"#);
    for key in [PRE_HOOK, "backup.minik8s.io/post-hook"] {
        assert_forbidden(annotate("", key, command).await, "pods/exec");
    }
    assert_forbidden(annotate("/status", PRE_HOOK, command).await, "pods/exec");
    assert_forbidden(annotate("", CONTAINER, None).await, "pods/exec");
    let binding = json!({"metadata": {"name": "p", "annotations": {PRE_HOOK: command}}, "target": {"name": "n"}});
    assert_forbidden(cluster.as_user("eve", "POST", &format!("{PODS}/p/binding"), binding).await, "pods/exec");

    assert_allowed(annotate("", "other", command).await);
    assert_allowed(annotate("", PRE_HOOK, None).await);
    cluster.grant_in("default", "eve", &["create"], &["pods/exec"]).await;
    assert_allowed(annotate("", PRE_HOOK, command).await);
}
