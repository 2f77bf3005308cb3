//! The `VOLUME` paths of an image.

use std::fs;

use harness::archive;
use runtime::*;

use crate::common::host;

#[tokio::test(flavor = "multi_thread")]
async fn are_copies_outside_the_overlay_that_go_with_their_container() {
    let host = host("image-volumes").await;
    let [file, claim] = ["image.tar", "claim"].map(|name| host.dir.join(name));
    let paths = ["/etc", "/absent", "/claim/data", "/sys/fs/cgroup"];
    fs::write(&file, archive::docker_archive_with_volumes("v:1", &[&archive::busybox_layer()], &paths)).unwrap();
    fs::create_dir_all(claim.join("data")).unwrap();
    fs::write(claim.join("data/file"), "kept").unwrap();
    host.runtime.create_sandbox(&host.sandbox("v")).await.unwrap();
    let script = "set -e; test -s /etc/passwd; cat /claim/data/file; cd /absent; mkdir l u w m; \
                  mount -t overlay -o lowerdir=l,upperdir=u,workdir=w overlay m; touch m/written";
    let spec = ContainerSpec {
        image: host.runtime.images().import(&file).await.unwrap().remove(0).into(),
        security: Security { privileged: true, ..Default::default() },
        mounts: vec![Mount {
            host_path: claim,
            container_path: "/claim".into(),
            access: Access::Write,
            propagation: Propagation::None,
        }],
        ..host.container("v", script)
    };
    let mut events = host.runtime.events();
    let id = host.run(&spec).await;
    let exit = host.exit(&id, &mut events).await;
    assert_eq!((exit.code, host.log_text(&spec.log_path).as_str()), (0, "kept"));
    // This directory is what counts as the container's ephemeral storage.
    let dir = host.runtime.writable_dir(&id);
    assert!(dir.join("volumes/0/u/written").exists());
    host.runtime.remove(&id).await.unwrap();
    assert!(!dir.exists());
}
