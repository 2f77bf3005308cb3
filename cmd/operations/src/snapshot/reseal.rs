//! Encrypts a server's snapshots again, if an earlier release wrote them in clear or a former token opens them.
//!
//! Invariant: a file is replaced atomically, and only by one that has been read back with the same content. It keeps
//! its name, owner, mode and modification time. The snapshots of other clusters are left alone.

use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata},
    io::{self, ErrorKind, Read, Seek, Write},
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

use apiserver::{SealFormat, Snapshots, create_private_dir};
use base64::{Engine, prelude::BASE64_STANDARD};
use machine::data_dir::ATTEMPTS_DIR;
use parking_lot::Mutex;
use reporting::{Context, Result, ensure};
use ring::digest::{self, SHA256};
use tokio::time::sleep;
use utils::AtomicFile;

use super::{
    Seal, Secret, decrypt,
    directory::TEMPORARY_EXTENSIONS,
    encode,
    head::Head,
    passphrase::{MAGIC, Sealed},
    read_back, schedule,
};
use crate::{backup::schedule::on_thread, unnamed_file};

const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// For the files that appear later, as when a download began before the token was replaced.
const PASS_INTERVAL: Duration = Duration::from_secs(3600);
/// Names the encrypted files that no former token opens, so that a start does not derive their keys again.
const CHECKED_FILE: &str = "resealed";
/// An archive that shares one of these with the data directory is of its cluster.
const CLUSTER_KEYS: [&str; 3] = ["tls/encryption.key", "tls/ca.key", "tls/service-account.key"];

/// A pass outlives a restart of the server within its process.
static PASS: Mutex<()> = Mutex::new(());

