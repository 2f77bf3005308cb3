//! Reads a setting's files into its value, and writes those of values into a directory.
//!
//! The key of the file that the flag names is the setting's name. That of a file which it names in turn is
//! `NAME.DIGEST`, so one rename switches a reader from the old files to the new ones.

mod references;

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use utils::AtomicFile;

use crate::{
    Error, Result, Value, Values,
    sources::Own,
    table::{self, Format},
    values,
};

/// Twice a system's CA bundle. All settings must fit into one value of the store.
const MAX_VALUE_BYTES: usize = 512 << 10;
const TOO_LARGE: &str = "a setting of the cluster can have at most 512 KiB, with the files that it names";
const KEY_DIGEST_CHARS: usize = 16;
/// Takes the place of the digest of a file that could not be read. No file has that key.
const MISSING: &str = "missing";

/// Builds the value of a setting from the arguments of its flag. Reads the file that it names, and those which that
/// file names.
pub fn capture(name: &str, texts: &[String]) -> Result<Value> {
    if table::format(name).is_none() {
        let value = values::of_texts(texts);
        return check(name, &value).map(|()| value);
    }
    let [path] = texts else { return Err(Error::invalid(name, "expected one file")) };
    let mut reader = Reader::new(name);
    reader.read_main(Path::new(path))?;
    match reader.missing.pop() {
        Some(error) => Err(error),
        None => reader.finish(),
    }
}

/// Like [`capture`], for a server's own flag. A file that is named but cannot be read fails only where it is used.
pub fn capture_own(name: &str, path: &Path) -> Result<Own> {
    let mut reader = Reader::new(name);
    let digest = reader.read_main(path)?;
    let missing_files = reader.missing.len();
    Ok(Own { texts: vec![path.to_string_lossy().into_owned()], value: Some(reader.finish()?), digest, missing_files })
}

/// The value of a setting whose file has this content, and names no other.
pub fn of_content(name: &str, content: &[u8]) -> Value {
    Value { texts: vec![name.to_owned()], files: [(name.to_owned(), BASE64_STANDARD.encode(content))].into() }
}

/// Returns the content of the file that the flag named. It names other files by their keys.
pub fn main_content(name: &str, value: &Value) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(value.files.get(name)?).ok()
}

/// Whether two values differ at most in the certificates, keys and tokens that their files name.
pub(crate) fn is_same_configuration(name: &str, first: &Value, second: &Value) -> bool {
    table::format(name).is_some_and(|format| outline(first, name, format) == outline(second, name, format))
}

/// Stands for the file `key` of a value and for those that it names, without certificates, keys and tokens.
fn outline(value: &Value, key: &str, format: Format) -> Vec<u8> {
    let content = main_content(key, value).unwrap_or_default();
    references::replace(&content, format, &mut |reference| match format {
        Format::Kubeconfig | Format::Registries => String::new(),
        Format::Plain | Format::Admission | Format::Authorization => {
            values::digest(&outline(value, reference.path, reference.format))
        }
    })
}

/// Checks a value from elsewhere: it has the form that [`capture`] gives it, and names no file outside itself.
pub fn check(name: &str, value: &Value) -> Result<()> {
    if table::setting(name).is_none() {
        return Err(Error::invalid(name, "there is no such setting of the cluster"));
    }
    let text_bytes: usize = value.texts.iter().map(String::len).sum();
    let file_bytes: usize = value.files.values().map(|encoded| encoded.len() / 4 * 3).sum();
    if text_bytes + file_bytes > MAX_VALUE_BYTES {
        return Err(Error::invalid(name, TOO_LARGE));
    }
    match table::format(name) {
        None if value.files.is_empty() => Ok(()),
        Some(format) if value.texts == [name] && value.files.contains_key(name) => {
            render(name, value, name, format, Path::new(""), &mut BTreeMap::new())
        }
        _ => Err(Error::invalid(name, "the value does not have the files that this setting takes")),
    }
}

