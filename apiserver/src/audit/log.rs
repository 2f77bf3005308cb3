//! The audit log file backend, with rotation.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::error::Error;

/// A full queue blocks requests, so that none goes unaudited.
const QUEUE_LEN: usize = 1024;
/// How long shutdown waits for the flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct AuditOptions {
    /// The audit `Policy` file.
    pub policy: PathBuf,
    /// `-` is the standard output.
    pub log: PathBuf,
    /// The size at which the file is rotated.
    pub max_bytes: u64,
    /// How many rotated files are kept.
    pub max_backups: u32,
    /// The audit webhook's kubeconfig.
    pub webhook: Option<PathBuf>,
}

#[derive(Clone)]
pub struct Log(mpsc::Sender<Message>);

enum Message {
    Line(String),
    /// Acknowledged once all earlier lines are written.
    Close(oneshot::Sender<()>),
}

impl Log {
    pub fn open(options: &AuditOptions) -> Result<Log, Error> {
        let mut writer = RotatingFile::open(options.clone()).map_err(|source| Error::File {
            action: "write the audit log",
            path: options.log.clone(),
            source,
        })?;
        let (sender, mut lines) = mpsc::channel::<Message>(QUEUE_LEN);
        let write = move || {
            let mut is_failing = false;
            while let Some(message) = lines.blocking_recv() {
                let line = match message {
                    Message::Line(line) => line,
                    Message::Close(done) => {
                        // The receiver may have timed out.
                        let _ = done.send(());
                        continue;
                    }
                };
                match writer.write(line.as_bytes()) {
                    Err(error) if !is_failing => {
                        let path = writer.options.log.display();
                        tracing::error!(%path, %error, "failed to write the audit log; requests are served unaudited");
                        is_failing = true;
                    }
                    Err(_) => {}
                    Ok(()) => is_failing = false,
                }
            }
        };
        thread::Builder::new().name("audit-log".into()).spawn(write).map_err(|source| Error::Thread { source })?;
        Ok(Log(sender))
    }

    pub async fn write(&self, line: String) {
        // The writer thread lives as long as the process.
        let _ = self.0.send(Message::Line(line)).await;
    }

    pub async fn close(&self) {
        let (done, written) = oneshot::channel();
        if self.0.send(Message::Close(done)).await.is_ok() {
            let _ = timeout(FLUSH_TIMEOUT, written).await;
        }
    }
}

struct RotatingFile {
    options: AuditOptions,
    file: Box<dyn Write + Send>,
    size_bytes: u64,
    /// The last line was only partly written.
    is_torn: bool,
}

impl RotatingFile {
    fn open(options: AuditOptions) -> io::Result<RotatingFile> {
        if options.log == Path::new("-") {
            return Ok(RotatingFile { options, file: Box::new(io::stdout()), size_bytes: 0, is_torn: false });
        }
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&options.log)?;
        let size = file.metadata()?.len();
        Ok(RotatingFile { options, file: Box::new(file), size_bytes: size, is_torn: false })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let length = line.len() as u64;
        if self.size_bytes > 0
            && self.size_bytes + length > self.options.max_bytes
            && self.options.log != Path::new("-")
        {
            self.rotate()?;
        }
        if self.is_torn {
            self.file.write_all(b"\n")?;
        }
        self.is_torn = true;
        self.file.write_all(line)?;
        self.is_torn = false;
        self.size_bytes += length;
        Ok(())
    }

    /// Renames the log to `<log>.1`, shifts older files, and opens a new one.
    fn rotate(&mut self) -> io::Result<()> {
        let options = self.options.clone();
        let numbered = |index: u32| match index {
            0 => options.log.clone(),
            index => PathBuf::from(format!("{}.{index}", options.log.display())),
        };
        // If the log is missing, as after a failed rotation, do not shift the backups again.
        let backups = if options.log.exists() { options.max_backups } else { 0 };
        for index in (0..backups).rev() {
            match fs::rename(numbered(index), numbered(index + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        if options.max_backups == 0 && options.log.exists() {
            fs::remove_file(&options.log)?;
        }
        *self = RotatingFile::open(options)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts as many bytes as its second field says, fails once, then recovers. Accepted bytes go to the channel.
    struct FlakyDisk(mpsc::UnboundedSender<u8>, usize);

    impl Write for FlakyDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(std::mem::replace(&mut self.1, usize::MAX));
            if taken == 0 && !bytes.is_empty() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.1 = if taken < bytes.len() { 0 } else { self.1 };
            bytes[..taken].iter().for_each(|byte| self.0.send(*byte).unwrap());
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn full_disk_corrupts_only_one_line() {
        let (sender, mut written) = mpsc::unbounded_channel();
        let options =
            AuditOptions { policy: PathBuf::new(), log: "-".into(), max_bytes: 8, max_backups: 0, webhook: None };
        let mut writer = RotatingFile { options, file: Box::new(FlakyDisk(sender, 2)), size_bytes: 0, is_torn: false };
        assert!(writer.write(b"one\n").is_err());
        writer.write(b"two\n").unwrap();
        writer.write(b"three\n").unwrap();
        drop(writer);
        let text = std::iter::from_fn(|| written.try_recv().ok()).collect::<Vec<u8>>();
        assert_eq!(String::from_utf8(text).unwrap(), "on\ntwo\nthree\n");
    }

    #[test]
    fn rotates_and_keeps_backups() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("audit.log");
        let options =
            AuditOptions { policy: PathBuf::new(), log: log.clone(), max_bytes: 8, max_backups: 2, webhook: None };
        let mut writer = RotatingFile::open(options.clone()).unwrap();
        for line in ["one\n", "two\n", "three\n", "four\n"] {
            writer.write(line.as_bytes()).unwrap();
        }
        drop(writer);
        RotatingFile::open(options).unwrap().write(b"after a restart\n").unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).ok();
        let contents = ["audit.log", "audit.log.1", "audit.log.2", "audit.log.3"].map(read);
        assert_eq!(
            contents,
            ["after a restart\n", "four\n", "three\n"]
                .map(|text| Some(text.to_owned()))
                .into_iter()
                .chain([None])
                .collect::<Vec<_>>()[..]
        );
    }
}
