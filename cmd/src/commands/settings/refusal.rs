//! Completes a server's refusal with what only the client knows.

use std::path::Path;

use anyhow::{Error, anyhow};
use cluster_settings::{files, requirements::UNSET_COMMAND, table};
use machine::paths::shell_word;
use reporting::one_line;

use crate::cli::{
    flags::RunningServer,
    parse::setting_changes::{KEEP, Texts},
};

/// Names the user's files, and makes a suggested command select the same cluster.
pub fn complete(error: Error, texts: &Texts, server: &RunningServer) -> Error {
    let original = one_line(&error);
    let mut message = original.replace(UNSET_COMMAND, &format!("{UNSET_COMMAND}{}", selecting_flags(server)));
    for (name, paths) in texts.iter().filter(|(name, _)| table::format(name).is_some()) {
        if let Some(path) = paths.iter().flatten().find(|path| path.as_str() != KEEP) {
            message = message.replace(&files::label(name), path);
        }
    }
    if message == original { error } else { anyhow!(message) }
}

fn selecting_flags(server: &RunningServer) -> String {
    let flags = [
        ("data-dir", server.cluster.data_dir.as_deref()),
        ("name", server.cluster.name.as_deref().map(Path::new)),
        ("kubeconfig", server.kubeconfig.as_deref()),
        ("context", server.context.as_deref().map(Path::new)),
    ];
    flags.into_iter().filter_map(|(flag, value)| Some(format!(" --{flag} {}", shell_word(value?)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::flags::LocalCluster;

    #[test]
    fn names_the_users_file_and_data_directory() {
        let cluster = LocalCluster { data_dir: Some("/srv/k".into()), name: None };
        let server = RunningServer { cluster, kubeconfig: None, context: None };
        let texts = Texts::from([("audit-policy-file".to_owned(), Some(vec!["audit.yaml".to_owned()]))]);
        for (refusal, expected) in [
            (format!("{}: the file is empty", files::label("audit-policy-file")), "audit.yaml: the file is empty"),
            (format!("`{UNSET_COMMAND} backup-keep`"), "`minik8s settings unset --data-dir /srv/k backup-keep`"),
        ] {
            assert_eq!(complete(anyhow!(refusal), &texts, &server).to_string(), expected);
        }
    }
}
