//! `GET /logs/..`: the files in the node's `/var/log`.
//!
//! Invariant: nothing outside the log directories is served. Log collectors often mount `/var/log` writable, and could
//! otherwise read any file of the node through a symlink.

use std::{
    collections::BTreeSet,
    fs, io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use axum::{
    body::Body,
    extract::State,
    http::{StatusCode, Uri, header},
    response::{Html, IntoResponse, Response},
};
use futures_util::stream;
use host::paths::{HOST_LOG_DIR, KubeletDirs, LOG_LINKS, POD_LOGS};
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::io::AsyncReadExt;

use super::KubeletState;

/// A listing is sorted in memory, and leaves out any further entries.
const MAX_ENTRIES: usize = 10_000;
const CHUNK_BYTES: usize = 64 << 10;
const ESCAPED_IN_LINKS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

enum Content {
    /// The names of subdirectories end with a slash.
    Directory(BTreeSet<String>),
    File(fs::File),
}

pub(super) async fn handle(State(kubelet): State<KubeletState>, uri: Uri) -> Response {
    let relative = percent_decode_str(uri.path().strip_prefix("/logs/").unwrap_or_default()).decode_utf8_lossy();
    let path = Path::new(HOST_LOG_DIR).join(relative.trim_start_matches('/'));
    let content = utils::spawn_blocking(move || open(&kubelet.paths.kubelet(), &path)).await;
    match content.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
        Ok(Content::Directory(names)) => Html(listing(&names)).into_response(),
        Ok(Content::File(file)) => ([(header::CONTENT_TYPE, "text/plain")], file_body(file)).into_response(),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            (StatusCode::NOT_FOUND, format!("no such log file in {HOST_LOG_DIR}\n")).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot read the log: {error}\n")).into_response(),
    }
}

/// Opens a well-known path. Special files, and files outside the log directories, count as missing.
fn open(dirs: &KubeletDirs, path: &Path) -> io::Result<Content> {
    dirs.ensure_node_dir(Path::new(HOST_LOG_DIR))?;
    let mut location = dirs.resolve(path);
    if let Some(target) = fs::read_link(&location).ok().filter(|target| target.starts_with(POD_LOGS)) {
        location = dirs.resolve(&target);
    }
    // Check the descriptor, since the path may change. `O_PATH` neither opens a device nor waits for a FIFO.
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let fd = openat2(AT_FDCWD, &location, how)?;
    let fd_path = PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    let resolved = fs::read_link(&fd_path)?;
    let holds_file =
        |dir: &&str| dirs.resolve(Path::new(dir)).canonicalize().is_ok_and(|dir| resolved.starts_with(dir));
    if ![HOST_LOG_DIR, POD_LOGS, LOG_LINKS].iter().any(holds_file) {
        return Err(io::ErrorKind::NotFound.into());
    }
    if fd_path.is_file() {
        return fs::File::open(&fd_path).map(Content::File);
    }
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(&fd_path)?.take(MAX_ENTRIES) {
        let entry = entry?;
        let suffix = if entry.file_type()?.is_dir() { "/" } else { "" };
        names.insert(format!("{}{suffix}", entry.file_name().display()));
    }
    // These two are in the node's data directory.
    for dir in [POD_LOGS, LOG_LINKS].map(Path::new).into_iter().filter(|dir| dir.parent() == Some(path)) {
        names.extend(dir.file_name().map(|name| format!("{}/", name.display())));
    }
    Ok(Content::Directory(names))
}

fn listing(names: &BTreeSet<String>) -> String {
    let link = |name: &String| {
        let text = name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        format!("<a href=\"{}\">{text}</a>\n", utf8_percent_encode(name, ESCAPED_IN_LINKS))
    };
    format!("<!doctype html>\n<pre>\n{}</pre>\n", names.iter().map(link).collect::<String>())
}

fn file_body(file: fs::File) -> Body {
    Body::from_stream(stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        io::Result::Ok((count > 0).then_some((chunk, file)))
    }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use host::paths::Paths;

    use super::*;

    #[test]
    fn serves_only_regular_files_in_the_log_directories() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let paths = Paths::new(data_dir.path());
        let (logs, outside) = (paths.logs(), paths.agent_dir().join("outside"));
        fs::create_dir_all(logs.join("pod/<a b>")).expect("created");
        fs::write(logs.join("pod/0.log"), "line").expect("written");
        fs::write(&outside, "private").expect("written");
        symlink("/var/log/pods/pod/0.log", logs.join("link")).expect("linked");
        symlink(&outside, logs.join("escape")).expect("linked");
        nix::unistd::mkfifo(&logs.join("fifo"), nix::sys::stat::Mode::S_IRWXU).expect("created");
        let get = |path: &str| match open(&paths.kubelet(), &Path::new(POD_LOGS).join(path)).ok()? {
            Content::Directory(names) => Some(listing(&names)),
            Content::File(file) => io::read_to_string(file).ok(),
        };
        for path in ["pod/0.log", "link"] {
            assert_eq!(get(path).as_deref(), Some("line"), "{path}");
        }
        for path in ["escape", "../outside", "..", "fifo", "missing"] {
            assert_eq!(get(path), None, "{path}");
        }
        let page = get("pod/").expect("a listing");
        assert!(page.contains("<a href=\"0.log\">0.log</a>\n<a href=\"%3Ca%20b%3E/\">&lt;a b&gt;/</a>"), "{page}");
    }
}
