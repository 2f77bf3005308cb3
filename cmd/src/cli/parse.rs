//! Reads flags from the command line, `MINIK8S_*` variables, config files and `K3S_*` variables, in that order of
//! precedence.
//!
//! The settings of `server` and `agent` are collected from all sources, translated from k3s' names, checked, and
//! converted to arguments, so that clap alone defines all names and types.

pub(super) mod cluster_config;
pub(super) mod command_line;
mod config_file;
pub(super) mod disable_hint;
pub mod kubeconfig_flag;
mod object;
pub mod overlay;
pub mod rollback_drop_in;
pub(super) mod schema;
pub mod service;
mod service_repository;
pub(super) mod setting;
pub mod setting_changes;
#[cfg(test)]
mod tests;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::{
    ArgMatches, FromArgMatches,
    error::{ContextKind, ErrorKind},
    parser::ValueSource,
};
use machine::{
    dev::dirs,
    paths::{DEFAULT_CONFIG, default_dev_dir},
};

use self::{
    command_line::Environment,
    config_file::ConfigFiles,
    schema::Schema,
    setting::{Report, Setting, Settings, Source},
};
use super::{
    flags::{Cli, Command, Dev, DevAction},
    help, k3s, k3s_files,
    output::errln,
};

/// Parses the command line, the environment and the config files. Prints notes about them to standard error.
pub fn parse() -> Result<Command, clap::Error> {
    let (args, mut report): (Vec<_>, _) = (std::env::args_os().collect(), Report::default());
    let command = parse_from(&args, &std::env::vars_os().collect(), Path::new(DEFAULT_CONFIG), &mut report)?;
    report.notes.extend(k3s_files::ignored_by(&command).iter().map(ToString::to_string));
    print_notes(&report);
    Ok(command)
}

/// Like [`parse`], for another command line. Prints no notes.
pub fn parse_quietly(args: &[OsString]) -> Result<Command, clap::Error> {
    parse_from(args, &std::env::vars_os().collect(), Path::new(DEFAULT_CONFIG), &mut Report::default())
}

/// Returns the settings that `args` (the flags after the subcommand) and the environment give, as our own config keys
/// with their values, for the config file `path`. Does not check for required flags. Prints notes as [`parse`] does.
pub fn explicit_settings(
    subcommand: &str,
    args: &[OsString],
    path: &Path,
) -> Result<Vec<(String, Vec<String>)>, clap::Error> {
    let (schema, mut report) = (Schema::of(subcommand), Report::default());
    let mut given = command_line::read(&schema, args, &std::env::vars_os().collect(), &mut report);
    k3s::note_switches_turned_off(&schema, &given, &mut report);
    // Problems in the files are for `parse_config` to report.
    let stored = ConfigFiles::load(path, input::read(path)).settings_under(&given, &schema, &mut Report::default());
    let mut stored = k3s::translate(&schema, stored, &mut Report::default());
    stored.0.retain(|setting| k3s::AMENDED_FLAGS.contains(&setting.name.as_str()));
    let unchanged: Vec<_> = stored.0.iter().map(|setting| (setting.name.clone(), setting.texts())).collect();
    stored.0.into_iter().for_each(|setting| given.merge(setting));
    let mut settings = k3s::translate(&schema, given, &mut report);
    settings.0.retain(|setting| !unchanged.contains(&(setting.name.clone(), setting.texts())));
    schema.validate(&settings, &mut report);
    for value in settings.0.iter().flat_map(|setting| &setting.values).filter(|value| value.text.to_str().is_none()) {
        report.problem(&value.origin, "a value in a config file must be valid UTF-8");
    }
    report.check(subcommand)?;
    print_notes(&report);
    Ok(settings.0.iter().map(|setting| (setting.name.clone(), setting.texts())).collect())
}

