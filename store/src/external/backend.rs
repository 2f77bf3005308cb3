//! The backend's state and threads. It has a runtime of its own, so that a busy API server cannot starve its session.

use std::{fs::File, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    Datastore, attach::Attached, connection::Connection, keys::ClusterRecord, keyspace::Keyspace, maintenance::Health,
    session::Session,
};
use crate::{
    Config, Error, Revision,
    input::{Input, ProposalRequest, StopReply},
    mvcc::{Limits, State, StateImage},
    queue::Queue,
    shared::Shared,
};

/// How often an idle backend checks that its tasks still run.
const IDLE_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub struct DatastoreStatus {
    pub endpoints: Vec<String>,
    /// The member in use, if any responds.
    pub connected_to: Option<String>,
    pub prefix: String,
    pub cluster_id: String,
    pub health: Health,
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
}

#[derive(Debug)]
pub struct Backend {
    pub shared: Arc<Shared>,
    pub inbox: Arc<Queue<Input>>,
    pub member_id: u64,
    pub(super) datastore: Datastore,
    pub(super) record: ClusterRecord,
    pub(super) keyspace: Keyspace,
    pub(super) limits: Limits,
    /// The connection that the mirror follows. `None` during a failover.
    pub(super) connection: watch::Sender<Option<Connection>>,
    /// The mirror's revision, set after its events and membership are published. 0 before the first load.
    pub(super) mirrored: watch::Sender<Revision>,
    /// The highest revision that a request has waited for.
    pub(super) awaited: watch::Sender<Revision>,
    pub(super) session: Mutex<Session>,
    pub(super) health: Mutex<Health>,
}

/// Why the backend stops, and the caller that waits for it.
struct Stop {
    reason: Error,
    reply_to: Option<StopReply>,
}

impl Backend {
    pub fn start(config: &Config, datastore: Datastore, attached: Attached) -> Result<Arc<Backend>, Error> {
        let Attached { record, member_id, lock } = attached;
        let backend = Arc::new(Backend {
            shared: Arc::new(Shared::new(State::new(StateImage::default()))),
            inbox: Arc::default(),
            member_id,
            keyspace: Keyspace::new(&datastore.prefix, record.revision_offset),
            datastore,
            record,
            limits: config.limits(),
            connection: watch::Sender::new(None),
            mirrored: watch::Sender::new(0),
            awaited: watch::Sender::new(0),
            session: Mutex::default(),
            health: Mutex::default(),
        });
        let failed = |cause: std::io::Error| Error::Fatal { reason: format!("cannot start a thread: {cause}") };
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("store-etcd").enable_all().build();
        let (runtime, running) = (runtime.map_err(failed)?, backend.clone());
        let thread = std::thread::Builder::new().name("store-inbox".to_owned());
        thread.spawn(move || running.run(runtime, lock)).map_err(failed)?;
        Ok(backend)
    }

    pub fn status(&self) -> DatastoreStatus {
        DatastoreStatus {
            endpoints: self.datastore.endpoints.clone(),
            connected_to: self.connection.borrow().as_ref().map(|connection| connection.endpoint.clone()),
            prefix: self.datastore.prefix.clone(),
            cluster_id: self.record.id.clone(),
            health: self.health.lock().clone(),
            ca_file: self.datastore.ca_file.clone(),
            cert_file: self.datastore.client_certificate.as_ref().map(|files| files.cert_file.clone()),
        }
    }

    fn run(self: Arc<Self>, runtime: Runtime, lock: File) {
        let Stop { reason, reply_to } = self.dispatch(&runtime);
        runtime.block_on(self.end_session());
        drop(lock);
        self.shared.close(reason.clone());
        runtime.shutdown_background();
        for input in self.inbox.close() {
            input.reject(&reason);
        }
        if let Some(reply_to) = reply_to {
            let _ = reply_to.send(Ok(()));
        }
    }

    /// Runs the background tasks, and one task per write, until the store must stop.
    fn dispatch(self: &Arc<Self>, runtime: &Runtime) -> Stop {
        let _context = runtime.enter();
        // Bounded like the inbox: each entry is a caller that waits, and is answered within a timeout.
        let (readers, queued_readers) = mpsc::unbounded_channel();
        let (mut background, backend) = (JoinSet::new(), self.clone());
        background.spawn(async move {
            tokio::select! {
                error = backend.run_mirror() => error,
                () = backend.serve_reads(queued_readers) => Error::Closed,
                never = backend.write_markers() => match never {},
                never = backend.maintain_session() => match never {},
                never = backend.expire_periodically() => match never {},
                never = backend.compact_periodically() => match never {},
                never = backend.poll_alarms() => match never {},
            }
        });
        loop {
            if let Some(ended) = background.try_join_next() {
                let reason = ended.map_or_else(|panic| panic.to_string(), |error| error.to_string());
                return Stop { reason: Error::Fatal { reason }, reply_to: None };
            }
            for input in self.inbox.take(IDLE_WAIT) {
                let backend = self.clone();
                match input {
                    Input::Propose(ProposalRequest { data, waiter }) => {
                        runtime.spawn(async move {
                            let result = backend.propose(waiter.operation, data).await;
                            waiter.reply(result);
                        });
                    }
                    Input::Change { change, reply_to } => {
                        runtime.spawn(async move { drop(reply_to.send(backend.change_members(change).await)) });
                    }
                    Input::StepDown(_) => drop(runtime.spawn(async move { backend.step_down().await })),
                    Input::Read(reader) => drop(readers.send(reader)),
                    Input::Failed(reason) => return Stop { reason, reply_to: None },
                    Input::Stop(reply_to) => return Stop { reason: Error::Closed, reply_to },
                    // These concern only Raft.
                    Input::Message(_)
                    | Input::Snapshot { .. }
                    | Input::SnapshotSent { .. }
                    | Input::Scrub
                    | Input::Rotated { .. }
                    | Input::Persisted { .. }
                    | Input::Purged { .. }
                    | Input::SnapshotPostponed => {}
                }
            }
        }
    }

    /// Waits for a usable connection.
    pub(super) async fn connected(&self) -> Connection {
        let mut receiver = self.connection.subscribe();
        let usable = receiver.wait_for(|current| current.as_ref().is_some_and(Connection::is_usable)).await;
        usable.ok().and_then(|current| current.clone()).expect("the backend holds the sender")
    }
}
