//! Detects and undoes the compression of an archive.

use std::io::{self, BufRead, BufReader, Read};

use super::BUFFER_BYTES;
use crate::{tar_entries::TarEntries, zstd};

/// Whether the data starts with a tar header, after decompression.
pub fn is_tar(source: impl Read) -> io::Result<bool> {
    Ok(matches!(TarEntries::new(decompressed(source)?).next(), Ok(Some(_))))
}

/// Detects gzip, zstd or no compression by magic bytes, and rejects bzip2, xz and lz4.
pub fn decompressed<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    let head = source.fill_buf()?;
    Ok(match head {
        // gzip.
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(source)),
        // A zstd frame, or a skippable one.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Box::new(zstd::Reader::new(source)?),
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
        | [0xfd, b'7', b'z', b'X', b'Z', ..]
        | [4, 0x22, 0x4d, 0x18, ..] => {
            return Err(io::Error::other(
                "the layer is compressed with bzip2, xz or lz4; only gzip and zstd are supported",
            ));
        }
        _ => Box::new(source),
    })
}
