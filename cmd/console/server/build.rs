//! Bundles cmd/console in a copy under `OUT_DIR`, and writes the table of files that the binary embeds.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    io::{Error, ErrorKind, Result},
    path::{Path, PathBuf},
    process::Command,
};

const SOURCE_DIR: &str = "..";
const INSTALL_INPUTS: [&str; 3] = ["package.json", "package-lock.json", ".npmrc"];
const BUNDLE_INPUTS: [&str; 3] = ["build.mjs", "tsconfig.json", "src"];
/// If set, a build without the console fails.
const REQUIRE_VARIABLE: &str = "MINIK8S_REQUIRE_CONSOLE";

fn main() -> Result<()> {
    for input in INSTALL_INPUTS.iter().chain(&BUNDLE_INPUTS) {
        println!("cargo::rerun-if-changed={SOURCE_DIR}/{input}");
    }
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let rows = bundle(&out_dir.join("console")).unwrap_or_else(|error| {
        report(&error);
        String::new()
    });
    fs::write(out_dir.join("console_assets.rs"), format!("&[{rows}]"))
}

/// Returns one `(path, content)` row of Rust for each file.
fn bundle(work_dir: &Path) -> Result<String> {
    let install = ["npm", "ci", "--omit=dev", "--ignore-scripts", "--prefer-offline"];
    run_if_changed(work_dir, &INSTALL_INPUTS, &install)?;
    run_if_changed(work_dir, &[INSTALL_INPUTS, BUNDLE_INPUTS].concat(), &["node", "build.mjs", "dist"])?;
    let (dist, mut rows) = (work_dir.join("dist"), String::new());
    for file in list_files(&dist, Path::new(""))? {
        rows +=
            &format!("({:?}, include_bytes!({:?})),", Path::new("/").join(file.with_extension("")), dist.join(file));
    }
    Ok(rows)
}

/// Copies `inputs` to `work_dir` and runs `command` there, unless it has already succeeded with the same inputs.
fn run_if_changed(work_dir: &Path, inputs: &[&str], command: &[&str]) -> Result<()> {
    let mut files = Vec::new();
    for input in inputs {
        for file in list_files(Path::new(SOURCE_DIR), Path::new(input))? {
            files.push((work_dir.join(&file), fs::read(Path::new(SOURCE_DIR).join(file))?));
        }
    }
    let mut hasher = DefaultHasher::new();
    (&files, command).hash(&mut hasher);
    let (stamp, hash) = (work_dir.join(format!("{}.stamp", command[0])), hasher.finish().to_string());
    if fs::read_to_string(&stamp).is_ok_and(|previous| previous == hash) {
        return Ok(());
    }
    fs::create_dir_all(work_dir)?;
    fs::write(&stamp, "")?;
    inputs.iter().map(|input| work_dir.join(input)).filter(|copy| copy.is_dir()).try_for_each(fs::remove_dir_all)?;
    for (file, content) in files {
        fs::create_dir_all(file.parent().unwrap_or(work_dir))?;
        fs::write(file, content)?;
    }
    run(work_dir, command)?;
    fs::write(stamp, hash)
}

fn run(dir: &Path, command: &[&str]) -> Result<()> {
    let program = command[0];
    match Command::new(program).args(&command[1..]).current_dir(dir).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            Err(Error::other(format!("`{}` failed:\n{}", command.join(" "), String::from_utf8_lossy(&output.stderr))))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            rerun_when_path_changes();
            Err(Error::other(format!("{program} was not found: install npm and Node.js 18 or later")))
        }
        Err(error) => Err(Error::other(format!("cannot run {program}: {error}"))),
    }
}

/// Watches the directories, because watching a missing file would make cargo rebuild every time.
fn rerun_when_path_changes() {
    println!("cargo::rerun-if-env-changed=PATH");
    let path = env::var_os("PATH").unwrap_or_default();
    // Cargo scans recursively, so leave out entries such as `.` or a build directory.
    for dir in env::split_paths(&path).filter(|dir| dir.ends_with("bin") && dir.is_dir()) {
        println!("cargo::rerun-if-changed={}", dir.display());
    }
}

fn report(error: &Error) {
    // Watched only after a failure, so that make and plain cargo share a successful build.
    println!("cargo::rerun-if-env-changed={REQUIRE_VARIABLE}");
    if env::var_os(REQUIRE_VARIABLE).is_some_and(|value| !value.is_empty()) {
        eprintln!("cannot build the web console: {error}");
        std::process::exit(1);
    }
    for line in format!("building without the web console: {error}").lines() {
        println!("cargo::warning={line}");
    }
}

/// Lists the files at or below `root/path` in order, relative to `root`.
fn list_files(root: &Path, path: &Path) -> Result<Vec<PathBuf>> {
    let (full_path, mut files) = (root.join(path), Vec::new());
    if full_path.is_file() {
        files.push(path.to_owned());
    } else if full_path.is_dir() {
        for entry in fs::read_dir(full_path)? {
            files.extend(list_files(root, &path.join(entry?.file_name()))?);
        }
    }
    files.sort();
    Ok(files)
}
