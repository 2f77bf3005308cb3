//! The flags of the installed service, as its config file has them.

use std::path::Path;

use anyhow::{Result, ensure};
use machine::{
    install::{files, record::Installation},
    paths::DEFAULT_CONFIG,
};

use super::{flags::Command, parse};

/// Returns the service's configuration. `None` if it is missing or invalid, so that the service cannot have used it.
pub fn read(service: &Installation) -> Result<Option<Command>> {
    let parse = |text: String| parse::parse_config(service.role.command(), Path::new(DEFAULT_CONFIG), &text).ok();
    Ok(files::read(DEFAULT_CONFIG)?.and_then(parse))
}

/// Fails if the config file has been edited to name another data directory.
pub fn check_data_dir(service: &Installation) -> Result<()> {
    let configured = match read(service)? {
        Some(Command::Server(server)) => server.data.data_dir,
        Some(Command::Agent(agent)) => agent.data.data_dir,
        _ => return Ok(()),
    };
    ensure!(
        Path::new("/").join(&configured) == service.data_dir,
        "the service was installed with --data-dir {}, but is now configured with {}: run `minik8s install` first",
        service.data_dir.display(),
        configured.display()
    );
    Ok(())
}
