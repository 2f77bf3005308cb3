//! Flag definitions, help texts, and the output conventions of all commands.

pub mod change;
pub mod cluster_choice;
pub mod features;
pub mod flags;
pub mod help;
pub mod hide_secrets;
mod k3s;
pub mod k3s_files;
pub mod logging;
pub mod login_url;
#[cfg(test)]
mod manual;
pub mod output;
pub mod parse;
mod progress_line;
pub mod prompt;
#[cfg(test)]
mod reference;
pub mod service_config;
pub mod service_inputs;
pub mod snapshot_secrets;
pub mod terminal;
pub mod volumes;

pub use k3s::SECRET_FLAGS;
