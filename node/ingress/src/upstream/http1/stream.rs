//! Adapts a backend's byte stream so that hyper reads responses that it would otherwise lose.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::upstream::pool::Stream;

pub struct BackendStream {
    stream: Box<dyn Stream>,
    state: State,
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
    pub fn new(stream: Box<dyn Stream>) -> BackendStream {
        BackendStream { stream, state: State::New }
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
        match ready!(Pin::new(&mut self.stream).poll_read(context, buffer)) {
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
