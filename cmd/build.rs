//! Sets the binary's linker flags.

use std::{env, process::Command};

/// Older versions of glibc ignore packed relocations in a static PIE, which then crashes.
const MIN_GLIBC_MINOR: u32 = 36;

fn main() {
    // See src/host_libraries.rs.
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=_dl_open");
    // Unpacked, the relocations are megabytes that every process reads at its start.
    let is_pie = env::var("TARGET").is_ok_and(|target| target == "x86_64-unknown-linux-gnu");
    if is_pie && glibc_minor().is_some_and(|minor| minor >= MIN_GLIBC_MINOR) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// Asks the compiler that links the binary, since its glibc may not be the host's.
fn glibc_minor() -> Option<u32> {
    let linker = env::var("RUSTC_LINKER").unwrap_or_else(|_| "cc".to_owned());
    let output =
        Command::new(linker).args(["-E", "-dM", "-include", "features.h", "-xc", "/dev/null"]).output().ok()?;
    let macros = String::from_utf8(output.stdout).ok()?;
    macros.lines().find_map(|line| line.strip_prefix("#define __GLIBC_MINOR__ ")?.trim().parse().ok())
}
