//! Reads an HTTP/1 response as leniently as the kubelet does.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Bounds the header section, including informational responses. Only one line is in memory at a time.
const MAX_HEAD_BYTES: u64 = 1 << 20;
/// The kubelet reads no more of a body.
const MAX_BODY_BYTES: u64 = 10 << 10;
/// Bounds a chunk's size line with its extensions.
const MAX_CHUNK_LINE_BYTES: u64 = 4096;

pub struct Head {
    pub status: u16,
    pub location: Option<String>,
    pub framing: Framing,
}

/// How the end of a body is marked.
#[derive(Clone, Copy)]
pub enum Framing {
    Length(u64),
    Chunked,
    Close,
}

/// Reads the status line and headers of the final response.
pub async fn read_head(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Head> {
    let mut budget = MAX_HEAD_BYTES;
    loop {
        let head = read_one_head(stream, &mut budget).await?;
        if !matches!(head.status, 100 | 102..200) {
            return Ok(head);
        }
    }
}

pub async fn read_body(stream: &mut (impl AsyncBufRead + Unpin), framing: Framing) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    match framing {
        Framing::Length(length) => append(stream, length, &mut body).await?,
        Framing::Close => match stream.take(MAX_BODY_BYTES).read_to_end(&mut body).await {
            // Many TLS servers close without a `close_notify` alert.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            Ok(_) | Err(_) => {}
        },
        Framing::Chunked => while read_chunk(stream, &mut body).await? {},
    }
    Ok(body)
}

async fn read_one_head(stream: &mut (impl AsyncBufRead + Unpin), budget: &mut u64) -> io::Result<Head> {
    let status_line = read_line(stream, budget).await?;
    let mut words = status_line.split_ascii_whitespace();
    let version = words.next().and_then(|word| word.strip_prefix("HTTP/"));
    let status = words.next().filter(|code| code.len() == 3).and_then(|code| code.parse::<u16>().ok());
    let (version, status) = version.zip(status).ok_or_else(|| malformed("status line"))?;
    let (mut location, mut length, mut is_chunked) = (None, None, false);
    loop {
        let line = read_line(stream, budget).await?;
        if line.is_empty() {
            break;
        }
        // The continuation of a folded header.
        if line.starts_with([' ', '\t']) {
            continue;
        }
        let (name, value) = line.split_once(':').ok_or_else(|| malformed("header line"))?;
        match (name.to_ascii_lowercase().as_str(), value.trim()) {
            (_, "") => {}
            ("location", value) if location.is_none() => location = Some(value.to_owned()),
            ("content-length", value) => {
                let parsed = value.parse::<u64>().ok().filter(|parsed| length.is_none_or(|first| first == *parsed));
                length = Some(parsed.ok_or_else(|| malformed("Content-Length"))?);
            }
            ("transfer-encoding", value) => is_chunked = version != "1.0" && value.eq_ignore_ascii_case("chunked"),
            _ => {}
        }
    }
    let framing = match status {
        100..200 | 204 | 304 => Framing::Length(0),
        _ if is_chunked => Framing::Chunked,
        _ => length.map_or(Framing::Close, Framing::Length),
    };
    Ok(Head { status, location, framing })
}

/// Appends a chunk to `body`. Returns whether to read another.
async fn read_chunk(stream: &mut (impl AsyncBufRead + Unpin), body: &mut Vec<u8>) -> io::Result<bool> {
    let mut budget = MAX_CHUNK_LINE_BYTES;
    let line = read_line(stream, &mut budget).await?;
    let size = line.split(';').next().unwrap_or_default().trim();
    let size = u64::from_str_radix(size, 16).map_err(|_| malformed("chunk size"))?;
    append(stream, size, body).await?;
    if size == 0 || body.len() as u64 == MAX_BODY_BYTES {
        return Ok(false);
    }
    if read_line(stream, &mut budget).await?.is_empty() { Ok(true) } else { Err(malformed("chunk")) }
}

/// Appends exactly `length` bytes, or as many as fit within the limit.
async fn append(stream: &mut (impl AsyncBufRead + Unpin), length: u64, body: &mut Vec<u8>) -> io::Result<()> {
    let length = length.min(MAX_BODY_BYTES - body.len() as u64);
    let read = stream.take(length).read_to_end(body).await?;
    if read as u64 == length { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

/// Reads a line that ends with LF or CRLF, and subtracts its length from `budget`.
async fn read_line(stream: &mut (impl AsyncBufRead + Unpin), budget: &mut u64) -> io::Result<String> {
    let mut line = Vec::new();
    let read = stream.take(*budget).read_until(b'\n', &mut line).await?;
    *budget -= read as u64;
    match line.strip_suffix(b"\n") {
        Some(line) => Ok(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned()),
        None if *budget == 0 => Err(io::Error::other("the HTTP response's headers are too large")),
        None => Err(ErrorKind::UnexpectedEof.into()),
    }
}

fn malformed(part: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("malformed {part} in the HTTP response"))
}
