//! The credentials and server list of a joined node, real or hollow.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    slice,
    sync::Arc,
};

use crate::tls::ServingConfig;
use client::{ApiServers, Cache, Client, HttpsClient, HttpsConfig};
use futures_util::FutureExt;
use shared::views::endpoint_slice::EndpointSlice;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    Config, Error,
    registration::{
        bootstrap,
        cert_rotation::{Rejoin, Renewal},
        server_list, server_search,
    },
};

pub struct JoinedNode {
    /// The client and its certificate.
    pub renewal: Renewal,
    pub servers: ApiServers,
    /// Servers from the command line.
    configured: Vec<String>,
    /// Servers stored on disk.
    stored: Vec<String>,
    own_server: Option<SocketAddr>,
}

impl JoinedNode {
    /// Joins through `servers` if necessary. The identity is stored in `dir`.
    pub async fn join(
        config: &Config,
        servers: &[String],
        node_name: &str,
        node_ip: IpAddr,
        dir: PathBuf,
    ) -> Result<JoinedNode, Error> {
        let join_params = bootstrap::JoinParams {
            // A server's own node joins only through that server, since no other server knows the token that it was
            // given.
            servers: config.local_server.as_ref().map_or(servers, slice::from_ref),
            token: config.token.as_deref(),
            node_name,
            node_ip,
            dir: dir.clone(),
        };
        let identity = bootstrap::load_or_join(&join_params).await?;
        let rejoin = config.token.clone().map(|token| Rejoin { servers: join_params.servers.to_vec(), token });
        // Includes the servers learned while joining.
        let mut stored = server_list::load(&dir)?;
        if !server_list::is_of_own_cluster(&stored, config.advertised_server) {
            stored.clear();
        }
        let configured = config.servers();
        let servers = server_list::merged(&stored, &configured);
        let preferred = config.local_server.clone().or_else(|| server_list::preferred(&servers, &config.node_name));
        let https = HttpsConfig { preferred, servers, ca: identity.ca.clone().into_bytes(), identity: identity.pem() };
        let HttpsClient { client, credentials, servers } = Client::https(&https).map_err(Error::Client)?;
        let serving_config = watch::Sender::new(ServingConfig::new(identity.tls()?));
        serving_config.borrow().sessions.enforce(identity.client_policy());
        let node_name = node_name.to_owned();
        let renewal = Renewal {
            client,
            credentials,
            serving_config,
            identity,
            node_name,
            node_ip,
            dir,
            rejoin,
            metrics: Arc::default(),
        };
        Ok(JoinedNode { renewal, servers, configured, stored, own_server: config.advertised_server })
    }

    /// Spawns certificate rotation, and server discovery from `slices`.
    pub fn spawn_loops(self, slices: Arc<Cache<EndpointSlice>>, tasks: &mut JoinSet<()>) {
        let JoinedNode { renewal, servers, configured, stored, own_server } = self;
        if own_server.is_none() {
            tasks.spawn(server_search::run(servers.clone(), renewal.dir.clone()).boxed());
        }
        let discovery =
            server_list::ServerDiscovery { slices, servers, configured, stored, own_server, dir: renewal.dir.clone() };
        tasks.spawn(renewal.run().boxed());
        tasks.spawn(server_list::run(discovery).boxed());
    }
}
