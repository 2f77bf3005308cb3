//! Tests on `testdata/release`, which minisign has signed with a discarded key. It lists an arm64 binary that it lacks.

use std::{fs, path::PathBuf};

use super::*;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/release")
}

/// Version 0.4.0 with Kubernetes v1.21.1 and data format 1, which upgrades from 0.3.0.
fn release() -> Release {
    keys(&["minisign.pub"]).and_then(|keys| keys.verify(&signed())).expect("a valid release")
}

#[track_caller]
fn assert_fails<T>(result: Result<T>, expected: &str) {
    let message = result.err().map(|error| format!("{error:#}"));
    assert!(message.as_ref().is_some_and(|message| message.contains(expected)), "{expected}: {message:?}");
}

fn keys(names: &[&str]) -> Result<Keys> {
    Keys::load(&names.iter().map(|name| directory().join(name)).collect::<Vec<_>>())
}

fn read(name: &str) -> String {
    fs::read_to_string(directory().join(name)).expect("test data")
}

fn signed() -> SignedRelease {
    SignedRelease { checksums: read(CHECKSUMS_FILE), signature: read(SIGNATURE_FILE), manifest: read(MANIFEST_FILE) }
}

#[test]
fn verifies_with_any_trusted_key() -> Result<()> {
    let release = keys(&["other.pub", "minisign.pub"])?.verify(&signed())?;
    assert_eq!(release.version(), "0.4.0+0123456789ab");
    assert!(read("minisign.pub").contains(release.key_id.trim_start_matches('0')));
    assert_eq!(release.binary_digest("amd64")?, sha256_file(&directory().join(binary_name("amd64")))?);
    assert_fails(release.binary_digest("riscv64"), "no minik8s-linux-riscv64");
    Ok(())
}

#[test]
fn rejects_changed_files_and_other_keys() -> Result<()> {
    let SignedRelease { checksums, signature, manifest } = signed();
    for (changed, error) in [
        (SignedRelease { checksums: checksums.replace("arm64", "s390x"), ..signed() }, "is invalid"),
        (SignedRelease { manifest: manifest.replace("0.4.0", "9.0.0"), ..signed() }, "does not match"),
        (SignedRelease { signature: signature.replace("timestamp", "time"), ..signed() }, "is invalid"),
        (SignedRelease { signature: String::new(), ..signed() }, "not a minisign signature"),
    ] {
        assert_fails(keys(&["minisign.pub"])?.verify(&changed), error);
    }
    assert_fails(keys(&["other.pub"])?.verify(&signed()), "untrusted key");
    assert_fails(keys(&[])?.verify(&signed()), "--release-key");
    for name in ["missing", SIGNATURE_FILE, MANIFEST_FILE] {
        assert_fails(keys(&["minisign.pub", name]), name);
    }
    Ok(())
}

#[test]
fn rejects_malformed_checksums() {
    assert_fails(parse_checksums("../x  file"), "line 1");
    assert_fails(parse_checksums(&signed().checksums.repeat(2)), "twice");
}

#[test]
fn limits_version_skew() -> Result<()> {
    let release = release();
    for (version, kubernetes) in [("0.3.0+a", "v1.20.9"), ("0.4.0+ffff", "v1.21.1+minik8s"), ("0.4.0-rc.1", "v1.21.0")]
    {
        release.check_skew(version, kubernetes, 1)?;
    }
    for (version, kubernetes, format, error) in [
        ("0.4.1", "v1.21.1", 1, "older"),
        ("0.10.0", "v1.21.1", 1, "older"),
        ("0.2.9", "v1.21.1", 1, "0.3.0 first"),
        ("0.3.0", "v1.19.0", 1, "one minor version"),
        ("0.3.0", "v1.22.0", 1, "one minor version"),
        ("0.3.0", "v1.21.0", 0, "data format"),
        ("", "v1.21.0", 1, "not a version"),
    ] {
        assert_fails(release.check_skew(version, kubernetes, format), error);
    }
    Ok(())
}
