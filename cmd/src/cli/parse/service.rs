//! The settings of the installed service by our own names, for `install`. Their problems are for others to report.

use std::{ffi::OsString, path::Path};

use machine::paths::DEFAULT_CONFIG;

use super::{
    command_line, config_files,
    schema::Schema,
    setting::{Report, Settings},
};
use crate::cli::k3s;

/// Returns the names and values that `minik8s SUBCOMMAND` reads from the environment and the config files.
pub fn all_settings(subcommand: &str) -> Vec<(String, Vec<String>)> {
    let (schema, mut report) = (Schema::of(subcommand), Report::default());
    let mut given = read(&schema, &[]);
    if let Some(files) = config_files(&given, Path::new(DEFAULT_CONFIG), &mut report) {
        files.settings_under(&given, &schema, &mut report).0.into_iter().for_each(|setting| given.merge(setting));
    }
    let settings = k3s::translate(&schema, given, &mut report);
    settings.0.iter().map(|setting| (setting.name.clone(), setting.texts())).collect()
}

/// Returns the names of the settings that `args` and the environment give, also if the config file has their values.
pub fn given_names(subcommand: &str, args: &[OsString]) -> Vec<String> {
    let schema = Schema::of(subcommand);
    let settings = k3s::translate(&schema, read(&schema, args), &mut Report::default());
    settings.0.into_iter().map(|setting| setting.name).collect()
}

/// Returns the names of the flags that take a path.
pub fn path_flags(subcommand: &str) -> Vec<String> {
    let schema = Schema::of(subcommand);
    let path_type = clap::builder::ValueParser::path_buf().type_id();
    let flags = schema.own_flags().filter(|flag| flag.get_value_parser().type_id() == path_type);
    flags.filter_map(|flag| flag.get_long().map(str::to_owned)).collect()
}

fn read(schema: &Schema, args: &[OsString]) -> Settings {
    command_line::read(schema, args, &std::env::vars_os().collect(), &mut Report::default())
}
