//! Checks that the stored data and installed files of every release, and the newest one's command line, still work.

mod backup;
mod history;
mod installation;
mod rotated_ca;
mod trial;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Output,
};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use e2e::{
    Cluster,
    compat::{
        COMMAND_LINE, DATA_DIR_ARCHIVE, ENCRYPTED_SNAPSHOT, OBJECTS, PASSPHRASE_FILE, SNAPSHOT,
        cli::{self, Entry},
        objects::{self, Objects},
    },
    host::{Host, Network, binary, sh},
};
use flate2::read::GzDecoder;
use serde_json::Value;

/// Oldest first. Releases before 0.2.0 are named by their commit.
const RELEASES: [&str; 5] = ["b9790e8", "85c084ea", "00840f52", "0.2.0", "0.3.0"];
const NEWEST_RELEASE: &str = RELEASES[RELEASES.len() - 1];

/// The releases that have a feature, given the first one. A test fails if one of them lacks its recording.
fn releases_since(first: &str) -> &'static [&'static str] {
    let index = RELEASES.iter().position(|release| *release == first).expect("a recorded release");
    &RELEASES[index..]
}

fn directory(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/releases").join(release)
}

fn read_json(file: &Path) -> Result<Value> {
    Ok(serde_json::from_slice(&fs::read(file).with_context(|| format!("read {}", file.display()))?)?)
}

#[test]
fn every_recorded_release_is_checked() -> Result<()> {
    assert_eq!(fs::read_dir(directory(""))?.count(), RELEASES.len());
    Ok(())
}

#[test]
fn data_directories_and_snapshots_of_earlier_releases_open() -> Result<()> {
    let mut cluster = Cluster::start("compat", &[])?;
    cluster.stop_server()?;
    let data_dir = cluster.path("m").display().to_string();
    let plain = cluster.path("snapshot").display().to_string();
    let restore = format!("{} snapshot restore --data-dir {data_dir}", binary()?.display());
    for release in RELEASES {
        let recorded: Objects = serde_json::from_reader(GzDecoder::new(File::open(directory(release).join(OBJECTS))?))?;
        ensure!(recorded.contains_key("/api/v1/secrets"), "the record of {release} is incomplete");
        let sources = [
            ("data directory", format!("mkdir -m 700 {data_dir} && tar -C {data_dir} -xzf {DATA_DIR_ARCHIVE}")),
            ("snapshot", format!("gzip -d <{SNAPSHOT} >{plain} && {restore} {plain}")),
            ("encrypted snapshot", format!("{restore} --passphrase-file {PASSPHRASE_FILE} {ENCRYPTED_SNAPSHOT}")),
        ];
        for (source, unpack) in sources {
            fs::remove_dir_all(&data_dir)?;
            cluster.server_host.sh(&format!("cd {} && {unpack}", directory(release).display()))?;
            cluster.start_server()?;
            // Nodes and other servers rely on these staying the same. A restore replaces the tokens.
            let kept =
                if source == "data directory" { ["tls/ca.crt", "server-token"].as_slice() } else { &["tls/ca.crt"] };
            check_cluster(&cluster, release, &recorded, kept).with_context(|| format!("the {source} of {release}"))?;
            cluster.stop_server()?;
        }
    }
    Ok(())
}

fn check_cluster(cluster: &Cluster, release: &str, recorded: &Objects, kept_files: &[&str]) -> Result<()> {
    let current = objects::list(cluster, recorded.keys())?;
    let differences = objects::differences(recorded, &current);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    // `e2e/scenarios/compat/record.rs` deleted this ConfigMap before it made the record.
    let is_resurrected = current["/api/v1/configmaps"].iter().any(|object| object["metadata"]["name"] == "deleted");
    ensure!(!is_resurrected, "a deleted ConfigMap is back");

    let (archive, data_dir) = (directory(release).join(DATA_DIR_ARCHIVE), cluster.path("m"));
    for file in kept_files {
        sh(&format!("tar -xzOf {} ./{file} | cmp - {}/{file}", archive.display(), data_dir.display()))?;
    }
    for token in recorded["/api/v1/secrets"].iter().filter_map(|secret| secret["data"]["token"].as_str()) {
        let token = String::from_utf8(BASE64_STANDARD.decode(token)?)?;
        let url = format!("https://{}:6443/api", cluster.server_host.address);
        cluster
            .client_host
            .curl(&format!("-k -m 30 -H 'Authorization: Bearer {token}' {url}"))
            .context("use a stored token")?;
    }
    cluster.kubectl(&["-n", "shop", "label", "--all", "deployments,services,secrets", "writable=true"]).map(drop)
}

