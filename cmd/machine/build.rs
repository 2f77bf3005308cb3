//! Records the commit for `minik8s version`. A build from a source archive can name the commit in `MINIK8S_COMMIT`.

use std::{path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=MINIK8S_COMMIT");
    let commit = std::env::var("MINIK8S_COMMIT").ok().or_else(checked_out_commit);
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out_commit() -> Option<String> {
    // Fails in a source archive that lies inside another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // The reflog grows whenever HEAD moves. A missing file would make cargo rebuild every time.
    let files = git(&["rev-parse", "--git-path", "HEAD", "--git-path", "logs/HEAD"])?;
    for file in files.lines().filter(|file| Path::new(file).exists()) {
        println!("cargo::rerun-if-changed={file}");
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
