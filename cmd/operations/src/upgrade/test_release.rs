//! The signed release in `testdata/release`, for tests.

use std::{
    fs,
    path::{Path, PathBuf},
};

use api::cluster_api::upgrade::SignedRelease;
use machine::release::{CHECKSUMS_FILE, Keys, MANIFEST_FILE, Release, SIGNATURE_FILE};
use reporting::Result;

pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/release")
}

#[track_caller]
pub fn assert_fails<T>(result: Result<T>, expected: &str) {
    let message = result.err().map(|error| format!("{error:#}"));
    assert!(message.as_ref().is_some_and(|message| message.contains(expected)), "{expected}: {message:?}");
}

/// Version 0.4.0 with Kubernetes v1.21.1 and data format 1, which upgrades from 0.3.0.
pub fn release() -> Release {
    let [checksums, signature, manifest] =
        [CHECKSUMS_FILE, SIGNATURE_FILE, MANIFEST_FILE].map(|name| fs::read_to_string(directory().join(name)).unwrap());
    Keys::load(&[directory().join("minisign.pub")])
        .unwrap()
        .verify(&SignedRelease { checksums, signature, manifest })
        .unwrap()
}
