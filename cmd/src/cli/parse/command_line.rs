//! Reads settings from arguments and environment variables. Unlike clap, it goes on after an unknown flag. Pure.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use super::{
    kubeconfig_flag,
    schema::Schema,
    setting::{Report, Setting, Settings, Source},
};
use crate::cli::k3s;

pub type Environment = BTreeMap<OsString, OsString>;

/// `args` are the arguments after the subcommand.
pub fn read(schema: &Schema, args: &[OsString], environment: &Environment, report: &mut Report) -> Settings {
    let mut settings = flags(schema, args, report);
    let own = schema.own_flags().filter_map(|arg| Some((arg.get_env()?, arg.get_long()?, Source::Variable)));
    let of_k3s = k3s::VARIABLES.iter().map(|(variable, name)| (OsStr::new(variable), *name, Source::K3sVariable));
    for (variable, name, source) in own.chain(of_k3s) {
        // Scripts for k3s often export empty variables, and the same ones for servers and agents.
        let text = environment.get(variable).filter(|text| source == Source::Variable || !text.is_empty());
        let (Some(text), Some(takes_value), None) = (text, schema.takes_value(name), settings.get(name)) else {
            continue;
        };
        let origin = variable.to_string_lossy();
        match if takes_value { Ok(text.as_os_str()) } else { boolean(text) } {
            Ok(text) => settings.merge(Setting::new(name, text, &origin, source)),
            Err(message) => report.problem(&origin, message),
        }
    }
    settings
}

fn flags(schema: &Schema, args: &[OsString], report: &mut Report) -> Settings {
    let mut settings = Settings::default();
    let args = args.strip_suffix(&[OsString::from("--")]).unwrap_or(args);
    let mut args = args.iter().map(OsString::as_os_str).enumerate().peekable();
    while let Some((index, arg)) = args.next() {
        let Some((flag, attached)) = split_flag(arg) else {
            // The argument is not shown, because it may be a part of a secret.
            report.problem(&format!("argument {} after `{}`", index + 1, schema.subcommand), "expected a flag");
            continue;
        };
        let long = k3s::SHORT_FLAGS.iter().find(|(short, _)| *short == flag).map(|(_, long)| *long);
        let name = long.or(flag.strip_prefix("--")).unwrap_or(&flag);
        let mut next_value = || args.next_if(|(_, next)| is_value(schema, name, next)).map(|(_, next)| next);
        let text = match schema.takes_value(name) {
            Some(true) => attached.or_else(&mut next_value).ok_or("a value is required"),
            Some(false) => boolean(attached.unwrap_or(OsStr::new("true"))),
            None => {
                attached.or_else(&mut next_value);
                report.problem(&flag, schema.unknown(name));
                continue;
            }
        };
        match text.and_then(|text| kubeconfig_flag::check(&flag, text)) {
            Ok(text) => settings.append(Setting::new(name, text, &flag, Source::CommandLine)),
            Err(message) => report.problem(&flag, message),
        }
    }
    settings
}

/// Splits `--flag`, `--flag=VALUE`, `-f` or `-f=VALUE`.
fn split_flag(arg: &OsStr) -> Option<(String, Option<&OsStr>)> {
    let bytes @ [b'-', _, ..] = arg.as_bytes() else { return None };
    if let [_, b't', value @ ..] = bytes
        && value.first().is_some_and(|byte| *byte != b'=')
    {
        // Refused without showing the rest, which may be a token.
        return Some(("-t...".to_owned(), Some(OsStr::from_bytes(value))));
    }
    let end = bytes.iter().position(|byte| *byte == b'=').unwrap_or(bytes.len());
    Some((String::from_utf8_lossy(&bytes[..end]).into_owned(), bytes.get(end + 1..).map(OsStr::from_bytes)))
}

/// Whether the argument after a flag is its value, and not the next flag.
fn is_value(schema: &Schema, name: &str, next: &OsStr) -> bool {
    match next.as_bytes() {
        [b'-', b'0'..=b'9', ..] => true,
        // As in `--kubelet-arg --max-pods=50`.
        _ if name.ends_with("-arg") => true,
        [b'-', _, ..] => schema.own_flag(name).is_some_and(clap::Arg::is_allow_hyphen_values_set),
        _ => true,
    }
}

/// Normalizes the spellings of a boolean that k3s accepts.
pub(super) fn boolean(text: &OsStr) -> Result<&'static OsStr, &'static str> {
    match text.to_ascii_lowercase().as_bytes() {
        b"true" | b"t" | b"1" => Ok(OsStr::new("true")),
        b"false" | b"f" | b"0" => Ok(OsStr::new("false")),
        _ => Err("expected true or false"),
    }
}
