//! Signal handling: the first signal starts a graceful shutdown, and the second exits immediately.

use std::time::{Duration, Instant};

use reporting::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A terminal or systemd signals all processes of an isolated development cluster, and two of them forward the signal.
/// The copies that arrive within this time count as one.
const FORWARDING_TIME: Duration = Duration::from_secs(1);

/// Waits for SIGTERM, SIGINT or SIGHUP. A further signal then exits the process immediately.
pub async fn shutdown_requested() -> Result<()> {
    let mut signals = Signals::new()?;
    signals.next().await;
    let first = Instant::now();
    tokio::spawn(async move {
        signals.next().await;
        while host::isolation::is_isolated() && first.elapsed() < FORWARDING_TIME {
            signals.next().await;
        }
        std::process::exit(1);
    });
    Ok(())
}

struct Signals {
    term: Signal,
    interrupt: Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<Signal>,
}

impl Signals {
    fn new() -> Result<Signals> {
        let hangup = (!is_ignored(SignalKind::hangup())).then(|| signal(SignalKind::hangup()));
        Ok(Signals {
            term: signal(SignalKind::terminate()).context("listen for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("listen for SIGINT")?,
            hangup: hangup.transpose().context("listen for SIGHUP")?,
        })
    }

    async fn next(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Whether this process ignores a signal, which must not be a real-time one.
fn is_ignored(kind: SignalKind) -> bool {
    let ignored = procfs::process::Process::myself().and_then(|it| it.stat()).map_or(0, |stat| stat.sigignore);
    // Bit N - 1 of the mask stands for signal N.
    ignored >> (kind.as_raw_value() - 1) & 1 == 1
}
