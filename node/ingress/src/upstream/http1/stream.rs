//! Adapts a backend's byte stream so that hyper reads responses that it would otherwise lose or reject, and so that a
//! query is sent as the client wrote it.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use http::request::Parts;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{listener::request_target::RawQuery, upstream::pool::Stream};

const STATUS_CODE_OFFSET: usize = "HTTP/1.1 ".len();

pub struct BackendStream {
    stream: Box<dyn Stream>,
    state: State,
    exchange: Arc<Mutex<Exchange>>,
}

/// The corrections that the current request and its response still need.
#[derive(Default)]
pub struct Exchange {
    /// The start of the request line as hyper writes it, and what remains to be sent in its place.
    request_line: Option<(String, Vec<u8>)>,
    /// How many bytes are yet to be read before the status code.
    before_status_code: Option<usize>,
}

impl Exchange {
    pub fn new(request: &Parts) -> Exchange {
        let request_line = request.extensions.get::<RawQuery>().and_then(|query| {
            let line = format!("{} {}", request.method, request.uri.path_and_query()?);
            let raw = query.restore(&line)?;
            Some((line, raw))
        });
        Exchange { request_line, before_status_code: Some(STATUS_CODE_OFFSET) }
    }

    /// Removes extra spaces before the status code. Returns how many bytes are left.
    fn trim_status_line(&mut self, bytes: &mut [u8]) -> usize {
        let Some(before) = self.before_status_code else { return bytes.len() };
        // hyper skips empty lines before the status line.
        let is_leading_break = |byte: &&u8| before == STATUS_CODE_OFFSET && matches!(byte, b'\r' | b'\n');
        let before = before + bytes.iter().take_while(is_leading_break).count();
        let start = before.min(bytes.len());
        let spaces = bytes[start..].iter().take_while(|byte| **byte == b' ').count();
        self.before_status_code = (start + spaces == bytes.len()).then_some(before - start);
        if spaces > 0 {
            bytes.copy_within(start + spaces.., start);
        }
        bytes.len() - spaces
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Reads wait for the first write. Some backends respond as soon as they accept a connection, and hyper rejects a
    /// response that precedes its request.
    New,
    Open,
    /// Writes are discarded. hyper stops at a write error, but the backend may have sent a response, such as a 413,
    /// before it closed the connection. The end of the stream follows that response, so the connection is not reused.
    WriteFailed,
}

impl BackendStream {
    pub fn new(stream: Box<dyn Stream>, exchange: Arc<Mutex<Exchange>>) -> BackendStream {
        BackendStream { stream, state: State::New, exchange }
    }

    pub fn into_inner(self) -> Box<dyn Stream> {
        self.stream
    }

    /// Polls a write operation. Returns `None` if it, or an earlier one, failed.
    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<Option<T>> {
        if self.state == State::WriteFailed {
            return Poll::Ready(None);
        }
        let result = ready!(operation(Pin::new(&mut *self.stream), context));
        if result.is_err() {
            self.state = State::WriteFailed;
        }
        Poll::Ready(result.ok())
    }

    fn allow_reads(&mut self, context: &Context<'_>) {
        if self.state == State::New {
            self.state = State::Open;
            // A read that returned `Pending` in `State::New` registered no waker. The same task reads and writes, so
            // wake it to retry that read.
            context.waker().wake_by_ref();
        }
    }
}

impl AsyncRead for BackendStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.state == State::New {
            return Poll::Pending;
        }
        let start = buffer.filled().len();
        match ready!(Pin::new(&mut self.stream).poll_read(context, buffer)) {
            Ok(()) if buffer.filled().len() > start => {
                let length = self.exchange.lock().trim_status_line(&mut buffer.filled_mut()[start..]);
                buffer.set_filled(start + length);
                if length > 0 {
                    return Poll::Ready(Ok(()));
                }
                // An empty read would mean the end of the stream.
                context.waker().wake_by_ref();
                Poll::Pending
            }
            // Many backends omit TLS close_notify. Truncation is still detected if the response has a length or chunks.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}

impl AsyncWrite for BackendStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.allow_reads(context);
        let request_line = self.exchange.lock().request_line.take();
        if let Some((line, mut raw)) = request_line
            && slices.first().is_some_and(|head| head.starts_with(line.as_bytes()))
        {
            while !raw.is_empty() {
                match self.poll_output(context, |stream, context| stream.poll_write(context, &raw)) {
                    Poll::Ready(Some(0)) => return Poll::Ready(Ok(0)),
                    Poll::Ready(written) => drop(raw.drain(..written.unwrap_or(raw.len()))),
                    Poll::Pending => {
                        self.exchange.lock().request_line = Some((line, raw));
                        return Poll::Pending;
                    }
                }
            }
            return Poll::Ready(Ok(line.len()));
        }
        let written = ready!(self.poll_output(context, |stream, context| stream.poll_write_vectored(context, slices)));
        Poll::Ready(Ok(written.unwrap_or_else(|| slices.iter().map(|slice| slice.len()).sum())))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, |stream, context| stream.poll_flush(context)).map(|_| Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, |stream, context| stream.poll_shutdown(context)).map(|_| Ok(()))
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_only_extra_spaces_before_the_status_code() {
        for (sent, expected) in [
            ("HTTP/1.1   200  OK", "HTTP/1.1 200  OK"),
            ("\nHTTP/1.1 200 OK", "\nHTTP/1.1 200 OK"),
            ("\r\nHTTP/1.1  200 OK", "\r\nHTTP/1.1 200 OK"),
        ] {
            let mut exchange = Exchange { request_line: None, before_status_code: Some(STATUS_CODE_OFFSET) };
            let mut bytes = sent.as_bytes().to_vec();
            let length = exchange.trim_status_line(&mut bytes);
            assert_eq!(&bytes[..length], expected.as_bytes(), "{sent:?}");
        }
    }
}
