//! Tokio's `spawn_blocking`, compiled once. Tokio's own is compiled for each closure, to 11 kB of unoptimized code.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Resolves to the result of [`spawn_blocking`], or to an error after a panic. Dropping it does not stop the work.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

/// Starts `work` on the runtime's pool of blocking threads, whether or not the result is awaited.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    let handle = spawn_boxed(Box::new(move || -> AnyOutput { Box::new(work()) }));
    BlockingTask { handle, output: PhantomData }
}

fn spawn_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.handle).poll(context))?;
        Poll::Ready(Ok(*output.downcast::<T>().expect("the work returns this type")))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn returns_the_result_or_the_panic() {
        assert_eq!(spawn_blocking(|| "done").await.expect("no panic"), "done");
        let error = spawn_blocking::<()>(|| panic!("failed")).await.expect_err("a panic");
        assert_eq!(error.into_panic().downcast_ref::<&str>(), Some(&"failed"));
    }

    #[tokio::test]
    async fn runs_without_being_awaited() {
        let (sender, receiver) = oneshot::channel();
        drop(spawn_blocking(move || sender.send(7)));
        assert_eq!(receiver.await, Ok(7));
    }
}
