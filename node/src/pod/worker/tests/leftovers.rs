use nix::mount::{MsFlags, mount};

use super::*;
use crate::pod::actions;

#[tokio::test]
async fn teardown_unmounts_volumes_and_keeps_checkpoint() {
    let tmp = tempfile::tempdir().expect("a directory");
    let context =
        context(&runtime(FakeRuntimeState::default()), &Api::default(), &watch::Sender::new(None), tmp.path());
    let pod = Arc::new(pod(basic_spec()));
    let dir = tmp.path().join("agent/pods/u");
    checkpoint::save(&dir, &pod).expect("saved");
    for part in ["volumes/v", "subpaths/c-0"] {
        let mount_point = dir.join(part);
        std::fs::create_dir_all(&mount_point).expect("made");
        mount(Some("tmpfs"), &mount_point, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("mounted");
    }
    std::fs::write(dir.join("resolv.conf"), "").expect("written");
    let outcome = actions::teardown(context, pod, Arc::default()).await;
    assert!(matches!(outcome, Outcome::TornDown(Ok(()))));
    let remaining: Vec<_> = dir.read_dir().expect("a directory").map(|entry| entry.expect("one").file_name()).collect();
    assert_eq!(remaining, ["pod.json"], "the checkpoint stays until the object is gone");
}

#[tokio::test]
async fn teardown_keeps_files_that_lie_under_a_mount_point() {
    let tmp = tempfile::tempdir().expect("a directory");
    let context =
        context(&runtime(FakeRuntimeState::default()), &Api::default(), &watch::Sender::new(None), tmp.path());
    let mut spec = basic_spec();
    spec["volumes"] = json!([{"name": "share", "nfs": {"server": "s", "path": "/"}}, {"name": "tmp", "emptyDir": {}}]);
    let parts = ["subpaths/c-0", "volumes/share", "volumes/tmp"];
    for dir in parts.map(|part| tmp.path().join("agent/pods/u").join(part)) {
        std::fs::create_dir_all(&dir).expect("made");
        std::fs::write(dir.join("photo"), "1").expect("written");
    }
    assert!(matches!(actions::teardown(context, Arc::new(pod(spec)), Arc::default()).await, Outcome::TornDown(Ok(()))));
    let is_kept = |part| tmp.path().join("agent/lost+found/u").join(part).join("photo").exists();
    assert_eq!(parts.map(is_kept), [true, true, false]);
}
