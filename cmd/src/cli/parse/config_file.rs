//! Reads a config file and its drop-ins: YAML maps of flag names to values.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use api::release_0_3_0;
use input::Node;

use super::{
    overlay, rollback_drop_in,
    schema::Schema,
    setting::{Report, Setting, Settings, Source, Value},
};

/// Their values stay as written, even if they look like numbers.
const VERBATIM_KEYS: [&str; 7] = [
    "etcd-s3-access-key",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "token",
    "agent-token",
    "cluster-secret",
    "write-kubeconfig-mode",
];

/// Converts the value of a key, given whether its flag takes a value.
type ReadTexts = fn(&str, &Node, bool) -> Result<Vec<String>, &'static str>;

/// By file, the keys that are not read.
type Skipped = BTreeMap<PathBuf, Vec<String>>;

/// Paths with their content, in the order in which they apply.
pub struct ConfigFiles(Vec<(PathBuf, io::Result<String>)>);

impl ConfigFiles {
    /// Adds the drop-ins in `PATH.d` to the content of `path`. The file may be absent if there are drop-ins.
    pub fn load(path: &Path, content: io::Result<String>) -> ConfigFiles {
        let mut dir = path.to_owned();
        dir.as_mut_os_string().push(".d");
        let mut files = match drop_ins(&dir) {
            Ok(paths) => paths.into_iter().map(|path| (path.clone(), input::read(&path))).collect(),
            Err(error) if is_absent(&error) => Vec::new(),
            Err(error) => vec![(dir, Err(error))],
        };
        if files.is_empty() || !content.as_ref().is_err_and(is_absent) {
            files.insert(0, (path.to_owned(), content));
        }
        ConfigFiles(files)
    }

    /// Whether neither `path` nor a drop-in exists.
    pub fn are_absent(&self, path: &Path) -> bool {
        matches!(&self.0[..], [(only, Err(error))] if only == path && is_absent(error))
    }

