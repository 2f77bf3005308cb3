//! Keeps one pod from crashing the node's process at every start.
//!
//! A panic ends only a pod's task. A fatal signal, as from a stack overflow or a C library, ends the process, and the
//! next one runs the same pod again. So the signal's handler records the pod whose work the thread was doing, and a pod
//! that has been recorded twice waits before its worker starts.

use std::{
    cell::Cell,
    ffi::{CString, c_int, c_void},
    fs,
    future::poll_fn,
    os::unix::ffi::OsStrExt,
    path::Path,
    ptr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use nix::{
    libc,
    sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction},
};
use utils::BlockingTask;

const FATAL_SIGNALS: [Signal; 5] = [Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGFPE, Signal::SIGILL, Signal::SIGABRT];
/// One crash may have had another cause, such as a lack of memory.
const MIN_CRASHES: usize = 2;
/// Doubles with each further crash, up to 21 hours.
const INITIAL_BACKOFF: Duration = Duration::from_secs(5 * 60);
const MAX_DOUBLINGS: usize = 8;
/// Without a crash for this long, all are forgotten. It exceeds the longest back-off.
const RECORD_LIFETIME: Duration = Duration::from_secs(48 * 3600);

/// The handlers that ours have replaced, in the order of [`FATAL_SIGNALS`].
static PREVIOUS_HANDLERS: OnceLock<[Option<SigAction>; 5]> = OnceLock::new();

thread_local! {
    /// Set during [`PodScope::enter`]. It has no destructor, so a signal handler can read it.
    static CURRENT: Cell<*const PodScope> = const { Cell::new(ptr::null()) };
}

/// The crashes of earlier processes.
pub struct CrashLog {
    path: Option<CString>,
    /// For each crash, a line with the name of the work.
    text: String,
}

/// Marks work as that of one pod. The default marks nothing.
#[derive(Clone, Default)]
pub struct PodScope(Option<Arc<Record>>);

/// Prepared in advance, because a signal handler cannot allocate.
struct Record {
    path: CString,
    line: String,
}

impl CrashLog {
    /// Also installs the signal handlers. Blocks.
    pub fn open(path: &Path) -> CrashLog {
        PREVIOUS_HANDLERS.get_or_init(|| FATAL_SIGNALS.map(install_handler));
        let age = fs::metadata(path).and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_some_and(|age| age > RECORD_LIFETIME) {
            // If it stays, its pods only wait once more.
            let _ = fs::remove_file(path);
        }
        CrashLog {
            path: CString::new(path.as_os_str().as_bytes()).ok(),
            text: fs::read_to_string(path).unwrap_or_default(),
        }
    }

    /// Returns how long the work must wait.
    pub fn backoff(&self, work_name: &str) -> Option<Duration> {
        let doublings = self.text.lines().filter(|line| *line == work_name).count().checked_sub(MIN_CRASHES)?;
        Some(INITIAL_BACKOFF * (1_u32 << doublings.min(MAX_DOUBLINGS)))
    }

    /// `work_name` starts with the UID of a pod.
    pub fn scope(&self, work_name: &str) -> PodScope {
        PodScope(self.path.clone().map(|path| Arc::new(Record { path, line: format!("{work_name}\n") })))
    }
}

impl PodScope {
    /// Returns the scope of the calling code, to pass it on to another task or thread.
    pub fn current() -> PodScope {
        // SAFETY: `enter` borrows the scope for as long as the pointer is set.
        unsafe { CURRENT.get().as_ref() }.cloned().unwrap_or_default()
    }

    pub fn attach<T>(self, mut work: BoxFuture<'static, T>) -> impl Future<Output = T> {
        poll_fn(move |context| self.enter(|| work.poll_unpin(context)))
    }

    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(*const PodScope);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }
        let _restore = Restore(CURRENT.replace(self));
        work()
    }
}

/// Like [`utils::spawn_blocking`], in the caller's scope.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    let scope = PodScope::current();
    utils::spawn_blocking(move || scope.enter(work))
}

fn install_handler(signal: Signal) -> Option<SigAction> {
    // After a stack overflow, only the alternate stack is usable.
    let action = SigAction::new(SigHandler::SigAction(record_crash), SaFlags::SA_ONSTACK, SigSet::empty());
    // SAFETY: the handler makes only async-signal-safe calls.
    unsafe { sigaction(signal, &action) }.ok()
}

/// Records the current pod, and leaves the signal to the previous handler.
extern "C" fn record_crash(number: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: as in `PodScope::current`. The interrupted code is on this thread.
    if let Some(PodScope(Some(record))) = unsafe { CURRENT.get().as_ref() } {
        let flags = libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_CLOEXEC;
        // SAFETY: the path and the line are valid, and a write to the result of a failed `open` only fails too.
        unsafe {
            let file = libc::open(record.path.as_ptr(), flags, 0o600);
            libc::write(file, record.line.as_ptr().cast(), record.line.len());
        }
    }
    // All are restored, because the alternate stack has no room for this handler on top of a previous one that aborts.
    for (signal, previous) in FATAL_SIGNALS.iter().zip(PREVIOUS_HANDLERS.get().into_iter().flatten()) {
        if let Some(previous) = previous {
            // SAFETY: that handler was installed before.
            let _ = unsafe { sigaction(*signal, previous) };
        }
    }
    // A faulting instruction runs again after the return. A signal that was sent, as by a watchdog, would be lost.
    // SAFETY: the kernel passes valid information to a handler of this type.
    if unsafe { (*info).si_code } <= libc::SI_USER {
        let _ = Signal::try_from(number).and_then(raise);
    }
}

#[cfg(test)]
mod tests {
    use std::{env, hint::black_box, os::unix::process::ExitStatusExt, process::Command};

    use super::*;

    const TEST_NAME: &str = "util::crashes::tests::pod_that_crashes_the_process_twice_backs_off";

    fn overflow_stack(depth: u64) -> u64 {
        if black_box(depth) == u64::MAX { 0 } else { black_box(overflow_stack(depth + 1)) + 1 }
    }

    /// Crashes on another thread than the one that entered the scope.
    fn crash(path: &Path, cause: &str) {
        nix::sys::prctl::set_dumpable(false).unwrap();
        let log = CrashLog::open(path);
        log.scope("healthy").enter(|| ());
        let scope = if cause == "no pod" { PodScope::default() } else { log.scope("bad").enter(PodScope::current) };
        let work = || if cause == "overflow" { _ = overflow_stack(0) } else { raise(Signal::SIGFPE).unwrap() };
        std::thread::scope(|threads| _ = threads.spawn(|| scope.enter(work)));
    }

    #[test]
    fn pod_that_crashes_the_process_twice_backs_off() {
        if let (Ok(path), Ok(cause)) = (env::var("CRASH_LOG"), env::var("CRASH_CAUSE")) {
            return crash(Path::new(&path), &cause);
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("crashes");
        for (cause, signal, minutes) in [
            ("overflow", libc::SIGABRT, None),
            ("no pod", libc::SIGFPE, None),
            ("signal", libc::SIGFPE, Some(5)),
            ("signal", libc::SIGFPE, Some(10)),
        ] {
            let mut process = Command::new(env::current_exe().unwrap());
            process.args(["--exact", TEST_NAME]).env("CRASH_LOG", &path).env("CRASH_CAUSE", cause);
            assert_eq!(process.output().unwrap().status.signal(), Some(signal), "{cause}");
            let log = CrashLog::open(&path);
            assert_eq!(log.backoff("bad").map(|delay| delay.as_secs() / 60), minutes, "{cause}");
            assert_eq!(log.backoff("healthy"), None);
        }
    }
}
