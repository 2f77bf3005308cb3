//! Compares a volume with a stream of entries. Everything blocks.

use std::{
    io::{self, Read},
    path::Path,
};

use files::compare::Comparison;
use volume_protocol::read_entries;

/// Returns the first difference between `dir` and a stream of entries. It then leaves the rest of the stream unread.
pub fn find_difference(dir: &Path, input: &mut dyn Read) -> io::Result<Option<String>> {
    let mut comparison = Comparison::new(dir)?;
    let mut difference = None;
    let read = read_entries(input, &mut |entry, content| {
        comparison.check(&entry, content).inspect_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => difference = Some(format!("{:?}: {error}", entry.path)),
            io::ErrorKind::NotFound => difference = Some(format!("{:?} is missing", entry.path)),
            _ => {}
        })
    });
    if difference.is_some() {
        return Ok(difference);
    }
    read?;
    Ok(comparison.finish().err().map(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use files::walk::read_tree;
    use volume_protocol::{Frame, Summary, write_entry};

    use super::*;

    #[test]
    fn short_stream_is_an_error_and_no_difference() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut stream = Vec::new();
        fs::write(dir.path().join("file"), "content").expect("written");
        read_tree(dir.path(), &mut |entry, content| write_entry(entry, content, &mut stream)).expect("read");
        let cut = stream.len() - 1;
        stream.extend(Frame::End(Summary::default()).encode());
        assert_eq!(find_difference(dir.path(), &mut &stream[..]).expect("compared"), None);
        assert!(find_difference(dir.path(), &mut &stream[..cut]).is_err());
        fs::write(dir.path().join("file"), "changed").expect("written");
        let difference = find_difference(dir.path(), &mut &stream[..]).expect("compared");
        assert_eq!(difference.as_deref(), Some("\"file\": the copy differs in its type or content"));
    }
}
