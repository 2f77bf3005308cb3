//! Flags of `minik8s install`.

use std::{ffi::OsString, time::Duration};

use clap::{Args, FromArgMatches};

use super::values::duration;

#[derive(Args, Debug)]
#[command(override_usage = "minik8s install [server|agent] [OPTIONS] [FLAGS]...")]
pub struct Install {
    /// Print the files that would be written, without their secrets, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// How long to wait until the service is ready. 0 does not wait. Defaults to 5m.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// `server` or `agent`, and then flags of that command, which are saved in /etc/minik8s/config.yaml. Defaults to
    /// what is installed, or else to `server`. A new server also runs a node, unless --disable-agent is given.
    #[arg(value_name = "FLAGS", allow_hyphen_values = true, trailing_var_arg = true)]
    pub args: Vec<OsString>,
}

impl Install {
    /// Takes this command's own options out of `args`, where clap leaves those that follow the first argument.
    pub fn parse_trailing_options(self) -> Result<Install, clap::Error> {
        let (mut own, mut args) = (Vec::new(), Vec::new());
        let mut remaining = self.args.into_iter();
        while let Some(arg) = remaining.next() {
            match arg.to_str().unwrap_or_default() {
                "--dry-run" | "--help" | "-h" => own.push(arg),
                "--timeout" => own.extend([arg].into_iter().chain(remaining.next())),
                text if text.starts_with("--timeout=") => own.push(arg),
                _ => args.push(arg),
            }
        }
        let command = Install::augment_args(clap::Command::new("install").no_binary_name(true));
        let trailing = Install::from_arg_matches(&command.try_get_matches_from(own)?)?;
        Ok(Install { dry_run: self.dry_run || trailing.dry_run, timeout: trailing.timeout.or(self.timeout), args })
    }
}