/// Returns what `minik8s SUBCOMMAND` would parse in an empty environment, if its config file `path` had this content.
pub fn parse_config(subcommand: &str, path: &Path, text: &str) -> Result<Command, clap::Error> {
    let (schema, mut report) = (Schema::of(subcommand), Report::default());
    let given = ConfigFiles::load(path, Ok(text.to_owned())).settings(&schema, &mut report);
    parse_settings(&schema, given, &mut report)
}

/// Returns the drop-in of `path` that would replace the value of `key` in that file, by our name or by k3s'.
pub fn overriding_drop_in(path: &Path, key: &str) -> Option<PathBuf> {
    let schema = ["server", "agent"].into_iter().map(Schema::of).find(|schema| schema.own_flag(key).is_some())?;
    // `true` is a well-formed value of every key. Problems in the drop-ins are for `parse_config` to report.
    let mut report = Report::default();
    let stored = ConfigFiles::load(path, input::read(path)).settings(&schema, &mut report);
    let given = ConfigFiles::load(path, Ok(format!("{key}: true"))).settings_under(&stored, &schema, &mut report);
    let mut settings = k3s::translate(&schema, given, &mut report);
    let alternatives = k3s::SECRET_FLAGS.into_iter().filter(|pair| pair.contains(&key)).flatten();
    let setting = [key].into_iter().chain(alternatives).find_map(|name| settings.remove(name))?;
    let is_kept = setting.values.first().is_some_and(|first| first.origin.starts_with(&format!("{}:", path.display())));
    match setting.source {
        Source::File { path, .. } if !is_kept => Some(path),
        _ => None,
    }
}

fn print_notes(report: &Report) {
    for note in &report.notes {
        errln!("note: {note}");
    }
}

