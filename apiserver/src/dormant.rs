//! Something that waits is asked again only when it has been woken itself.
//!
//! A task is polled as a whole, whatever has woken it. For each event a connection asks a watch three times, and each time
//! the watch would ask its timer, the server's stop and the store, under locks that all watches share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

pub struct Dormant {
    bell: Arc<Bell>,
    /// Rings the bell.
    waker: Waker,
}

struct Bell {
    has_rung: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl Dormant {
    pub fn new() -> Dormant {
        let bell = Arc::new(Bell { has_rung: AtomicBool::new(true), task: AtomicWaker::new() });
        Dormant { waker: bell.clone().into(), bell }
    }

    /// What `poll` says, unless it has said to wait and has not been woken since.
    pub fn poll<T>(&self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // Before the look, so that no ring in between is lost.
        self.bell.task.register(cx.waker());
        if !self.bell.has_rung.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let polled = poll(&mut Context::from_waker(&self.waker));
        if polled.is_ready() {
            self.bell.has_rung.store(true, Ordering::Release);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::poll_fn};

    use futures_util::FutureExt;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn only_what_was_woken_is_asked() {
        let (to, mut from) = mpsc::unbounded_channel();
        let (dormant, asked) = (Dormant::new(), Cell::new(0));
        let mut next = poll_fn(|cx| {
            dormant.poll(cx, |cx| {
                asked.set(asked.get() + 1);
                from.poll_recv(cx)
            })
        });
        assert_eq!(((&mut next).now_or_never(), (&mut next).now_or_never(), asked.get()), (None, None, 1));
        // It is sent while this task waits, which has to be woken for it.
        tokio::spawn(async move { [1, 2].map(|number| to.send(number)) });
        assert_eq!([(&mut next).await, (&mut next).await, (&mut next).await], [Some(1), Some(2), None]);
        assert_eq!(asked.get(), 4);
    }
}
