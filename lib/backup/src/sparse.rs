//! Stores a sparse file without its holes. Pure.
//!
//! restic's format has no holes: each 16 KiB of zeros costs a chunk ID. So the file is stored as a tar archive in GNU's
//! sparse format 1.0, which `tar -x` unpacks after a restore with restic.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
};

use tar::{EntryType, Header};

/// The extended attribute that marks such a file. Its value is the file's size and the position of the map. No file
/// system accepts the name, so a reader that ignores the mark fails to restore the archive. restic skips it.
pub const MARK: &str = "minik8s.sparse-file-needs-a-later-release";
const MEMBER_NAME: &str = "sparse-file";
const TAR_BLOCK_BYTES: usize = 512;
/// The data begins at a chunk boundary, so that a longer map does not change its chunks.
const ALIGNMENT_BYTES: usize = 16 << 10;
/// The 20 digits of a `u64`, and a line break.
const MAX_LINE_BYTES: u64 = 21;

/// What surrounds a file's data in the archive.
pub struct Archive {
    pub header: Vec<u8>,
    pub trailer: Vec<u8>,
    /// The value of [`MARK`].
    pub mark: Vec<u8>,
}

impl Archive {
    pub fn of(size: u64, extents: &[Range<u64>]) -> Archive {
        let final_hole = extents.last().is_none_or(|last| last.end < size).then_some(size..size);
        let mut map = format!("{}\n", extents.len() + usize::from(final_hole.is_some())).into_bytes();
        for extent in extents.iter().chain(&final_hole) {
            map.extend(format!("{}\n{}\n", extent.start, extent.end - extent.start).bytes());
        }
        map.resize(map.len().next_multiple_of(TAR_BLOCK_BYTES), 0);

        let data_bytes = data_bytes(extents);
        let member_bytes = map.len() as u64 + data_bytes;
        let map_offset = (3 * TAR_BLOCK_BYTES + map.len()).next_multiple_of(ALIGNMENT_BYTES) - map.len();
        let records_bytes = map_offset - 2 * TAR_BLOCK_BYTES;
        let mut records = [
            pax_record("GNU.sparse.major=1"),
            pax_record("GNU.sparse.minor=0"),
            pax_record(&format!("GNU.sparse.name={MEMBER_NAME}")),
            pax_record(&format!("GNU.sparse.realsize={size}")),
            pax_record(&format!("size={member_bytes}")),
        ]
        .concat();
        let padding = records_bytes - records.len();
        records += &format!("{:width$}\n", format!("{padding} comment="), width = padding - 1);

        let header = [
            tar_header(EntryType::XHeader, records_bytes as u64),
            records.into_bytes(),
            tar_header(EntryType::Regular, member_bytes),
            map,
        ];
        let last_block = (data_bytes % TAR_BLOCK_BYTES as u64) as usize;
        let trailer = vec![0; (TAR_BLOCK_BYTES - last_block) % TAR_BLOCK_BYTES + 2 * TAR_BLOCK_BYTES];
        Archive { header: header.concat(), trailer, mark: format!("{size} {map_offset}").into_bytes() }
    }
}

/// Returns the size of the file that has this value of [`MARK`].
pub fn file_size(mark: &[u8]) -> Option<u64> {
    str::from_utf8(mark).ok()?.split_once(' ')?.0.parse().ok()
}

/// Reads an archive up to its data. Returns the file's size and extents, or `None` if the archive is not valid.
pub fn read_header(mark: &[u8], archive: &mut dyn BufRead) -> Option<(u64, Vec<Range<u64>>)> {
    let (size, map_offset) = str::from_utf8(mark).ok()?.split_once(' ')?;
    let size = size.parse().ok()?;
    skip(archive, map_offset.parse().ok()?)?;
    let mut map_bytes = 0;
    let mut number = || {
        let mut line = String::new();
        map_bytes += Read::take(&mut *archive, MAX_LINE_BYTES).read_line(&mut line).ok()?;
        line.trim_end().parse::<u64>().ok()
    };
    let mut extents = Vec::new();
    for _ in 0..number()? {
        let start = number()?;
        extents.push(start..start.checked_add(number()?)?);
    }
    extents.pop_if(|last| last.is_empty());
    skip(archive, (map_bytes.next_multiple_of(TAR_BLOCK_BYTES) - map_bytes) as u64)?;
    are_valid(size, &extents).then_some((size, extents))
}

pub fn are_valid(size: u64, extents: &[Range<u64>]) -> bool {
    extents.iter().all(|extent| extent.start < extent.end && extent.end <= size)
        && extents.windows(2).all(|pair| pair[0].end <= pair[1].start)
        && i64::try_from(size).is_ok()
}

pub fn data_bytes(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

fn skip(input: &mut dyn BufRead, bytes: u64) -> Option<()> {
    (io::copy(&mut Read::take(input, bytes), &mut io::sink()).ok()? == bytes).then_some(())
}

/// A record begins with its own length, which has two digits for all of ours.
fn pax_record(text: &str) -> String {
    format!("{} {text}\n", text.len() + "00 \n".len())
}

fn tar_header(entry_type: EntryType, size: u64) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.as_old_mut().name[..MEMBER_NAME.len()].copy_from_slice(MEMBER_NAME.as_bytes());
    header.set_entry_type(entry_type);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size);
    header.set_cksum();
    header.as_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[test]
    fn archive_is_read_by_us_and_by_tar() {
        let many = Vec::from_iter((0..2000).map(|index| index * 1024..index * 1024 + 512));
        for (size, extents) in [(9000, Vec::new()), (9000, vec![0..512, 8192..9000]), (3 << 20, many)] {
            let Archive { header, trailer, mark } = Archive::of(size, &extents);
            assert_eq!(header.len() % ALIGNMENT_BYTES, 0);
            let mut rest = &header[..];
            assert_eq!(read_header(&mark, &mut rest), Some((size, extents.clone())));
            assert!(rest.is_empty());

            let dir = tempfile::tempdir().unwrap();
            let data = vec![7; data_bytes(&extents) as usize];
            fs::write(dir.path().join("archive"), [header, data, trailer].concat()).unwrap();
            assert!(Command::new("tar").args(["-xf", "archive"]).current_dir(&dir).status().unwrap().success());
            let mut expected = vec![0; size as usize];
            extents.iter().for_each(|extent| expected[extent.start as usize..extent.end as usize].fill(7));
            assert!(fs::read(dir.path().join("sparse-file")).unwrap() == expected, "{size}");
        }
    }
}