/// Runs a pass now, and after each change of the credentials, for as long as the server runs.
pub async fn run(snapshots: Snapshots, data_dir: PathBuf, secret: Secret) {
    loop {
        let revision = snapshots.revision();
        let (data_dir, secret) = (data_dir.clone(), secret.clone());
        match on_thread(move || reseal_all(&data_dir, &secret)).await {
            Ok(()) => tokio::select! {
                () = schedule::credentials_changed(&snapshots, revision) => {}
                () = sleep(PASS_INTERVAL) => {}
            },
            Err(error) => {
                let seconds = RETRY_INTERVAL.as_secs();
                tracing::error!("failed to encrypt an existing snapshot; retrying in {seconds} s: {error:#}");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Goes on after a failure, and returns the first. Blocks.
pub(super) fn reseal_all(data_dir: &Path, secret: &Secret) -> Result<()> {
    let _pass = PASS.lock();
    let mut files = Vec::new();
    let dir = schedule::dir(data_dir);
    find_files(&dir, &mut files).with_context(|| format!("list {}", dir.display()))?;
    if files.is_empty() {
        return Ok(());
    }
    let tokens = apiserver::snapshot_tokens(data_dir)?;
    let former = Vec::from_iter(tokens.open.iter().filter(|token| !tokens.seal.contains(token)).cloned());
    let checked_file = data_dir.join(ATTEMPTS_DIR).join(CHECKED_FILE);
    let checked_before = fs::read_to_string(&checked_file).unwrap_or_default();
    let mut pass = Pass { data_dir, secret, tokens: tokens.open, former, checked_before, checked: BTreeSet::new() };
    let mut result = Ok(());
    for file in &files {
        let visited = pass.visit(file).with_context(|| file.display().to_string());
        // The schedule may have deleted it.
        if result.is_ok() && file.exists() {
            result = visited;
        }
    }
    let checked = Vec::from_iter(pass.checked).join("\n");
    if checked != pass.checked_before && create_private_dir(&data_dir.join(ATTEMPTS_DIR)).is_ok() {
        // Without the record, the next pass only takes longer.
        let _ = AtomicFile::new(&checked_file).write(checked);
    }
    result
}

struct Pass<'a> {
    data_dir: &'a Path,
    secret: &'a Secret,
    /// The current and the former ones.
    tokens: Vec<String>,
    former: Vec<String>,
    checked_before: String,
    checked: BTreeSet<String>,
}

impl Pass<'_> {
    fn visit(&mut self, path: &Path) -> Result<()> {
        let mut file = File::open(path)?;
        let metadata = file.metadata()?;
        let head = Head::read(&mut file)?;
        file.rewind()?;
        if head.0.starts_with(MAGIC) {
            // Nothing opens a file whose header is damaged.
            let Ok(sealed) = Sealed::new(file) else { return Ok(()) };
            let Some(old) = self.unlock_with_former_token(&sealed) else { return Ok(()) };
            let seal = self.seal_for(path)?;
            replace(path, &metadata, &seal, |out| decrypt(sealed, &old, |archive| copy_with_digest(archive, out)))?;
        } else if !self.is_own(&head) {
            return Ok(());
        } else if path.extension().is_some_and(|extension| TEMPORARY_EXTENSIONS.iter().any(|it| extension == *it)) {
            return Ok(fs::remove_file(path)?);
        } else {
            replace(path, &metadata, &self.seal_for(path)?, |out| Ok(copy_with_digest(&mut file, out)?))?;
        }
        tracing::info!("the snapshot {} is now {}", path.display(), self.secret.kind().notice(self.data_dir));
        Ok(())
    }

    fn unlock_with_former_token(&mut self, sealed: &Sealed<File>) -> Option<Seal> {
        if self.former.is_empty() {
            return None;
        }
        // The current token is random, so the digest allows no guess at a shared secret.
        let tokens = self.tokens.join("\n");
        let mark = BASE64_STANDARD.encode(digest::digest(&SHA256, &[sealed.nonce(), tokens.as_bytes()].concat()));
        if !self.checked_before.contains(&mark)
            && let Some(seal) = self.former.iter().find_map(|token| sealed.unlock(token.as_bytes()))
        {
            return Some(seal);
        }
        self.checked.insert(mark);
        None
    }

    fn is_own(&self, head: &Head) -> bool {
        let has_key = |name: &str| {
            head.file(name).is_some_and(|key| fs::read(self.data_dir.join(name)).is_ok_and(|own| own == key))
        };
        CLUSTER_KEYS.into_iter().any(has_key)
            || head.server_token().is_some_and(|token| self.tokens.contains(&apiserver::snapshot_passphrase(&token)))
    }

    /// The subdirectories have the snapshots for rollbacks.
    fn seal_for(&self, path: &Path) -> Result<Seal> {
        let is_scheduled = path.parent() == Some(schedule::dir(self.data_dir).as_path());
        self.secret.seal(self.data_dir, if is_scheduled { SealFormat::Any } else { SealFormat::SingleSecret })
    }
}

/// Follows no link below `dir`.
fn find_files(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let file_type = entry.file_type()?;
        if file_type.is_dir() {
            find_files(&entry.path(), files)?;
        } else if file_type.is_file() {
            files.push(entry.path());
        }
    }
    Ok(())
}

/// `copy` writes the archive, and returns its digest.
fn replace(
    path: &Path,
    original: &Metadata,
    seal: &Seal,
    copy: impl FnOnce(&mut dyn Write) -> Result<Vec<u8>>,
) -> Result<()> {
    let mut draft = unnamed_file::create(unnamed_file::dir_of(path))?;
    let written = encode(&draft, seal, copy)?;
    draft.sync_all()?;
    draft.rewind()?;
    let read = read_back(&draft, seal, |archive| copy_with_digest(archive, &mut io::sink()))?;
    ensure!(read == written, "the encrypted copy could not be read back");
    let current = fs::metadata(path)?;
    ensure!(current.ino() == original.ino() && current.len() == original.len(), "the file has changed meanwhile");
    let modified = original.modified()?;
    draft.set_modified(modified)?;
    let published = unnamed_file::publish(draft, path)?;
    // Some file systems have neither owners nor modes.
    let _ = fchown(&published, Some(original.uid()), Some(original.gid()));
    let _ = published.set_permissions(original.permissions());
    // Without unnamed files, it is another copy.
    Ok(published.set_modified(modified)?)
}

fn copy_with_digest(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<Vec<u8>> {
    let mut context = digest::Context::new(&SHA256);
    let mut buffer = vec![0; super::BUFFER_BYTES];
    loop {
        let count = from.read(&mut buffer)?;
        if count == 0 {
            return Ok(context.finish().as_ref().to_vec());
        }
        context.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::snapshot::{
        Opener, inspect,
        passphrase::Passphrase,
        save,
        tests::{archive_with_token, token},
    };

    fn opener(number: u8) -> Opener {
        Opener::default().with_passphrase(Passphrase::of_bytes(token(number).as_bytes()))
    }

    #[tokio::test]
    async fn clear_snapshots_of_this_cluster_are_encrypted_in_place() {
        let root = tempfile::tempdir().unwrap();
        let dir = schedule::dir(root.path());
        fs::create_dir_all(dir.join("upgrade")).unwrap();
        fs::write(root.path().join("server-token"), token(1)).unwrap();
        let (own, foreign) = (archive_with_token(&token(1)).await, archive_with_token(&token(2)).await);
        for (name, content) in
            [("upgrade/a.snapshot", &own), ("mine.tar", &own), ("b.next", &own), ("foreign", &foreign)]
        {
            fs::write(dir.join(name), content).unwrap();
            File::open(dir.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        assert!(reseal_all(root.path(), &Secret::MissingPassphrase).is_err());
        assert!(fs::read(dir.join("mine.tar")).unwrap() == own);

        reseal_all(root.path(), &Secret::ServerToken).unwrap();
        for file in ["upgrade/a.snapshot", "mine.tar"].map(|name| dir.join(name)) {
            assert!(fs::read(&file).unwrap().starts_with(b"m8sSeal\x01"));
            assert_eq!(fs::metadata(&file).unwrap().mtime(), 0);
            inspect(&file, &opener(1)).unwrap();
        }
        assert!(fs::read(dir.join("foreign")).unwrap() == foreign);
        assert!(!dir.join("b.next").exists());
    }

    #[tokio::test]
    async fn former_token_no_longer_opens_a_snapshot() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path();
        fs::write(data_dir.join("server-token"), token(2)).unwrap();
        let (file, archive) = (data_dir.join("a.snapshot"), archive_with_token(&token(1)).await);
        save(&file, &Seal::new(&[Passphrase::of_token(&token(1))]).unwrap(), |out| out.write_all(&archive)).unwrap();
        let former = vec![apiserver::snapshot_passphrase(&token(1))];
        let (secret, checked_before) = (&Secret::ServerToken, String::new());
        let mut pass =
            Pass { data_dir, secret, tokens: former.clone(), former, checked_before, checked: BTreeSet::new() };
        pass.visit(&file).unwrap();
        assert!(inspect(&file, &opener(1)).is_err());
        inspect(&file, &opener(2)).unwrap();

        let resealed = fs::read(&file).unwrap();
        pass.visit(&file).unwrap();
        assert!(fs::read(&file).unwrap() == resealed);
        assert_eq!(pass.checked.len(), 1);
    }
}
