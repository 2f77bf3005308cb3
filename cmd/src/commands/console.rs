//! `minik8s console`: serves the web console until it is stopped.

use anyhow::Result;
use console_server::Console;
use machine::signals;
use netdata::dev::network::Network;
use reporting::one_line;

use crate::cli::{
    flags, login_url,
    output::{errln, outln},
    terminal::terminal,
};

pub async fn run(flags: flags::Console) -> Result<()> {
    let client = flags.server.connect()?;
    // The plugin may prompt, and later the standard input is taken.
    client.log_in().await?;
    let console = Console::start(client.clone(), flags.server.cluster.data_dir(), &Network::Current, flags.port)?;
    errln!("The console for {} runs until Ctrl-C.", client.server());
    errln!("The URL works once, within a minute. For a new one, press Enter.");
    outln!("{}", console.login_url());
    login_url::print_on_enter(console.clone());
    let probed = console.clone();
    // Not fatal: the server may be starting, and the page connects when it is up.
    tokio::spawn(async move {
        if let Err(error) = probed.probe().await {
            errln!("warning: {}", one_line(&error));
        }
    });
    signals::shutdown_requested().await?;
    console.shut_down(terminal()).await;
    Ok(())
}
