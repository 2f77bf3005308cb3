//! Flag definitions, help texts, and the output conventions of all commands.

pub mod cluster_choice;
pub mod flags;
pub mod help;
pub mod hide_secrets;
mod k3s;
pub mod k3s_files;
pub mod logging;
pub mod output;
pub mod parse;
pub mod prompt;
#[cfg(test)]
mod reference;
pub mod transcript;
pub mod volumes;