#[test]
fn commands_flags_and_variables_of_the_newest_release_are_accepted() -> Result<()> {
    let mut network = Network::new("compat-cli")?;
    let host = network.host("compat-cli", "m", "10.77.0.1")?;
    let current = cli::describe(&binary()?, "")?;
    let lines = fs::read_to_string(directory(NEWEST_RELEASE).join(COMMAND_LINE))?;
    let entries = lines.lines().map(serde_json::from_str).collect::<Result<Vec<Entry>, _>>()?;
    ensure!(entries.iter().any(|entry| entry.env.is_some()), "the record of {NEWEST_RELEASE} is incomplete");
    let checks = entries.iter().map(|entry| check_entry(&host, entry, &current));
    let config_checks = ["server", "agent", "dev"].map(|command| check_config_keys(&host, command, &entries));
    let errors = checks.chain(config_checks).filter_map(Result::err);
    let problems: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// Checks that the current binary accepts a recorded command or flag, by running it with `--help` appended. The
/// arguments are parsed before `--help` ends the run, so this also works for hidden flags and aliases.
fn check_entry(host: &Host, entry: &Entry, current: &[Entry]) -> Result<()> {
    let mut args: Vec<String> = entry.command.split_whitespace().map(str::to_owned).collect();
    args.extend(entry.flag.iter().map(|flag| match &entry.default {
        Some(default) if entry.takes_value => format!("{flag}={default}"),
        _ => flag.clone(),
    }));
    // Twice, because a flag whose values may start with a dash takes the first as its value.
    args.extend(["--help", "--help"].map(str::to_owned));
    let output = run(host, &args)?;
    let error = String::from_utf8_lossy(&output.stderr);
    let lacks_only_value = entry.takes_value && error.contains("a value is required");
    ensure!(output.status.success() || lacks_only_value, "minik8s {}: {error}", args.join(" "));

    // Check the environment variable only if `--help` still lists the flag. A hidden flag is accepted but has no
    // effect, so its variable need not be read.
    let listed = current.iter().find(|candidate| candidate.command == entry.command && candidate.flag == entry.flag);
    if let (Some(variable), Some(_)) = (&entry.env, listed) {
        let is_read = current.iter().any(|candidate| candidate.command == entry.command && candidate.env == entry.env);
        ensure!(is_read, "minik8s {} does not read {variable}", entry.command);
    }
    Ok(())
}

/// Checks that each recorded long flag is still a key of the `--config` file. An unknown key is appended so that the
/// command fails instead of starting. The error must name that key, which shows that all earlier keys were accepted.
fn check_config_keys(host: &Host, command: &str, entries: &[Entry]) -> Result<()> {
    const UNKNOWN: &str = "zz-unknown";
    let flags = entries.iter().filter(|entry| entry.command == command).filter_map(|entry| entry.flag.as_deref());
    let keys = flags.filter_map(|flag| flag.strip_prefix("--")).filter(|key| *key != "config");
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, keys.chain([UNKNOWN]).map(|key| format!("{key}: false\n")).collect::<String>())?;
    let output = run(host, &[command.to_owned(), format!("--config={}", file.path().display())])?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains(UNKNOWN), "minik8s {command} --config: {error}");
    Ok(())
}

fn run(host: &Host, args: &[String]) -> Result<Output> {
    Ok(host.command(binary()?.to_str().context("a path in UTF-8")?).args(args).output()?)
}
