//! Prints the console's login URLs on request.

use std::{io::BufRead, os::fd::AsFd, sync::Arc, time::Duration};

use console_server::Console;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{SigSet, Signal},
};

use super::output::outln;

/// How often a background job checks whether it may read from the terminal.
const INPUT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Prints a new login URL for each line of standard input.
pub fn print_on_enter(console: Arc<Console>) {
    std::thread::spawn(move || {
        // A read by a background job then fails, instead of stopping the process.
        if SigSet::from(Signal::SIGTTIN).thread_block().is_err() {
            return;
        }
        loop {
            // Waits without reading, since the line may be meant for a credential plugin.
            let _ = poll(&mut [PollFd::new(std::io::stdin().as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
            if console.client().is_logging_in() {
                std::thread::sleep(INPUT_RETRY_INTERVAL);
                continue;
            }
            match std::io::stdin().lock().skip_until(b'\n') {
                Ok(1..) => outln!("{}", console.login_url()),
                Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => std::thread::sleep(INPUT_RETRY_INTERVAL),
                Ok(0) | Err(_) => return,
            }
        }
    });
}