/// Makes `dir`, which must be absolute, hold the files of `values`. Writes nothing if it does already.
pub fn write(dir: &Path, values: &Values) -> Result<()> {
    let files = render_all(dir, values)?;
    create_dir(dir)?;
    // In reverse order, a file comes before the one that names it.
    for (key, content) in files.iter().rev().filter(|(key, content)| !has_content(&dir.join(key), content)) {
        let path = dir.join(key);
        let file = if content.is_empty() { AtomicFile::new(&path).without_sync() } else { AtomicFile::new(&path) };
        file.write(content).map_err(Error::file("write", &path))?;
    }
    for entry in fs::read_dir(dir).map_err(Error::file("list", dir))?.flatten() {
        if !entry.file_name().to_str().is_some_and(|key| files.contains_key(key)) {
            fs::remove_file(entry.path()).map_err(Error::file("remove", entry.path()))?;
        }
    }
    Ok(())
}

/// Whether `dir` has the files of this value.
pub fn is_written(dir: &Path, name: &str, value: &Value) -> bool {
    let Some(format) = table::format(name).filter(|_| !values::is_sealed(name, value)) else { return true };
    let mut files = BTreeMap::new();
    render(name, value, name, format, dir, &mut files).is_ok()
        && files.iter().all(|(key, content)| has_content(&dir.join(key), content))
}

/// Stands in an error for the file of a setting, whose path only a client may know.
pub fn label(name: &str) -> String {
    format!("(the file of {name})")
}

/// Replaces the paths in `dir` that an error names with the user's own, or else with their [`label`].
pub fn name_originals(error: &str, dir: &Path, own_path: impl Fn(&str) -> Option<String>) -> String {
    let prefix = format!("{}/", dir.display());
    let mut parts = error.split(prefix.as_str());
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '.').unwrap_or(part.len());
        let key = part[..end].trim_end_matches('.');
        let name = key.split('.').next().unwrap_or(key);
        let path = own_path(name).unwrap_or_else(|| label(name));
        text += &if key == name { path } else { format!("(a file that {path} names)") };
        text += &part[key.len()..];
    }
    text
}

pub(crate) fn create_dir(dir: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(Error::file("create", dir))
}

/// Drops what is no part of a passphrase, so that equal ones have equal values.
pub(crate) fn normalize_passphrase(content: Vec<u8>) -> Vec<u8> {
    let passphrase = input::passphrase::parse(&content);
    let line = [&passphrase[..], b"\n"].concat();
    let is_equivalent =
        passphrase.len() >= input::passphrase::MIN_BYTES && input::passphrase::parse(&line) == passphrase;
    if is_equivalent { line } else { content }
}

fn has_content(path: &Path, content: &[u8]) -> bool {
    fs::read(path).is_ok_and(|present| present == content)
}

fn render_all(dir: &Path, values: &Values) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::from([(table::REGISTRIES.to_owned(), Vec::new())]);
    for (name, value) in values {
        if let Some(format) = table::format(name) {
            render(name, value, name, format, dir, &mut files)?;
        }
    }
    Ok(files)
}

/// Adds the file `key` of a value, and those that it names, with their paths in `dir`.
fn render(
    name: &str,
    value: &Value,
    key: &str,
    format: Format,
    dir: &Path,
    files: &mut BTreeMap<String, Vec<u8>>,
) -> Result<()> {
    let Some(encoded) = value.files.get(key) else { return Ok(()) };
    let content = BASE64_STANDARD.decode(encoded).map_err(|_| Error::invalid(name, "a file is not in base64"))?;
    let mut referenced = BTreeMap::new();
    let content = references::replace(&content, format, &mut |reference| {
        referenced.insert(reference.path.to_owned(), reference.format);
        dir.join(reference.path).to_string_lossy().into_owned()
    });
    for (key, format) in referenced {
        if !is_referenced_key(name, &key) {
            return Err(Error::invalid(name, "a file names one that is not part of the value"));
        }
        render(name, value, &key, format, dir, files)?;
    }
    files.insert(key.to_owned(), content);
    Ok(())
}

