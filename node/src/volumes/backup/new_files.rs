//! Sends the files that a repository lacks and that nothing writes to, straight from a volume. Everything blocks.
//!
//! This precedes a capture, which then stages only what has changed since. It need not be of one instant: a file that
//! changes while it is read gets another version, so the capture takes it for unsaved.

use std::{
    io::{self, Write},
    path::Path,
    time::{Duration, Instant},
};

use files::{Kind, pass::Pass, tree::Inode, walk::Walk};
use volume_protocol::{Frame, Limits, saved_files::SavedFiles, write_file};

use super::mirror::DataLimit;

/// While it passes over saved files, the client must see that the node works.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// After an error, the stream may end within a file.
pub fn send(handle: &str, dir: &Path, saved: &SavedFiles, limits: &Limits, out: &mut dyn Write) -> io::Result<()> {
    let root = match Inode::root(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        root => root?,
    };
    let mut walk = Walk::new(Path::new(handle));
    let mut data_limit = DataLimit::of(dir, limits);
    let mut last_heartbeat = Instant::now();
    while let Some(path) = walk.next_path() {
        if last_heartbeat.elapsed() >= HEARTBEAT_INTERVAL {
            out.write_all(&Frame::Heartbeat.encode())?;
            out.flush()?;
            last_heartbeat = Instant::now();
        }
        let Some(mut found) = walk.visit(&root, &path)? else { continue };
        if !matches!(found.entry.kind, Kind::File(_)) || saved.contains(&saved.state_of(&found)) {
            continue;
        }
        // A file with a lease is left to the capture, which waits for it.
        let source = Pass::Live.open(&found, &mut Duration::default(), &|| Ok(()));
        let Some(source) = source.ok().filter(|source| source.is_skippable) else { continue };
        data_limit.take(found.data_bytes())?;
        let is_sparse = found.data_bytes() < found.meta.len();
        found.entry.version = Some(saved.state_of(&found).version);
        write_file(source.file, found.entry, is_sparse, out)?;
    }
    Ok(())
}
