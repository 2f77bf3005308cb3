use tonic::Code;

use super::*;
use crate::plugins::{
    csi::{Driver, PodVolume, VolumeRecord},
    grpc::testing::FaultyServer,
};

const METHODS: &[&str] =
    &["/csi.v1.Node/NodeGetInfo", "/csi.v1.Node/NodeUnpublishVolume", "/csi.v1.Node/NodeUnstageVolume"];

#[tokio::test]
async fn deletion_waits_for_unpublishing_but_not_for_unstaging() {
    let mut spec = basic_spec();
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    let mut pod = pod(spec);
    pod.status = serde_json::from_value(json!({"resourceClaimStatuses": [{"name": "gpu"}]})).unwrap();
    let mut fixture = Fixture::with_pod(pod, |_, _| {});
    fixture.ready().await;

    let socket = fixture.tmp.path().join("csi.sock");
    let mut server = FaultyServer::default();
    server.start(&socket, METHODS, |_, _| Vec::new());
    let drivers = Arc::clone(&fixture.context.drivers);
    drivers.set_drivers(vec![Driver::probe("disk", socket).await.unwrap()]);
    let volume = PodVolume { pod_uid: "u".to_owned(), name: "v".to_owned() };
    let record = VolumeRecord {
        driver_name: "disk".to_owned(),
        staging_path: Some("/var/lib/kubelet/plugins/disk/v/globalmount".to_owned()),
        ..VolumeRecord::default()
    };
    drivers.records.save(&volume, &record).unwrap();

    server.faults.lock().errors = [("NodeUnpublishVolume", Code::Internal)].into();
    server.faults.lock().hanging = Some("NodeUnstageVolume");
    fixture.delete(30);
    fixture.status("phase Failed", |status| status["phase"] == "Failed").await;
    // The first attempt has failed once the second begins.
    fixture.runtime.wait_for("remove_sandbox u", 2).await;
    assert!(!fixture.api.0.deleted.load(Ordering::Acquire));

    server.faults.lock().errors.clear();
    fixture.deleted().await;
    assert_eq!(drivers.records.volumes_in_use().len(), 1, "a staged volume must stay attached");
}