fn is_referenced_key(name: &str, key: &str) -> bool {
    let is_digest = |text: &str| text.len() == KEY_DIGEST_CHARS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    key.split_once('.').is_some_and(|(first, rest)| first == name && (rest == MISSING || is_digest(rest)))
}

struct Reader<'a> {
    name: &'a str,
    files: BTreeMap<String, String>,
    missing: Vec<Error>,
}

impl Reader<'_> {
    fn new(name: &str) -> Reader<'_> {
        Reader { name, files: BTreeMap::new(), missing: Vec::new() }
    }

    /// Returns the digest of the file as it is.
    fn read_main(&mut self, path: &Path) -> Result<String> {
        let format = table::format(self.name).ok_or_else(|| Error::invalid(self.name, "this setting takes no file"))?;
        let raw = input::read_raw(path, MAX_VALUE_BYTES as u64);
        let raw = raw.map_err(|source| Error::Read { name: self.name.to_owned(), path: path.to_owned(), source })?;
        let digest = values::digest(&raw);
        let content =
            if values::is_passphrase(self.name) { normalize_passphrase(raw) } else { self.resolve(path, &raw, format) };
        self.files.insert(self.name.to_owned(), BASE64_STANDARD.encode(content));
        Ok(digest)
    }

    /// Reads the files that the one at `path` names. Returns its content with their keys.
    fn resolve(&mut self, path: &Path, raw: &[u8], format: Format) -> Vec<u8> {
        let content = input::to_utf8(raw).unwrap_or(raw.into());
        // As their readers do, the other formats resolve a relative path in the working directory.
        let base = path.parent().filter(|_| format == Format::Admission).unwrap_or(Path::new(""));
        references::replace(&content, format, &mut |reference| {
            let referenced = base.join(reference.path);
            match input::read_raw(&referenced, MAX_VALUE_BYTES as u64) {
                Ok(raw) => {
                    let content = self.resolve(&referenced, &raw, reference.format);
                    let key = format!("{}.{}", self.name, &values::digest(&content)[..KEY_DIGEST_CHARS]);
                    self.files.insert(key.clone(), BASE64_STANDARD.encode(content));
                    key
                }
                Err(source) => {
                    let (name, path) = (self.name.to_owned(), path.to_owned());
                    self.missing.push(Error::ReadReferenced { name, path, field: reference.field, source });
                    format!("{}.{MISSING}", self.name)
                }
            }
        })
    }

    fn finish(self) -> Result<Value> {
        let value = Value { texts: vec![self.name.to_owned()], files: self.files };
        check(self.name, &value).map(|()| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        local::Local,
        record::{Settings, Stamp},
        sources::Sources,
    };

    const AUTHORIZATION: &str = "authorization-config";

    /// Writes a configuration whose webhook has this token, and returns its path.
    fn write_authorization(dir: &Path, token: &str) -> String {
        let path = |name: &str| dir.join(name).display().to_string();
        fs::write(path("token"), token).unwrap();
        fs::write(path("hook"), format!("users: [{{user: {{tokenFile: '{}'}}}}]", path("token"))).unwrap();
        let config = format!("authorizers: [{{webhook: {{connectionInfo: {{kubeConfigFile: '{}'}}}}}}]", path("hook"));
        fs::write(path("config"), config).unwrap();
        path("config")
    }

    #[test]
    fn value_depends_on_content_and_not_on_paths() {
        let [first, second, copy] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let value_in = |dir: &Path, token| capture(AUTHORIZATION, &[write_authorization(dir, token)]).unwrap();
        let value = value_in(first.path(), "a");
        assert_eq!(value.files.len(), 3);
        assert!(value == value_in(second.path(), "a") && value != value_in(second.path(), "b"));

        write(copy.path(), &[(AUTHORIZATION.to_owned(), value.clone())].into()).unwrap();
        drop(first);
        assert!(is_written(copy.path(), AUTHORIZATION, &value));
        assert!(capture(AUTHORIZATION, &[copy.path().join(AUTHORIZATION).display().to_string()]).unwrap() == value);
        write(copy.path(), &Values::new()).unwrap();
        assert_eq!(fs::read_dir(copy.path()).unwrap().count(), 1, "only the empty registries remain");
    }

    #[test]
    fn renewed_token_neither_takes_a_change_back_nor_decides_a_setting() {
        let dir = tempfile::tempdir().unwrap();
        let sources_with = |token| {
            let own = capture_own(AUTHORIZATION, Path::new(&write_authorization(dir.path(), token))).unwrap();
            Sources::from([(AUTHORIZATION.to_owned(), own)])
        };
        let (seen, renewed) = (sources_with("a"), sources_with("b"));
        let values_of = |value: Value| Values::from([(AUTHORIZATION.to_owned(), value)]);
        let [old, new] = [&seen, &renewed].map(|sources| values_of(sources[AUTHORIZATION].value.clone().unwrap()));
        let later = values_of(of_content(AUTHORIZATION, b"authorizers: []"));
        let stamp = Stamp { generation: 0, version: 1 };
        let local = Local { seen: Some(seen), own: old.clone(), ..Local::default() };
        for (held, expected) in [(old, &new), (later.clone(), &later), (Values::new(), &Values::new())] {
            let settings = Settings { stamp, values: held, ..Settings::default() };
            assert!(local.values_with(&settings, &renewed) == *expected);
        }

        let undecided = Settings { stamp, undecided: [AUTHORIZATION.to_owned()].into(), ..Settings::default() };
        let intent = local.intent(&undecided, &renewed);
        assert!(intent.changes.is_empty() && intent.own == new);
    }

    #[test]
    fn missing_file_fails_only_a_capture_for_another_machine() {
        let dir = tempfile::tempdir().unwrap();
        let path = write_authorization(dir.path(), "a");
        fs::remove_file(dir.path().join("token")).unwrap();
        assert_eq!(capture_own(AUTHORIZATION, Path::new(&path)).map(|own| own.missing_files).ok(), Some(1));
        assert!(capture(AUTHORIZATION, &[path]).is_err_and(|error| error.to_string().contains("`tokenFile`")));
    }

    #[test]
    fn value_cannot_name_a_file_of_the_server() {
        for (name, text) in [
            ("registries", "configs: {r: {tls: {key_file: /var/lib/minik8s/tls/ca.key}}}"),
            ("registries", "configs: {r: {tls: {key_file: registries./../../ca.key}}}"),
            ("audit-webhook-config-file", "users: [{user: {tokenFile: backup-passphrase-file}}]"),
            ("admission-control-config-file", "plugins: [{path: ../ca.key}]"),
            ("encrypt", "secrets"),
            ("data-dir", "/"),
        ] {
            assert!(check(name, &of_content(name, text.as_bytes())).is_err(), "{text}");
        }
        assert!(check("audit-policy-file", &values::of_texts(["/etc/policy.yaml"])).is_err());
    }

    #[test]
    fn passphrase_is_its_first_line() {
        for content in ["correct horse", " correct horse\r\nmore", "\u{feff}correct horse\n"] {
            assert_eq!(normalize_passphrase(content.into()), b"correct horse\n");
        }
    }

    #[test]
    fn errors_name_the_files_of_the_user() {
        let own_path = |name: &str| (name == "registries").then(|| "/etc/r.yaml".to_owned());
        for (error, expected) in [
            ("--registries /d/registries: empty", "--registries /etc/r.yaml: empty"),
            ("cannot read /d/registries.missing.", "cannot read (a file that /etc/r.yaml names)."),
            ("/d/s3-ca-file: empty", "(the file of s3-ca-file): empty"),
        ] {
            assert_eq!(name_originals(error, Path::new("/d"), own_path), expected);
        }
    }
}
