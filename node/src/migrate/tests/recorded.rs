//! Opens the agents' data directories that `e2e/scenarios/compat/record-agent.sh` has recorded with released binaries.

use std::{fs, path::Path};

use client::object;
use flate2::read::GzDecoder;
use host::paths::Paths;
use image::{ImageStore, Registries};
use serde::Deserialize;

use super::machine;
use crate::{
    Config, migrate,
    pod::checkpoint,
    registration::bootstrap::{self, IDENTITY_FILE},
    volumes::local,
};

const RELEASES_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../e2e/testdata/releases");
const ARCHIVE: &str = "agent.tar.gz";
const NODE_NAME: &str = "node-1";

/// What the recorder has taken from the server.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Expected {
    ca: String,
    pod_uid: String,
    has_volume: bool,
}

#[test]
fn identity_images_pod_and_volume_of_each_recorded_agent_are_whole() {
    let releases = fs::read_dir(RELEASES_DIR).expect("the recordings").map(|entry| entry.expect("an entry").path());
    let archives: Vec<_> = releases.map(|dir| dir.join(ARCHIVE)).filter(|archive| archive.exists()).collect();
    assert!(!archives.is_empty(), "no release has {ARCHIVE}");
    for archive in archives {
        // Shown if the test fails.
        println!("{}", archive.display());
        let tmp = tempfile::tempdir().expect("a directory");
        let data_dir = tmp.path();
        let file = fs::File::open(&archive).expect("an archive");
        tar::Archive::new(GzDecoder::new(file)).unpack(data_dir).expect("unpacked");
        let expected = fs::read(data_dir.join("expected.json")).expect("a file");
        let expected: Expected = serde_json::from_slice(&expected).expect("JSON");

        // Commands read the identity before the agent starts.
        check_identity(data_dir, &expected);
        let config = Config { data_dir: data_dir.to_owned(), run_dir: data_dir.join("run"), ..Config::default() };
        for _ in 0..2 {
            migrate::run(&config, &machine(960)).expect("migrated");
            check_identity(data_dir, &expected);
            check_images(data_dir);
            check_pod_and_volume(data_dir, &expected);
        }
        let agent_dir = Paths::new(data_dir).agent_dir();
        assert!(agent_dir.join(IDENTITY_FILE).is_symlink());
        assert!(migrate::IDENTITY_PART_FILES.iter().all(|name| !agent_dir.join(name).exists()));
    }
}

fn check_identity(data_dir: &Path, expected: &Expected) {
    let stored = bootstrap::stored_identity(&Paths::new(data_dir).agent_dir()).expect("readable");
    let (identity, name) = stored.expect("an identity");
    assert_eq!((name.as_str(), identity.ca.trim()), (NODE_NAME, expected.ca.trim()));
    assert!(identity.is_of_signing_ca());
    assert!(identity.tls().is_ok(), "the key does not match the certificate");
    assert_eq!(identity.cluster.cluster_domain, "cluster.local");
}

fn check_images(data_dir: &Path) {
    let store = ImageStore::open(data_dir, Registries::default()).expect("a store");
    store.repair_index().expect("repaired");
    for name in ["pulled", "imported"] {
        let image = store.get(&format!("{name}:1")).expect(name);
        assert_eq!(image.config.user, "1000", "{name}");
        assert_eq!(image.config.volumes, Some(vec!["/cache".to_owned()]), "{name}");
        let content = fs::read_to_string(store.layer_dirs(&image)[0].join("name")).expect("the image's file");
        assert_eq!(content.trim(), name);
    }
    let imported = store.get("imported:1").expect("an image");
    assert!(store.imported_ids().expect("readable").contains(&imported.id), "its only copy could be collected");
}

fn check_pod_and_volume(data_dir: &Path, expected: &Expected) {
    let paths = Paths::new(data_dir);
    let checkpoints = checkpoint::load_all(&paths.pods()).expect("readable");
    let uids: Vec<&str> = checkpoints.iter().filter_map(|(_, pod)| pod.as_ref()).map(object::uid).collect();
    assert_eq!(uids, [expected.pod_uid.as_str()]);

    let volumes = local::list(&paths.storage()).expect("readable");
    assert_eq!(volumes.len(), usize::from(expected.has_volume));
    for volume in volumes {
        assert_eq!(fs::read_to_string(volume.path.join("name")).expect("the pod's file"), "pulled\n");
    }
}
