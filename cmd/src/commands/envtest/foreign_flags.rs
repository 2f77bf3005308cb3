//! Parses the command line of a Go program that minik8s stands in for. Each flag is honoured, known to be harmless, or
//! refused.

use std::ffi::OsString;

use clap::{Arg, Command, Parser, error::ErrorKind};

/// The honoured flags are the fields of the implementing type.
pub trait ForeignFlags: Parser {
    /// Flags that only tune or locate something that minik8s does not have. None may be a security setting.
    const IGNORED: &[&str];
    /// Flags that are accepted only with the values that describe what minik8s does anyway.
    const FIXED: &[(&str, &[&str])];
}

pub fn parse<F: ForeignFlags>(args: &[OsString]) -> Result<F, clap::Error> {
    let command = command::<F>();
    let is_known = |name: &str| {
        ["help", "version"].contains(&name) || command.get_arguments().any(|arg| arg.get_long() == Some(name))
    };
    let names = args.iter().filter_map(|arg| arg.to_str()?.strip_prefix("--")?.split('=').next());
    let unsupported: Vec<String> = names.filter(|name| !is_known(name)).map(|name| format!("--{name}")).collect();
    if !unsupported.is_empty() {
        let (program, flags) = (command.get_name(), unsupported.join(", "));
        let message =
            format!("minik8s does not support {flags}: configure the test without, or use the real {program}\n");
        return Err(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }
    F::from_arg_matches(&command.try_get_matches_from(args)?)
}

fn command<F: ForeignFlags>() -> Command {
    // Hidden, because envtest passes some flags only if `--help` lists them.
    let hidden =
        |name: &'static str| Arg::new(name).long(name).hide(true).num_args(0..=1).default_missing_value("true");
    F::command()
        .args_override_self(true)
        // The variables of `minik8s server` must not change a test.
        .mut_args(|arg| arg.env(None::<&str>))
        .args(F::IGNORED.iter().map(|name| hidden(name)))
        .args(F::FIXED.iter().map(|(name, values)| hidden(name).value_parser(values.to_vec())))
}
