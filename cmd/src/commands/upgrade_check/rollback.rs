//! Refuses a rollback after which a server would silently lose settings of the cluster. See `api::release_0_3_0`.

use anyhow::{Context, Result, bail};
use api::release_0_3_0::VERSION;
use cluster_settings::{
    Values,
    directory::Directory,
    files,
    table::{self, REGISTRIES},
    values::{self, Changes},
};
use machine::paths::DEFAULT_CONFIG;
use serde_json::json;
use utils::AtomicFile;

use crate::cli::{flags, parse::overlay};

/// They are also names of k3s, which imply `--node` in a config file.
const IMPLY_NODE: [&str; 2] = ["disable-kube-proxy", "disable-network-policy"];

/// Fails if the server's own flags differ from the settings that it has. Writes the drop-in that completes them.
pub fn check(flags: &flags::Server) -> Result<()> {
    let Some(given) = &flags.cluster.given else { return Ok(()) };
    let server = given.server(overlay::read_local(&flags.data.data_dir)?);
    let own = server.sources.iter().filter_map(|(name, own)| Some((name.clone(), own.value.clone()?)));
    let mut missing = values::changes_between(&Values::from_iter(own), &server.running);
    // In 0.3.0 a certificate has only its server's names, and only a node has registries.
    missing.retain(|name, _| !values::is_set(name) && (flags.is_node || name != REGISTRIES));
    if missing.is_empty() {
        return Ok(());
    }
    let directory = Directory::of(&flags.data.data_dir);
    let files_dir = directory.path().join("rollback");
    files::write(&files_dir, &server.running)?;
    // It sorts after the user's drop-ins, and after that of an earlier rollback.
    let drop_in = directory.path().join(format!("zz-settings-{:06}.yaml", server.local.settings.stamp.version));
    let text = to_config(&missing, &files_dir.to_string_lossy(), flags.is_node);
    AtomicFile::new(&drop_in).write(text).with_context(|| format!("cannot write {}", drop_in.display()))?;
    bail!(
        "minik8s {VERSION} reads only a server's own flags, and this server's differ from the cluster's in {}: copy {} \
         to {DEFAULT_CONFIG}.d, remove these settings from its command line and environment, and try again",
        Vec::from_iter(missing.into_keys()).join(", "),
        drop_in.display()
    )
}

fn to_config(changes: &Changes, files_dir: &str, is_node: bool) -> String {
    let mut lines = Vec::new();
    for (name, value) in changes {
        let texts = match value {
            None => Vec::new(),
            // The check fails until the user has given this server the passphrase.
            Some(value) if values::is_sealed(name, value) => continue,
            Some(_) if table::format(name).is_some() => vec![format!("{files_dir}/{name}")],
            Some(value) => value.texts.clone(),
        };
        lines.push(format!("{name}: {}\n", json!(texts)));
    }
    if IMPLY_NODE.iter().any(|name| changes.contains_key(*name)) {
        lines.push(format!("node: {is_node}\n"));
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cluster_settings::{
        local::Local,
        record::{Settings, Stamp},
    };

    use super::*;
    use crate::cli::{flags::Command, parse::parse_config};

    #[test]
    fn drop_in_completes_the_flags() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("config.yaml");
        let text = format!("data-dir: {}\nsnapshot-keep: 2", dir.path().display());
        let parse = || match parse_config("server", &config, &text) {
            Ok(Command::Server(flags)) => *flags,
            other => panic!("{other:?}"),
        };
        check(&parse()).unwrap();

        let values = Values::from([
            ("disable-dns".to_owned(), values::of_texts(["true"])),
            ("audit-policy-file".to_owned(), files::of_content("audit-policy-file", b"rules")),
        ]);
        let settings = Settings { stamp: Stamp { generation: 0, version: 7 }, values, ..Settings::default() };
        let seen = parse().cluster.given.map(|given| given.sources(None));
        let directory = Directory::of(dir.path());
        directory.write(&Local { settings, seen, ..Local::default() }).unwrap();
        let refusal = check(&parse()).unwrap_err().to_string();
        assert!(refusal.contains("audit-policy-file, disable-dns, snapshot-keep: copy"), "{refusal}");

        let drop_ins = dir.path().join("config.yaml.d");
        fs::create_dir(&drop_ins).unwrap();
        fs::copy(directory.path().join("zz-settings-000007.yaml"), drop_ins.join("settings.yaml")).unwrap();
        check(&parse()).unwrap();
    }
}
