//! SPDY header blocks: string pairs in one zlib stream per connection, with a preset dictionary.

use bytes::Buf;
use flate2::{Decompress, FlushDecompress};

use super::Malformed;

/// A client's headers are some tens of bytes.
const MAX_BLOCK_BYTES: usize = 16 << 10;

/// The space-separated words that begin the dictionary, where each gets a length prefix. `\u{a0}` stands for a space
/// inside a word. [`DICTIONARY_TAIL`] follows as it is.
const DICTIONARY_WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding content-language \
    content-length content-location content-md5 content-range content-type date etag expect expires from host if-match \
    if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
    proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
    user-agent vary via warning www-authenticate method get status 200\u{a0}OK version HTTP/1.1 url public set-cookie \
    keep-alive origin";
const DICTIONARY_TAIL: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden\
    404 Not Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug \
    Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,\
    application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,sdch\
    charset=utf-8charset=iso-8859-1,utf-,*,enq=0.";
/// The dictionary's Adler-32 checksum, by which a zlib stream identifies it.
const DICTIONARY_ID: [u8; 4] = [0xe3, 0xc6, 0xa7, 0xc2];

/// Empty header blocks, for the first and for later replies: a stored zero count followed by a sync flush.
pub(super) const FIRST_EMPTY_BLOCK: &[u8] =
    &[0x78, 0xbb, 0xe3, 0xc6, 0xa7, 0xc2, 0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
pub(super) const NEXT_EMPTY_BLOCK: &[u8] = &[0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

fn dictionary() -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in DICTIONARY_WORDS.split(' ') {
        let word = word.replace('\u{a0}', " ");
        bytes.extend((word.len() as u32).to_be_bytes());
        bytes.extend(word.bytes());
    }
    bytes.extend(DICTIONARY_TAIL.bytes());
    bytes
}

/// The decompressor, created with the first block.
#[derive(Default)]
pub(super) struct Inflater(Option<Decompress>);

impl Inflater {
    pub fn headers(&mut self, block: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
        let plain = match &mut self.0 {
            Some(stream) => inflate(stream, block)?,
            None => {
                let [method, flags, a, b, c, d, rest @ ..] = block else { return Err(BAD_DICTIONARY) };
                // The zlib header must declare deflate (method 8) and a preset dictionary (FDICT, 0x20).
                if method & 0x0f != 8 || flags & 0x20 == 0 || [*a, *b, *c, *d] != DICTIONARY_ID {
                    return Err(BAD_DICTIONARY);
                }
                // Raw deflate cannot name a dictionary, so prime the window by inflating it as a stored block.
                let mut stream = Decompress::new(false);
                let dictionary = dictionary();
                let length = (dictionary.len() as u16).to_le_bytes();
                // A stored block begins with a zero byte, its length, and the complement of the length.
                let mut stored = vec![0, length[0], length[1], !length[0], !length[1]];
                stored.extend(dictionary);
                inflate(&mut stream, &stored)?;
                inflate(self.0.insert(stream), rest)?
            }
        };
        parse_pairs(&plain)
    }
}

const BAD_DICTIONARY: Malformed = Malformed("compressed headers do not begin with SPDY/3's dictionary");

fn inflate(stream: &mut Decompress, mut block: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut plain = Vec::new();
    let mut chunk = [0; 2048];
    loop {
        let (before_in, before_out) = (stream.total_in(), stream.total_out());
        stream
            .decompress(block, &mut chunk, FlushDecompress::Sync)
            .map_err(|_| Malformed("headers cannot be decompressed"))?;
        // Both are at most as long as the slices just given.
        let (consumed, produced) =
            ((stream.total_in() - before_in) as usize, (stream.total_out() - before_out) as usize);
        block = &block[consumed..];
        plain.extend_from_slice(&chunk[..produced]);
        if plain.len() > MAX_BLOCK_BYTES {
            return Err(Malformed("headers are too long"));
        }
        if block.is_empty() && produced < chunk.len() {
            return Ok(plain);
        }
        if consumed == 0 && produced == 0 {
            return Err(Malformed("the stream of headers has ended"));
        }
    }
}

fn parse_pairs(mut plain: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
    let count = plain.try_get_u32().map_err(|_| TRUNCATED)?;
    // Each pair consumes input, so the block's length bounds the count.
    let mut pairs = Vec::new();
    for _ in 0..count {
        pairs.push((read_string(&mut plain)?, read_string(&mut plain)?));
    }
    Ok(pairs)
}

const TRUNCATED: Malformed = Malformed("a block of headers is cut off");

fn read_string(plain: &mut &[u8]) -> Result<String, Malformed> {
    let length = plain.try_get_u32().map_err(|_| TRUNCATED)? as usize;
    let (text, rest) = plain.split_at_checked(length).ok_or(TRUNCATED)?;
    *plain = rest;
    String::from_utf8(text.to_vec()).map_err(|_| Malformed("a header is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dictionary_matches_its_checksum() {
        let (a, b) = dictionary().iter().fold((1u32, 0u32), |(a, b), byte| {
            let a = (a + u32::from(*byte)) % 65521;
            (a, (a + b) % 65521)
        });
        assert_eq!((b << 16 | a).to_be_bytes(), DICTIONARY_ID);
    }

    #[test]
    fn our_own_blocks_are_empty() {
        let mut inflater = Inflater::default();
        assert_eq!(inflater.headers(FIRST_EMPTY_BLOCK), Ok(vec![]));
        assert_eq!(inflater.headers(NEXT_EMPTY_BLOCK), Ok(vec![]));
        assert_eq!(inflater.headers(NEXT_EMPTY_BLOCK), Ok(vec![]));
    }

    #[test]
    fn rejects_malformed_blocks() {
        // Wraps `plain` as a first block: the 6-byte zlib header, a stored (uncompressed) block, and a sync flush.
        let stored = |plain: &[u8]| {
            let length = (plain.len() as u16).to_le_bytes();
            let mut block = FIRST_EMPTY_BLOCK[..6].to_vec();
            block.extend([0, length[0], length[1], !length[0], !length[1]]);
            block.extend(plain);
            block.extend([0, 0, 0, 0xff, 0xff]);
            block
        };
        for (block, expected) in [
            (vec![], BAD_DICTIONARY),
            (vec![0x78, 0x9c, 1, 2, 3, 4, 5], BAD_DICTIONARY),
            (vec![0x78, 0xbb, 0xe3, 0xc6, 0xa7, 0xc2, 0xff, 0xff], Malformed("headers cannot be decompressed")),
            (stored(&[0, 0, 0]), TRUNCATED),
            (stored(&[0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, b'a']), TRUNCATED),
            (stored(&[0xff, 0xff, 0xff, 0xff]), TRUNCATED),
            (stored(&[0, 0, 0, 1, 0, 0, 0, 1, 0xff, 0, 0, 0, 0]), Malformed("a header is not UTF-8")),
            (stored(&[0; MAX_BLOCK_BYTES + 1]), Malformed("headers are too long")),
        ] {
            assert_eq!(Inflater::default().headers(&block), Err(expected), "{block:?}");
        }
    }
}
