//! Reads the archive of GNU or BusyBox tar as the entries of a volume. Everything blocks.
//!
//! The `tar` crate parses only the headers here: it splits PAX records at newlines, which names and ACLs may contain.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
    str::FromStr,
};

use files::{Entry, Kind, Visitor, xattr_name};
use nix::sys::stat::makedev;
use tar::{EntryType, Header};

const BLOCK_BYTES: usize = 512;
/// Holds two paths and a file's extended attributes.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
const XATTR_PREFIX: &[u8] = b"SCHILY.xattr.";
const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;

/// The PAX records for the next entry. GNU's long names are kept as `path` and `linkpath`.
#[derive(Default)]
struct Records(BTreeMap<Vec<u8>, Vec<u8>>);

/// Succeeds only if the archive has its end marker, and `input` then ends without an error.
pub fn read(input: &mut dyn Read, visit: &mut Visitor<'_>) -> io::Result<()> {
    let mut records = Records::default();
    loop {
        let mut block = [0; BLOCK_BYTES];
        input.read_exact(&mut block)?;
        if block == [0; BLOCK_BYTES] {
            return io::copy(input, &mut io::sink()).map(drop);
        }
        let header = Header::from_byte_slice(&block);
        let mut size = header.entry_size()?;
        match header.entry_type() {
            EntryType::XHeader => records.add_pax(&read_extension(input, size)?).ok_or_else(|| invalid("a record"))?,
            EntryType::GNULongName => records.add_name("path", read_extension(input, size)?),
            EntryType::GNULongLink => records.add_name("linkpath", read_extension(input, size)?),
            _ => {
                let entry = std::mem::take(&mut records).entry(header)?;
                size = entry.size();
                let mut content = Read::take(&mut *input, size);
                visit(entry, &mut content)?;
                io::copy(&mut content, &mut io::sink())?;
            }
        }
        let padding = size.next_multiple_of(BLOCK_BYTES as u64) - size;
        input.read_exact(&mut [0; BLOCK_BYTES][..padding as usize])?;
    }
}

fn read_extension(input: &mut dyn Read, size: u64) -> io::Result<Vec<u8>> {
    if size > MAX_EXTENSION_BYTES {
        return Err(io::Error::other("a file has more than 1 MiB of extended attributes"));
    }
    let mut data = vec![0; size as usize];
    input.read_exact(&mut data)?;
    Ok(data)
}

impl Records {
    /// Each is `LENGTH KEY=VALUE\n`.
    fn add_pax(&mut self, mut data: &[u8]) -> Option<()> {
        while !data.is_empty() {
            let space = data.iter().position(|byte| *byte == b' ')?;
            let (record, rest) = data.split_at_checked(parse(&data[..space])?)?;
            let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
            let equals = pair.iter().position(|byte| *byte == b'=')?;
            self.0.insert(pair[..equals].to_vec(), pair[equals + 1..].to_vec());
            data = rest;
        }
        Some(())
    }

    fn add_name(&mut self, key: &str, mut name: Vec<u8>) {
        name.pop_if(|byte| *byte == 0);
        self.0.insert(key.into(), name);
    }

    fn get(&self, key: &str) -> Option<&[u8]> {
        self.0.get(key.as_bytes()).map(Vec::as_slice)
    }

    fn number<T: FromStr + TryFrom<u64>>(&self, key: &str, in_header: io::Result<u64>) -> io::Result<T> {
        let number = match self.get(key) {
            Some(text) => parse(text),
            None => T::try_from(in_header?).ok(),
        };
        number.ok_or_else(|| invalid(key))
    }

    fn entry(&self, header: &Header) -> io::Result<Entry> {
        let path = relative(self.get("path").unwrap_or(&header.path_bytes()));
        let link_in_header = header.link_name_bytes().unwrap_or_default();
        let link = self.get("linkpath").unwrap_or(&link_in_header);
        let device = || {
            let major = header.device_major()?.unwrap_or_default();
            io::Result::Ok(makedev(major.into(), header.device_minor()?.unwrap_or_default().into()))
        };
        let kind = match header.entry_type() {
            EntryType::Regular => Kind::File(self.number("size", header.entry_size())?),
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink(OsStr::from_bytes(link).to_owned()),
            EntryType::Link => Kind::HardLink(relative(link)),
            EntryType::Fifo => Kind::Fifo,
            EntryType::Char => Kind::CharDevice(device()?),
            EntryType::Block => Kind::BlockDevice(device()?),
            _ => return Err(invalid(&format!("the type of {path:?}"))),
        };
        let mtime = match self.get("mtime") {
            Some(text) => parse_time(text).ok_or_else(|| invalid("mtime"))?,
            None => (header.mtime()?.cast_signed(), 0),
        };
        Ok(Entry {
            path,
            kind,
            mode: header.mode()? & 0o7777,
            uid: self.number("uid", header.uid())?,
            gid: self.number("gid", header.gid())?,
            mtime,
            xattrs: self.xattrs(),
            version: None,
        })
    }