    pub fn is_permission_denied(&self) -> bool {
        let mut errors = self.0.iter().filter_map(|(_, content)| content.as_ref().err());
        errors.any(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Merges the files. A later `key` replaces the earlier values, and `key+` appends to them.
    pub fn settings(self, schema: &Schema, report: &mut Report) -> Settings {
        self.settings_under(&Settings::default(), schema, report)
    }

    /// Like [`ConfigFiles::settings`], if `given` may name another data directory than the files.
    pub fn settings_under(self, given: &Settings, schema: &Schema, report: &mut Report) -> Settings {
        let skipped = self.only_for_rollback(given, schema, report);
        self.read(schema, report, texts, &skipped)
    }

    /// Like [`ConfigFiles::settings`], with all of each [`rollback_drop_in`].
    pub fn settings_of_old_release(self, schema: &Schema, report: &mut Report) -> Settings {
        self.read(schema, report, texts, &Skipped::new())
    }

    fn only_for_rollback(&self, given: &Settings, schema: &Schema, report: &mut Report) -> Skipped {
        let read_quietly = |files: &ConfigFiles| files.read(schema, &mut Report::default(), texts, &Skipped::new());
        let mut skipped = Skipped::new();
        for (path, content) in &self.0 {
            let Ok(content) = content else { continue };
            let file = path.display().to_string();
            let found = rollback_drop_in::fingerprints(path, content).inspect_err(|error| report.problem(&file, error));
            let Ok(Some(fingerprints)) = found else { continue };
            let mut all = given.clone();
            read_quietly(self).0.into_iter().for_each(|setting| all.merge(setting));
            // A server reports why it cannot read its copy.
            let local = overlay::read_local(&overlay::data_dir(&all));
            let seen = local.map_or_else(|_| Some(BTreeMap::new()), |local| local.seen);
            let drop_in = read_quietly(&ConfigFiles(vec![(path.clone(), Ok(content.clone()))]));
            let keys = rollback_drop_in::unused_keys(&drop_in, &fingerprints, seen.as_ref());
            if !keys.is_empty() {
                let note = format!("used only after a rollback to {}: {}", release_0_3_0::VERSION, keys.join(", "));
                report.note(&file, &note);
            }
            skipped.insert(path.clone(), keys);
        }
        skipped
    }

    /// Reads one file, in which a key without a value gives a setting without values.
    pub fn changes(path: &Path, schema: &Schema, report: &mut Report) -> Settings {
        let texts_or_none: ReadTexts = |key, node, takes_value| {
            if key.ends_with('+') {
                return Err("`+` cannot append to a setting of the cluster: remove it, and list all values");
            }
            if node.is_null() { Ok(Vec::new()) } else { texts(key, node, takes_value) }
        };
        ConfigFiles(vec![(path.to_owned(), input::read(path))]).read(schema, report, texts_or_none, &Skipped::new())
    }

    fn read(&self, schema: &Schema, report: &mut Report, texts: ReadTexts, skipped: &Skipped) -> Settings {
        let mut settings = Settings::default();
        for (index, (path, content)) in self.0.iter().enumerate() {
            let file = path.display().to_string();
            let document = content.as_deref().map_err(|error| error.to_string()).and_then(document);
            let Ok(document) = document.inspect_err(|error| report.problem(&file, error)) else { continue };
            let source = Source::File { index, path: path.clone() };
            for (key, node) in document.as_map().unwrap_or_default() {
                if report.is_full() {
                    break;
                }
                let (text, location) = (key.as_text().unwrap_or_default(), format!("{file}: line {}", key.line()));
                let name = text.strip_suffix('+').unwrap_or(text);
                if skipped.get(path).is_some_and(|keys| keys.iter().any(|key| key == name)) {
                    continue;
                }
                let Some(takes_value) = schema.takes_value(name) else {
                    report.problem(&location, schema.unknown(&key.redacted_key()));
                    continue;
                };
                let origin = format!("{location}: {name}");
                let Ok(texts) = texts(text, node, takes_value).inspect_err(|error| report.problem(&origin, error))
                else {
                    continue;
                };
                if name == text {
                    settings.remove(name);
                }
                let values = texts.into_iter().map(|text| Value { text: text.into(), origin: origin.clone() });
                settings.append(Setting { name: name.to_owned(), values: values.collect(), source: source.clone() });
            }
        }
        settings
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn drop_ins(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    // Editors and macOS leave hidden files with the same extension.
    let is_hidden = |path: &Path| path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"."));
    paths.retain(|path| input::has_extension(path, &["yaml", "yml"]) && !is_hidden(path) && !path.is_dir());
    paths.sort();
    Ok(paths)
}

fn document(text: &str) -> Result<Node, String> {
    let document = input::document(text).map_err(|error| error.to_string())?;
    if !document.is_null() && document.as_map().is_none() {
        return Err(format!("line {}: expected a map of flags, such as `data-dir: /srv/minik8s`", document.line()));
    }
    Ok(document)
}

fn texts(key: &str, node: &Node, takes_value: bool) -> Result<Vec<String>, &'static str> {
    let name = key.strip_suffix('+').unwrap_or(key);
    if name == "config" {
        return Err("a config file cannot name another one: use a drop-in");
    }
    let text = |item: &Node| match takes_value {
        true => flag_value(name, item).ok_or("expected a value or a list of values"),
        false => item.as_bool().map(|value| value.to_string()).ok_or("expected true or false"),
    };
    node.as_list().unwrap_or(std::slice::from_ref(node)).iter().map(text).collect()
}

/// Converts a YAML scalar to a flag value. The text is kept as written, except that integers such as `10_250` and
/// `0x10` become decimal. A number with a leading zero is not converted, so `010` means ten, as on the command line.
fn flag_value(name: &str, value: &Node) -> Option<String> {
    let text = value.as_text()?;
    let has_leading_zero = matches!(text.trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9' | b'_', ..]);
    let integer = value.as_i64().filter(|_| !VERBATIM_KEYS.contains(&name) && !has_leading_zero);
    Some(integer.map_or_else(|| text.to_owned(), |integer| integer.to_string()))
}
