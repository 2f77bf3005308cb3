//! Flags of `minik8s install`.

use std::{ffi::OsString, time::Duration};

use clap::{Arg, Args, Command, FromArgMatches};

use super::{ChangeOutput, Output, values::duration};

#[derive(Args, Debug)]
#[command(override_usage = "minik8s install [server|agent] [OPTIONS] [FLAGS]...")]
pub struct Install {
    /// Print the files that would change, without their secrets, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// How long to wait until the service is ready. Before a restart, a server waits as long for a change of the
    /// cluster's settings to end. 0 does not wait. Defaults to 5m.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub output: ChangeOutput,
    /// `server` or `agent`, and then flags of that command, which are saved in /etc/minik8s/config.yaml. Defaults to
    /// what is installed, or else to `server`. A new server also runs a node, unless --disable-agent is given.
    #[arg(value_name = "FLAGS", allow_hyphen_values = true, trailing_var_arg = true)]
    pub args: Vec<OsString>,
}

impl Install {
    /// Takes this command's own options out of `args`, where clap leaves those that follow the first argument.
    pub fn parse_trailing_options(self) -> Result<Install, clap::Error> {
        // With hyphens allowed, clap would take `-ojson` and `-o=json` for values of `args`.
        let mut command = Install::augment_args(Command::new("install").no_binary_name(true))
            .mut_arg("args", |args| args.allow_hyphen_values(false));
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
            let is_value_next = option.get_action().takes_values()
                && !text.contains('=')
                && (text.starts_with("--") || text.len() == 2);
            own.push(arg);
            if is_value_next {
                own.extend(remaining.next());
            }
        }
        let trailing = Install::from_arg_matches(&command.try_get_matches_from(own)?)?;
        Ok(Install {
            dry_run: self.dry_run || trailing.dry_run,
            timeout: trailing.timeout.or(self.timeout),
            output: if trailing.output.output == Output::Json { trailing.output } else { self.output },
            args,
        })
    }
}

/// Whether `text` is the option's `--long`, `--long=VALUE`, `-s` or `-s=VALUE`, or `-s` with one of its possible values.
fn is_option(text: &str, option: &Arg) -> bool {
    let name = text.split_once('=').map_or(text, |(name, _)| name);
    let after_short = option.get_short().and_then(|short| name.strip_prefix('-')?.strip_prefix(short));
    let is_value = |text: &str| option.get_possible_values().iter().any(|value| value.get_name() == text);
    option.get_long().is_some_and(|long| name == format!("--{long}"))
        || after_short.is_some_and(|rest| rest.is_empty() || is_value(rest))
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    fn parse(args: &str) -> Result<Install, clap::Error> {
        let args = args.split(' ').map(OsString::from).collect();
        Install { dry_run: false, timeout: None, output: ChangeOutput::default(), args }.parse_trailing_options()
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

    #[test]
    fn output_format_is_no_flag_of_the_service() {
        for args in ["server -o json --node", "server -o=json --node", "server -ojson --node"] {
            let install = parse(args).expect(args);
            assert_eq!(install.output.output, Output::Json, "{args}");
            assert_eq!(install.args, ["server", "--node"]);
        }
        assert!(parse("server -o yaml").is_err());
    }
}