    fn xattrs(&self) -> Vec<(String, Vec<u8>)> {
        let all = self.0.iter().filter_map(|(key, value)| {
            // GNU tar escapes these two characters.
            let name = xattr_name::encode(key.strip_prefix(XATTR_PREFIX)?).replace("%3D", "=").replace("%25", "%");
            Some((name, value.clone()))
        });
        all.filter(|(name, _)| xattr_name::is_portable(name)).collect()
    }
}

/// Removes the leading `./`. The node refuses a path that leads out of the volume.
fn relative(path: &[u8]) -> OsString {
    let components = Path::new(OsStr::from_bytes(path)).components();
    PathBuf::from_iter(components.filter(|it| *it != Component::CurDir)).into()
}

/// Parses decimal seconds into seconds and non-negative nanoseconds.
fn parse_time(text: &[u8]) -> Option<(i64, i64)> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    let nanoseconds = i64::from(format!("{fraction:0<9.9}").parse::<u32>().ok()?);
    if text.starts_with('-') && nanoseconds > 0 {
        return Some((seconds.checked_sub(1)?, NANOSECONDS_PER_SECOND - nanoseconds));
    }
    Some((seconds, nanoseconds))
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn invalid(part: &str) -> io::Error {
    io::Error::other(format!("cannot read {part} in the archive of the reader pod's tar"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use files::compare::Comparison;

    use super::*;

    const CREATE_FILES: &str = r#"
        long=$(printf 'x%.0s' $(seq 200))
        mkdir -p "dir/$long" && printf data >"dir/$long/new
line" && printf text >"$(printf 'caf\351')" && : >empty && chmod 4751 empty
        ln "dir/$long/new
line" hard && ln -s "dir/$long" soft && mkfifo fifo && touch -d '1969-12-31 23:59:58.25 UTC' fifo"#;

    fn archive(dir: &Path, format: &str) -> Vec<u8> {
        let output = Command::new("tar").args(["-cf", "-", format, "."]).current_dir(dir).env("LC_ALL", "C").output();
        output.ok().filter(|output| output.status.success()).expect("an archive").stdout
    }

    #[test]
    fn entries_equal_the_files_and_a_cut_archive_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(Command::new("sh").args(["-ec", CREATE_FILES]).current_dir(&dir).status().expect("run").success());
        for format in ["--format=posix", "--format=gnu"] {
            let archive = archive(dir.path(), format);
            let mut comparison = Comparison::new(dir.path()).expect("opened");
            read(&mut &archive[..], &mut |entry, content| comparison.check(&entry, content)).expect(format);
            assert_eq!(comparison.finish().expect(format), 8);

            let end = archive.iter().rposition(|byte| *byte != 0).expect("data");
            for length in (0..end).step_by(BLOCK_BYTES / 2) {
                assert!(read(&mut &archive[..length], &mut |_, _| Ok(())).is_err(), "{format} {length}");
            }
        }
    }

    #[test]
    fn records_override_the_header() {
        let mut records = Records::default();
        let pax = b"31 SCHILY.xattr.user.a%3Db=\n\n\n\n35 SCHILY.xattr.security.selinux=x\n18 uid=3000000000\n\
            19 size=9000000000\n15 mtime=-1.25\n";
        records.add_pax(pax).expect("valid");
        let mut header = Header::new_ustar();
        header.set_mode(0o600);
        header.set_gid(7);
        let entry = records.entry(&header).expect("an entry");
        assert_eq!(entry.xattrs, [("user.a=b".to_owned(), b"\n\n\n".to_vec())]);
        assert_eq!((entry.uid, entry.gid, entry.size()), (3_000_000_000, 7, 9_000_000_000));
        assert_eq!(entry.mtime, (-2, 750_000_000));
        for invalid in [&b"0 a=b\n"[..], b"9 a=b\n", b"5 ab\n", b"a=b"] {
            assert_eq!(records.add_pax(invalid), None);
        }
    }
}