pub(super) fn parse_from(
    args: &[OsString],
    environment: &Environment,
    default_config: &Path,
    report: &mut Report,
) -> Result<Command, clap::Error> {
    let subcommand = args.get(1).and_then(|arg| arg.to_str()).unwrap_or_default();
    if let Some((_, advice)) = k3s::COMMANDS.iter().find(|(name, _)| *name == subcommand) {
        let message = format!("minik8s has no command `{subcommand}`: {advice}\n");
        return Err(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
    }
    if subcommand == "install" {
        return parse_other(&kubeconfig_flag::expand_short(args), environment, report);
    }
    if subcommand == "backup" {
        return parse_other(&service_repository::complete(args, default_config, report)?, environment, report);
    }
    let flags = args.get(2..).unwrap_or_default();
    let has_action = flags.first().is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"));
    if !matches!(subcommand, "server" | "agent") || has_action {
        return parse_other(args, environment, report);
    }
    if let Some(help_flag) = flags.iter().find(|flag| *flag == "-h" || *flag == "--help") {
        return parse_other(&[args[0].clone(), args[1].clone(), help_flag.clone()], environment, report);
    }
    let schema = Schema::of(subcommand);
    let mut given = command_line::read(&schema, flags, environment, report);
    if let Some(files) = config_files(&given, default_config, report) {
        files.settings_under(&given, &schema, report).0.into_iter().for_each(|setting| given.merge(setting));
    }
    parse_settings(&schema, given, report)
}

/// Reads the files that `--config` names, or else the default ones.
fn config_files(given: &Settings, default: &Path, report: &mut Report) -> Option<ConfigFiles> {
    let load = |path: &Path| ConfigFiles::load(path, input::read(path));
    if let Some(path) = given.get("config").and_then(|config| config.values.last()) {
        return Some(load(Path::new(&path.text)));
    }
    let (files, origin) = (load(default), default.display().to_string());
    if !files.is_permission_denied() {
        return (!files.are_absent(default)).then_some(files);
    }
    // A user with a data directory of their own is not starting the machine's service, which the files describe.
    if given.get("data-dir").is_some() {
        report.note(&origin, "not used, because this user cannot read it or its drop-ins");
    } else {
        report
            .problem(&origin, "this user cannot read it or its drop-ins: run as root, or give --data-dir or --config");
    }
    None
}

fn parse_settings(schema: &Schema, given: Settings, report: &mut Report) -> Result<Command, clap::Error> {
    let settings = k3s::translate(schema, given, report);
    schema.validate(&settings, report);
    report.check(&schema.subcommand)?;
    if schema.subcommand == "server" {
        return overlay::parse(schema, settings).map(|server| Command::Server(Box::new(server)));
    }
    to_command(schema, &settings)
}

fn to_command(schema: &Schema, settings: &Settings) -> Result<Command, clap::Error> {
    let flags = settings.0.iter().flat_map(|setting| schema.arguments(setting));
    let args = ["minik8s", &schema.subcommand].map(OsString::from).into_iter().chain(flags);
    // The settings already include the environment.
    let cli = help::command().mut_subcommand(&schema.subcommand, |sub| sub.mut_args(|arg| arg.env(None)));
    let mut command = from_matches(&cli.try_get_matches_from(args).map_err(|error| with_origins(error, settings))?)?;
    if let Command::Server(server) = &mut command {
        let is_explicit = |setting: &&Setting| {
            matches!(setting.source, Source::CommandLine | Source::File { .. }) && !schema.arguments(setting).is_empty()
        };
        let flags = settings.0.iter().filter(is_explicit).filter_map(|setting| schema.own_flag(&setting.name));
        server.explicit_flags = flags.map(|flag| flag.get_id().to_string()).collect();
    }
    Ok(command)
}

/// Adds to an error about conflicting flags where each of them was set.
fn with_origins(mut error: clap::Error, settings: &Settings) -> clap::Error {
    if error.kind() != ErrorKind::ArgumentConflict {
        return error;
    }
    let flags = [ContextKind::InvalidArg, ContextKind::PriorArg].map(|kind| error.get(kind).map(ToString::to_string));
    let names = flags.iter().flatten().flat_map(|flags| flags.split([' ', ',']));
    let involved = names.filter_map(|flag| settings.get(flag.strip_prefix("--")?));
    let tips = involved.map(|it| utils::text::escape(&format!("--{} is set by {}", it.name, it.origin())).into());
    error.insert(ContextKind::Suggested, clap::error::ContextValue::StyledStrs(tips.collect()));
    error
}

/// Parses the commands that know nothing of k3s. Of these, only `dev` takes a config file.
fn parse_other(args: &[OsString], environment: &Environment, report: &mut Report) -> Result<Command, clap::Error> {
    let matches =
        help::command().try_get_matches_from(args).map_err(|error| with_dev_hint(help::shorten(error, args), args))?;
    let dev = matches.subcommand_matches("dev").filter(|dev| dev.subcommand().is_none());
    let file =
        |dev: &ArgMatches| dev.get_one::<PathBuf>("file").cloned().or_else(|| dirs::user_config_file("config.yaml"));
    let Some((dev, path)) = dev.and_then(|dev| Some((dev, file(dev)?))) else {
        return from_matches(&matches);
    };
    let schema = Schema::of("dev");
    let mut content = input::read(&path);
    let source = cluster_config::Input { path: &path, schema: &schema, given: dev, environment };
    let (mut settings, mut extras) = match content.as_deref().ok().and_then(|text| source.translate(text, report)) {
        Some((settings, extras)) => {
            // The drop-ins have our own keys.
            content = Ok(String::new());
            (settings, extras)
        }
        None => Default::default(),
    };
    ConfigFiles::load(&path, content).settings(&schema, report).0.into_iter().for_each(|it| settings.merge(it));
    if settings.get("bind").is_some() {
        extras.api_address = None;
    }
    if !dev.contains_id("file") {
        // The other commands would not find the cluster.
        for setting in ["data-dir", "name", "from"].into_iter().filter_map(|name| settings.get(name)) {
            report
                .problem(setting.origin(), "this file is for all your clusters: use the flag. XDG_DATA_HOME moves all");
        }
    }
    settings.0.retain(|setting| {
        let source = schema.own_flag(&setting.name).and_then(|flag| dev.value_source(flag.get_id().as_str()));
        !matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
    });
    schema.validate(&settings, report);
    report.check("dev")?;
    let args = args.iter().cloned().chain(settings.0.iter().flat_map(|setting| schema.arguments(setting)));
    let matches = help::command().try_get_matches_from(args).map_err(|error| with_origins(error, &settings))?;
    let mut command = from_matches(&matches)?;
    if let Command::Dev(dev) = &mut command {
        dev.from_cluster_config = extras;
        cluster_config::add_registries_file(dev, report);
    }
    report.check("dev")?;
    Ok(command)
}

/// Replaces clap's guess at a flag of kind or k3d, or at a `--disable-*` flag of `dev`, which may be that of another
/// component.
fn with_dev_hint(error: clap::Error, args: &[OsString]) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let flag = context(ContextKind::InvalidArg);
    let name = flag.trim_start_matches('-');
    let has_hint =
        context(ContextKind::SuggestedArg).starts_with("--disable-") || cluster_config::flag_hint(name).is_some();
    if args.get(1).is_none_or(|name| name != "dev") || !has_hint {
        return error;
    }
    let message = Schema::of("dev").unknown(name);
    clap::Error::raw(ErrorKind::UnknownArgument, format!("{message}\n"))
}

