//! Runs stores in the test's own process, on a host next to a one-member etcd.

use std::{fs::File, thread};

use anyhow::{Context, Result};
use bytes::Bytes;
use e2e::{host::Network, wait::seconds};
use nix::sched::{CloneFlags, setns};
use store::{Config, Error, Op, Revision, Store, Txn, Watcher, external::Datastore};

use super::etcd::Etcd;

pub struct Fixture {
    pub etcd: Etcd,
    pub network: Network,
}

impl Fixture {
    pub fn run(test: &str, body: impl AsyncFnOnce(&mut Fixture) -> Result<()> + Send) -> Result<()> {
        let mut network = Network::new(test)?;
        let netns = File::open(format!("/var/run/netns/{}", network.host(test, "store", "10.77.0.1")?.netns))?;
        let mut fixture = Fixture { etcd: Etcd::start(&mut network, test, 1)?, network };
        // The stores' threads inherit this one's namespace. The fixture stays outside, to be able to delete it.
        let on_host = || -> Result<()> {
            setns(&netns, CloneFlags::CLONE_NEWNET)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let limited = async { tokio::time::timeout(seconds(240), body(&mut fixture)).await };
            runtime.block_on(limited).context("the test timed out")?
        };
        thread::scope(|scope| scope.spawn(on_host).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    pub fn config(&self, name: &str) -> Config {
        Config::new(self.etcd.path(&format!("store-{name}")))
    }

    /// The name selects both the directory and the prefix.
    pub async fn open_external(&self, name: &str) -> Result<Store, Error> {
        Store::open_external(self.config(name), self.datastore(name)).await
    }

    pub fn datastore(&self, name: &str) -> Datastore {
        Datastore { prefix: format!("/{name}"), ..self.etcd.datastore() }
    }
}

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn put_op(key: &str, value: &str) -> Op {
    Op::Put { key: bytes(key), value: bytes(value), lease: None }
}

pub fn txn(then: Vec<Op>) -> Txn {
    Txn { then, ..Txn::default() }
}

pub async fn put(store: &Store, key: &str, value: &str) -> Result<Revision, Error> {
    Ok(store.txn(txn(vec![put_op(key, value)])).await?.revision)
}

pub fn value(store: &Store, key: &str) -> Option<Bytes> {
    store.snapshot().get(key.as_bytes()).map(|kv| kv.value.clone())
}

/// Watches the tests' keys, which start with a letter. The store's own start with a slash.
pub fn watch(store: &Store, from: Revision) -> Result<Watcher, Error> {
    store.watch(bytes("a"), Bytes::new(), from)
}
