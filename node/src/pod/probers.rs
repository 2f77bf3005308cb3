//! The probe tasks of one pod.

use std::{collections::HashMap, sync::Arc};

use futures_util::FutureExt;
use host::util::crashes::PodScope;
use runtime::ContainerId;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};

use crate::{
    backend::ContainerRuntime,
    probe::{self, ProbeKind, ProbeSpec, Report},
};

/// The capacity of the report queue; probers block when it is full.
const MAX_QUEUED_REPORTS: usize = 32;

/// Dropping it aborts the tasks.
pub struct Probers {
    /// A finished prober keeps its entry, so that a passed startup probe does not run again.
    started: HashMap<(ContainerId, ProbeKind), AbortHandle>,
    tasks: JoinSet<()>,
    reports: mpsc::Sender<Report>,
}

impl Probers {
    /// Also returns the receiver of the probers' reports.
    pub fn new() -> (Probers, mpsc::Receiver<Report>) {
        let (reports, receiver) = mpsc::channel(MAX_QUEUED_REPORTS);
        (Probers { started: HashMap::new(), tasks: JoinSet::new(), reports }, receiver)
    }

    /// Keeps one prober for each of `specs`, and aborts the others.
    pub fn reconcile(&mut self, specs: Vec<ProbeSpec>, runtime: &Arc<dyn ContainerRuntime>) {
        self.started.retain(|(id, kind), task| {
            let keep = specs.iter().any(|spec| spec.id == *id && spec.kind == *kind);
            if !keep {
                task.abort();
            }
            keep
        });
        for spec in specs {
            self.started.entry((spec.id.clone(), spec.kind)).or_insert_with(|| {
                let prober = probe::run(Box::new(spec), Arc::clone(runtime), self.reports.clone());
                self.tasks.spawn(PodScope::current().attach(prober.boxed()))
            });
        }
        while self.tasks.try_join_next().is_some() {}
    }

    pub fn abort_all(&mut self) {
        self.tasks.abort_all();
    }
}