/// Builds the command, and fills in what depends on which flags were left at their defaults.
fn from_matches(matches: &ArgMatches) -> Result<Command, clap::Error> {
    let mut command = Cli::from_arg_matches(matches)?.command;
    object::normalize(&mut command)?;
    let Some((_, matches)) = matches.subcommand() else { return Ok(command) };
    // Argument groups have IDs too, but no values.
    let is_default = |id: &str| match matches.try_contains_id(id).ok().and_then(|_| matches.value_source(id)) {
        // A directory set in the environment is meant for the default cluster. Treat it as a default, so that `dev
        // --name` derives its own directory from it.
        Some(ValueSource::EnvVariable) => ["data_dir", "run_dir"].contains(&id),
        source => source == Some(ValueSource::DefaultValue),
    };
    let networks = match &mut command {
        Command::Dev(dev) => {
            dev.defaulted_flags = matches.ids().map(ToString::to_string).filter(|id| is_default(id)).collect();
            apply_user_defaults(dev, matches);
            drop_name_variable(dev, matches)?;
            if let Some(data_dir) = dev_cluster::restart::data_dir().filter(|_| dev.action.is_none()) {
                dev.data.data_dir = data_dir;
                dev.defaulted_flags.retain(|id| id != "data_dir");
                dev.from = None;
                dev.detach = true;
            }
            Some(&mut dev.networks)
        }
        Command::Server(server) => Some(&mut server.networks),
        _ => None,
    };
    if let Some(networks) = networks.filter(|_| is_default("cluster_dns")) {
        networks.default_cluster_dns();
    }
    Ok(command)
}

/// `dev rm --all` conflicts with `--name`, but not with its variable, which clap does not tell apart.
fn drop_name_variable(dev: &mut Dev, matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some(DevAction::Rm { cluster, all: true, .. }) = &mut dev.action else { return Ok(()) };
    if matches.subcommand().is_some_and(|(_, rm)| rm.value_source("name") == Some(ValueSource::CommandLine)) {
        let message = "the argument '--all' cannot be used with '--name <NAME>'\n";
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    cluster.name = None;
    Ok(())
}

/// Fills in the defaults of a user other than root. clap has root's, so that the help is the same for all users.
fn apply_user_defaults(dev: &mut Dev, matches: &ArgMatches) {
    let matches = matches.subcommand().map_or(matches, |(_, action)| action);
    dev.has_data_dir = matches.value_source("data_dir") != Some(ValueSource::DefaultValue);
    if !dev.has_data_dir {
        dev.data_mut().data_dir = default_dev_dir();
    }
    if dev.node.registries.is_none()
        && let Some(file) = dirs::user_config_file("registries.yaml")
    {
        dev.worker_args.0.push(["--registries=".as_ref(), file.as_os_str()].into_iter().collect());
        dev.node.registries = Some(file);
    }
}
