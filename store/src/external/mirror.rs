//! Keeps the in-memory state equal to the keys in etcd: lists them, follows a watch, and fails over between members.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tokio::time::{sleep, timeout};

use super::{
    Backend,
    attach::fetch_record,
    connection::{Connection, Failure, PROBE_TIMEOUT, RETRY_INTERVAL, revision_of},
    error,
    keys::{self, CLUSTER, MARKER},
    pager::Pager,
};
use crate::{
    Error, EventKind, MEMBERS, Revision,
    clock::unix_millis,
    etcd::messages::{Event, RangeRequest, WatchCreateRequest, event::EventType},
    mvcc::{MirroredEvent, State, StateImage},
};

/// An event usually follows its write within this time. If none does, the revision is probably another user's.
const MARKER_DELAY: Duration = Duration::from_millis(5);

impl Backend {
    /// Follows one member after another. Returns only if the store must stop.
    pub(super) async fn run_mirror(&self) -> Error {
        let mut reported = BTreeMap::new();
        loop {
            for endpoint in &self.datastore.endpoints {
                let Err(failure) = self.follow(endpoint).await;
                if self.connection.send_replace(None).is_some() {
                    reported.clear();
                }
                if let Failure::Permanent(error) = failure {
                    return error;
                }
                let reason = failure.to_string();
                if reported.insert(endpoint.clone(), reason.clone()).as_ref() != Some(&reason) {
                    tracing::warn!(endpoint, reason, "cannot use this etcd member; retrying");
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn follow(&self, endpoint: &str) -> Result<Infallible, Failure> {
        let connection = Connection::new(&self.datastore, endpoint)?;
        if fetch_record(&connection, &self.keyspace).await?.as_ref() != Some(&self.record) {
            return Err(self.cluster_is_missing());
        }
        if !self.can_resume(&connection).await? {
            self.load(&connection).await?;
        }
        let create = WatchCreateRequest {
            key: self.keyspace.key(b"").into(),
            range_end: self.keyspace.range_end(Some(b"".as_slice())).into(),
            start_revision: self.mirrored_etcd_revision() + 1,
            ..WatchCreateRequest::default()
        };
        let mut watch = connection.watch(create).await?;
        tracing::info!(endpoint, "connected to etcd");
        self.connection.send_replace(Some(connection.clone()));
        loop {
            let response = tokio::select! {
                response = watch.responses.message() => response?,
                failure = connection.given_up() => return Err(failure),
            };
            match response {
                Some(response) if response.compact_revision != 0 => return Err(Failure::Compacted),
                Some(response) if response.canceled => {
                    return Err(Failure::Unknown(format!("the watch was canceled: {}", response.cancel_reason)));
                }
                Some(response) => self.apply(&response.events)?,
                None => return Err(Failure::Unknown("the watch ended".to_owned())),
            }
        }
    }

    /// Whether etcd still has the history after the mirror's revision. Fails if it has a different history.
    async fn can_resume(&self, connection: &Connection) -> Result<bool, Failure> {
        let snapshot = self.shared.state().snapshot();
        let newest = snapshot.map.values().max_by_key(|kv| kv.mod_revision).cloned();
        let Some(newest) = newest else { return Ok(false) };
        let revision = self.mirrored_etcd_revision();
        if self.current_etcd_revision(connection).await? >= revision {
            let key = self.keyspace.key(&newest.key).into();
            let response = match connection.range(RangeRequest { key, revision, ..RangeRequest::default() }).await {
                Err(Failure::Compacted) => {
                    tracing::warn!("etcd has compacted events that this server missed; reloading all keys");
                    return Ok(false);
                }
                response => response?,
            };
            if response.kvs.first().is_some_and(|kv| self.keyspace.record(kv) == newest) {
                return Ok(true);
            }
        }
        Err(error("etcd has lost committed writes, as after a restore: restart all servers and agents").into())
    }

    /// Replaces the state. Open watches end, because the events in between are unknown.
    async fn load(&self, connection: &Connection) -> Result<(), Failure> {
        let etcd_revision = self.write_marker(connection).await?;
        let mut image = StateImage::default();
        let present = self.shared.state().snapshot();
        let mut pager = Pager::new(&self.keyspace, etcd_revision);
        while let Some(page) = pager.next(connection).await? {
            for kv in &page.kvs {
                let kv = present.map.share(self.keyspace.record(kv));
                image.base.leases.extend(keys::parse_lease(&kv));
                image.map.insert(kv);
            }
        }
        if !image.map.contains(CLUSTER) {
            return Err(self.cluster_is_missing());
        }
        let revision = self.keyspace.store_revision(etcd_revision);
        let state = State::mirrored(image, revision);
        if state.snapshot().members().get(&self.member_id).is_some_and(|member| member.removed) {
            return Err(error(
                "this server was removed from the cluster: to join again, run `minik8s server reset --join URL`, which \
                 keeps its node and volumes, and start it with --join and --token",
            )
            .into());
        }
        self.shared.gauges.set_usage(&state);
        *self.shared.state_mut() = state;
        self.shared.hub.reset(revision);
        self.publish_membership();
        self.mirrored.send_replace(revision);
        Ok(())
    }

    /// Applies one watch response. etcd never splits a revision between two.
    fn apply(&self, events: &[Event]) -> Result<(), Failure> {
        let translate = |event: &Event| {
            let kind = if event.r#type() == EventType::Put { EventKind::Put } else { EventKind::Delete };
            Some(MirroredEvent { kind, kv: self.keyspace.record(event.kv.as_ref()?) })
        };
        let events: Vec<MirroredEvent> = events.iter().filter_map(translate).collect();
        let Some(last) = events.last() else { return Ok(()) };
        // If the prefix was deleted, stop before nodes see the deletion of all their pods.
        if events.iter().any(|event| event.kind == EventKind::Delete && event.kv.key == CLUSTER) {
            return Err(self.cluster_is_missing());
        }
        let (now, mut state) = (unix_millis(), self.shared.state_mut());
        let revisions = events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision);
        let batches: Vec<_> = revisions.filter_map(|events| state.apply_mirrored(events, now)).collect();
        self.shared.gauges.set_usage(&state);
        drop(state);
        let wakeups = self.shared.hub.dispatch(&batches);
        if events.iter().any(|event| keys::is_session(&event.kv.key) || event.kv.key.starts_with(MEMBERS)) {
            self.publish_membership();
        }
        self.trim_history();
        self.mirrored.send_replace(last.kv.mod_revision);
        wakeups.wake();
        Ok(())
    }

    pub(super) fn trim_history(&self) {
        let now = unix_millis();
        if self.shared.state().needs_trim(&self.limits, now) {
            // Bound to a name, so that the values are freed outside the lock.
            let _trimmed = self.shared.state_mut().trim(&self.limits, now);
        }
        let expired = self.shared.state().oldest_event() - 1;
        if expired > self.shared.hub.expired() {
            self.shared.hub.expire(expired);
        }
    }

    /// Waits until the mirror includes everything up to a revision of etcd. Returns it as a revision of the store.
    pub(super) async fn catch_up(&self, etcd_revision: i64) -> Revision {
        let revision = self.keyspace.store_revision(etcd_revision);
        self.awaited.send_modify(|awaited| *awaited = revision.max(*awaited));
        drop(self.mirrored.subscribe().wait_for(|mirrored| *mirrored >= revision).await);
        revision
    }

    /// Causes an event whenever a request waits for a revision that has none under the prefix. A progress request would
    /// save the write, but before etcd 3.4.31 and 3.5.13 its response is not reliable.
    pub(super) async fn write_markers(&self) -> Infallible {
        let (mut awaited, mut mirrored) = (self.awaited.subscribe(), self.mirrored.subscribe());
        let mut last_marker = 0;
        loop {
            let covered = Revision::max(*mirrored.borrow_and_update(), last_marker);
            if *awaited.borrow_and_update() <= covered {
                let _ = awaited.changed().await;
            } else if timeout(MARKER_DELAY, mirrored.changed()).await.is_err() {
                let connection = self.connected().await;
                match timeout(PROBE_TIMEOUT, self.write_marker(&connection)).await {
                    Ok(Ok(revision)) => last_marker = self.keyspace.store_revision(revision),
                    Ok(Err(_)) | Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        }
    }

    async fn write_marker(&self, connection: &Connection) -> Result<i64, Failure> {
        connection.put(self.keyspace.key(MARKER), String::new(), None).await
    }

    pub(super) async fn current_etcd_revision(&self, connection: &Connection) -> Result<i64, Failure> {
        revision_of(connection.get(self.keyspace.key(CLUSTER)).await?.header.as_ref())
    }

    pub(super) fn mirrored_etcd_revision(&self) -> i64 {
        self.keyspace.etcd_revision(*self.mirrored.borrow() as i64)
    }

    fn cluster_is_missing(&self) -> Failure {
        Failure::Permanent(error(format!(
            "etcd does not have this server's cluster under {}: correct --datastore-endpoint and --datastore-prefix, \
             or restore a snapshot with `minik8s snapshot restore --in-place`",
            self.datastore.prefix
        )))
    }
}
