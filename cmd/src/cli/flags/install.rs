//! Flags of `minik8s install`.

use std::{ffi::OsString, time::Duration};

use clap::{Arg, Args, Command, FromArgMatches};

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
        let mut command = Install::augment_args(Command::new("install").no_binary_name(true));
        // Adds `--help`.
        command.build();
        let mut own = Vec::new();
        let mut args = Vec::new();
        let mut remaining = self.args.into_iter();
        while let Some(arg) = remaining.next() {
            let text = arg.to_str().unwrap_or_default();
            let Some(option) = command.get_arguments().find(|option| is_option(text, option)) else {
                args.push(arg);
                continue;
            };
            let is_value_next = option.get_action().takes_values() && !text.contains('=');
            own.push(arg);
            if is_value_next {
                own.extend(remaining.next());
            }
        }
        let trailing = Install::from_arg_matches(&command.try_get_matches_from(own)?)?;
        Ok(Install { dry_run: self.dry_run || trailing.dry_run, timeout: trailing.timeout.or(self.timeout), args })
    }
}

/// Whether `text` is the option's `--long`, `--long=VALUE` or `-s`.
fn is_option(text: &str, option: &Arg) -> bool {
    let name = text.split_once('=').map_or(text, |(name, _)| name);
    option.get_long().is_some_and(|long| name == format!("--{long}"))
        || option.get_short().is_some_and(|short| text == format!("-{short}"))
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    fn parse(args: &str) -> Result<Install, clap::Error> {
        let args = args.split(' ').map(OsString::from).collect();
        Install { dry_run: false, timeout: None, args }.parse_trailing_options()
    }

    #[test]
    fn own_options_may_follow_the_service_flags() {
        for args in ["server --timeout 2m --tls-san a --dry-run", "server --dry-run --tls-san a --timeout=2m"] {
            let install = parse(args).expect(args);
            assert!(install.dry_run, "{args}");
            assert_eq!(install.timeout, Some(Duration::from_secs(120)), "{args}");
            assert_eq!(install.args, ["server", "--tls-san", "a"]);
        }
        for args in ["server -h", "server --help"] {
            assert_eq!(parse(args).expect_err(args).kind(), ErrorKind::DisplayHelp);
        }
        assert!(parse("server --timeout").is_err());
    }
}
