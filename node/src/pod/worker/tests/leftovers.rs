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
    let outcome = actions::teardown(context, pod).await;
    assert!(matches!(outcome, Outcome::TornDown(Ok(()))));
    let remaining: Vec<_> = dir.read_dir().expect("a directory").map(|entry| entry.expect("one").file_name()).collect();
    assert_eq!(remaining, ["pod.json"], "the checkpoint stays until the object is gone");
}
