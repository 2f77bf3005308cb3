//! The web console of `minik8s dev`. Its login URL grants the admin's rights, so it is kept out of shared logs.

use std::{
    io::{IsTerminal, stdin, stdout},
    path::Path,
    sync::{Arc, OnceLock},
};

use admin_client::AdminClient;
use anyhow::Result;
use console_server::Console;
use netdata::dev::network::Network;
use nix::{
    libc::{S_IFMT, S_IFREG, S_IRGRP, S_IROTH},
    sys::stat::fstat,
};
use reporting::one_line;

use crate::cli::{flags::When, login_url};

pub struct DevConsole {
    when: When,
    /// The command that serves another console for this cluster.
    command: String,
    host: Network,
    /// Outlives restarts of the control plane, so that open tabs stay logged in.
    started: OnceLock<Result<Arc<Console>>>,
}

impl DevConsole {
    pub fn new(when: When, command: String, host: Network) -> DevConsole {
        DevConsole { when, command, host, started: OnceLock::new() }
    }

    /// Starts the console if its URL may be shown, and returns the lines to print.
    pub fn announce(&self, data_dir: &Path, is_output_private: bool) -> String {
        let command = &self.command;
        match self.when {
            When::Never => return String::new(),
            When::Auto if !is_output_private => {
                return format!(
                    "console: run `{command}`\n  Pipes and shared logs get a login URL only with --console always.\n"
                );
            }
            When::Auto | When::Always => {}
        }
        // Any other input may belong to the script that has started the cluster.
        let is_interactive = stdin().is_terminal() && stdout().is_terminal();
        let started = self.started.get_or_init(|| {
            let admin = AdminClient::of_server(data_dir)?;
            let console = Console::start(admin, data_dir.to_owned(), &self.host, None)?;
            if is_interactive {
                login_url::print_on_enter(console.clone());
            }
            Ok(console)
        });
        let renewal = if is_interactive { "press Enter".to_owned() } else { format!("run `{command}`") };
        match started {
            Ok(console) => format!(
                "console: {}\n  The URL works once, within a minute. For a new one, {renewal}.\n",
                console.login_url()
            ),
            Err(error) => format!("console: {}\n", one_line(error)),
        }
    }
}

/// Whether standard output is a terminal, or a file that only its owner can read. A pipe may lead to any log.
pub fn is_output_private() -> bool {
    stdout().is_terminal() || fstat(stdout()).is_ok_and(|file| file.st_mode & (S_IFMT | S_IRGRP | S_IROTH) == S_IFREG)
}
