//! `minik8s console`: serves the web console until it is stopped.

use anyhow::{Result, ensure};
use netdata::dev::network::Network;
use utils::text::escape;

use crate::{
    admin_client::AdminClient,
    cli::flags,
    console_server::{Console, assets, relay},
    machine::signals,
};

pub async fn run(flags: flags::Console) -> Result<()> {
    ensure!(assets::is_bundled(), assets::NOT_BUNDLED);
    let client = AdminClient::for_user(&flags.server)?;
    let console = Console::start(client, flags.server.cluster.data_dir(), &Network::Current, flags.port)?;
    eprintln!("The console for {} runs until Ctrl-C.", escape(console.client.server()));
    eprintln!("The URL works once, within a minute. For a new one, press Enter.");
    println!("{}", console.login_url());
    console.clone().print_url_on_enter();
    let client = console.client.clone();
    // Not fatal: the server may be starting, and the page connects when it is up.
    tokio::spawn(async move {
        if let Err(failure) = relay::probe(&client).await {
            eprintln!("warning: {}", escape(&failure.message));
        }
    });
    signals::shutdown_requested().await?;
    console.operations.shut_down().await;
    Ok(())
}
