//! A client that writes to the store through all servers in turn. Each write adds a key to a Secret, so that it also
//! depends on the encryption keys.

use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    thread,
    time::Duration,
};

use anyhow::Result;
use e2e::api::{Api, NAMESPACE, items};
use reqwest::Method;
use serde_json::json;

use super::ledger::Writes;

const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// Keeps both a write and a list of all Secrets cheap.
const KEYS_PER_SECRET: usize = 100;

/// Stops when dropped.
pub struct Writer(Arc<Mutex<State>>);

pub struct State {
    pub api: Api,
    /// Their URLs.
    pub servers: Vec<String>,
    pub acknowledged: Writes,
}

impl Writer {
    pub fn start(api: Api, servers: Vec<String>) -> Writer {
        let state = Arc::new(Mutex::new(State { api, servers, acknowledged: Writes::new() }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || write_until_dropped(&weak));
        Writer(state)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the writer has not panicked")
    }
}

/// Returns the writes that a server has.
pub fn read(api: &Api, server: &str) -> Result<Writes> {
    let secrets = api.get(server, &format!("{NAMESPACE}/secrets"))?;
    let data = items(&secrets["items"]).iter().filter_map(|secret| secret["data"].as_object());
    Ok(data.flat_map(|data| data.keys().cloned()).collect())
}

fn write_until_dropped(state: &Weak<Mutex<State>>) {
    for number in 0_usize.. {
        let Some(writer) = state.upgrade().map(Writer) else { return };
        let api = writer.state().api.clone();
        let servers = writer.state().servers.clone();
        let server = &servers[number % servers.len()];
        let id = format!("{number:06}");
        let name = format!("writes-{}", number / KEYS_PER_SECRET);
        let secret = json!({"metadata": {"name": name}, "data": {id.as_str(): "eA=="}});
        if api.write(Method::PATCH, server, &format!("{NAMESPACE}/secrets/{name}"), &secret).is_ok()
            || api.write(Method::POST, server, &format!("{NAMESPACE}/secrets"), &secret).is_ok()
        {
            writer.state().acknowledged.insert(id);
        }
        thread::park_timeout(WRITE_INTERVAL);
    }
}
