//! Servers of one cluster, which reach each other over the loopback interface.

use std::net::TcpListener;

use api::cluster_api::paths;

use super::{flowcontrol::wait_until, *};

/// A server that is not running.
pub struct Stopped {
    pub dir: TempDir,
    pub address: SocketAddr,
    pub join_urls: Vec<String>,
}

impl Stopped {
    pub fn new() -> Stopped {
        Stopped { dir: tempfile::tempdir().unwrap(), address: free_address(), join_urls: Vec::new() }
    }

    fn config(&self) -> Config {
        let name = Some(format!("server-{}", self.address.port()));
        let join = self.join_urls.clone();
        Config { name, join, bind: self.address, advertise_address: Some(self.address.ip()), ..config(&self.dir) }
    }

    pub async fn start(self) -> Cluster {
        let config = self.config();
        let store_config = store::Config::new(self.dir.path().join("store"));
        let store = Store::open_in_cluster(store_config, config.peers.clone()).await.unwrap();
        Cluster { server: Server::start(config, store).await.unwrap(), dir: self.dir }
    }

    pub async fn join(self, leader: &Cluster) -> Cluster {
        let request = serde_json::to_value(server_join_request(&self.config())).unwrap();
        let response = leader.call("POST", paths::SERVERS, request).await;
        assert_eq!(response.code, 200, "{}", response.body);
        let id = save_join_response(self.dir.path(), &serde_json::from_value(response.body).unwrap()).unwrap();
        store::prepare_join(&self.dir.path().join("store"), id).unwrap();
        let joined = self.start().await;
        let membership = leader.server.app.storage.store.raw().membership();
        wait_until("the server votes", || membership.borrow().voters.contains(&id)).await;
        joined
    }
}

/// Stops a server without letting it finish anything.
pub async fn kill(cluster: Cluster) -> Stopped {
    let Cluster { server, dir } = cluster;
    let address = server.address();
    let store = server.app.storage.store.raw().clone();
    drop(server);
    store.shutdown().await.unwrap();
    Stopped { dir, address, join_urls: Vec::new() }
}

pub fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}
