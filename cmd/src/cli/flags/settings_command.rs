//! The flags of `minik8s settings`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::{ChangeOutput, Output, RunningServer};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct SettingsCommand {
    #[command(flatten)]
    pub location: SettingsLocation,
    /// Output format. `settings apply` accepts the YAML.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: SettingsFormat,
    #[command(subcommand)]
    pub action: Option<SettingsAction>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsFormat {
    Text,
    Json,
    Yaml,
}

#[derive(Args, Debug)]
pub struct SettingsLocation {
    #[command(flatten)]
    pub server: RunningServer,
    /// Use this server's copy of the settings, and not the API. To change it, stop the server first.
    #[arg(long, conflicts_with_all = ["kubeconfig", "context"])]
    pub offline: bool,
}

#[derive(Subcommand, Debug)]
pub enum SettingsAction {
    /// Print the value of a setting, or the content of its file. Credentials are never printed.
    Get {
        #[command(flatten)]
        location: SettingsLocation,
        /// The name of a flag of `minik8s server`, without the dashes.
        #[arg(value_name = "SETTING", value_parser = setting_name)]
        setting: String,
    },
    /// Change settings on all servers. If the change harms a server or locks you out, it is taken back.
    Set {
        #[command(flatten)]
        location: SettingsLocation,
        /// A flag of `minik8s server` without the dashes, and its value. A path names a file of this machine, whose
        /// content is stored. A repeated name makes a list.
        #[arg(required = true, value_name = "SETTING=VALUE")]
        pairs: Vec<String>,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Return settings to their defaults on all servers.
    Unset {
        #[command(flatten)]
        location: SettingsLocation,
        /// The name of a flag of `minik8s server`, without the dashes.
        #[arg(required = true, value_name = "SETTING", value_parser = setting_name)]
        settings: Vec<String>,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Show what `settings apply` would change. Exits with 1 if there are differences, and with 2 for an error.
    Diff {
        #[command(flatten)]
        location: SettingsLocation,
        /// Settings in the format of the config file. Paths in it are relative to it.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
        output: Output,
    },
    /// Change the settings that a file names, and keep the others. `SETTING: null` returns one to its default.
    Apply {
        #[command(flatten)]
        location: SettingsLocation,
        /// Settings in the format of the config file. Paths in it are relative to it.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: ChangeOutput,
    },
    /// Give the cluster one server's values of the settings in which the servers differ.
    Adopt {
        #[command(flatten)]
        server: RunningServer,
        /// The server's name, as shown by `minik8s settings`.
        #[arg(value_name = "SERVER")]
        member: String,
        /// The settings to take from it. Defaults to all in which the servers differ.
        #[arg(value_name = "SETTING", value_parser = setting_name)]
        settings: Vec<String>,
        #[command(flatten)]
        output: ChangeOutput,
    },
}

fn setting_name(text: &str) -> Result<String, &'static str> {
    if text.contains('=') { Err("expected a name without a value") } else { Ok(text.to_owned()) }
}
