//! The Job controller.

use std::{collections::HashMap, sync::Arc};

use api::meta::selector::Selector;
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use parking_lot::Mutex;
use shared::views::pod::Pod;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching, owned_or_matching},
        mappers::{all_keys, potential_adopters, selector_for},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    job::{self, PodBackoff},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let for_pods = caches.clone();
    let triggers = Triggers::new().on(&caches.jobs, "the job changed", |change| vec![change.key.clone()]).try_on(
        &caches.pods,
        "a pod changed",
        move |change| affected_keys(&for_pods, change),
    );
    builder.run(Arc::new(JobController { caches, backoffs: Mutex::default() }), triggers);
}

fn selector(job: &Job) -> Selector {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.map_or(Selector::nothing(), Selector::from_typed)
}

/// Returns the Jobs that own, owned or could adopt a pod. Includes deleted Jobs, whose pods' finalizers must be
/// removed.
fn affected_keys(caches: &Caches, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
    let job_names = [&change.old, &change.new].into_iter().flatten().filter_map(|pod| job::name_of(pod));
    let mut keys: Vec<Key> = job_names.map(|name| Key::new(&change.key.namespace, name)).collect();
    keys.dedup();
    let selector_of =
        |job: &Job| selector_for(job.spec.as_ref().and_then(|spec| spec.selector.as_ref()), change.new.as_slice());
    keys.extend(potential_adopters(&caches.jobs, change, selector_of)?);
    Ok(keys)
}

struct JobController {
    caches: Caches,
    /// The UID and backoff state of each Job with failed pods.
    backoffs: Mutex<HashMap<Key, (String, PodBackoff)>>,
}

impl JobController {
    fn backoff(&self, job: &Job, pods: &[Arc<Pod>]) -> PodBackoff {
        let (key, uid) = (Key::of(job), object::uid(job));
        let mut backoffs = self.backoffs.lock();
        let stored = backoffs.remove(&key).filter(|(stored_uid, _)| stored_uid == uid);
        let mut backoff = stored.map(|(_, backoff)| backoff).unwrap_or_default();
        let controlled = pods.iter().filter(|pod| object::controller(&***pod).is_some_and(|owner| owner.uid == uid));
        controlled.for_each(|pod| backoff.observe(pod));
        if backoff.has_failures() {
            backoffs.insert(key, (uid.to_owned(), backoff.clone()));
        }
        backoff
    }
}

impl Controller for JobController {
    const NAME: &'static str = "job-controller";
    const WORKERS: usize = 8;

    /// Includes deleted Jobs that still have pods.
    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let mut keys = all_keys(&self.caches.jobs)?;
        let pods = self.caches.pods.read()?.list();
        keys.extend(pods.iter().filter_map(|pod| Some(Key::new(object::namespace(&**pod), job::name_of(pod)?))));
        keys.sort();
        keys.dedup();
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let namespace = &item.key.namespace;
        let job = self.caches.jobs.read()?.by_key(&item.key);
        let selector = job.as_ref().map_or(Selector::nothing(), |job| selector(job));
        let uid = job.as_ref().map(|job| object::uid(&**job));
        // Remove the tracking finalizer from the pods of earlier Jobs with this name. While a Job with the name exists,
        // look only at pods with the job name label, which is cheap. Once it is deleted, scan the whole namespace,
        // because a pod may lack that label.
        let mut leftover_pods = match &job {
            Some(_) => matching(self.caches.pods.read()?, namespace, &job::name_selector(&item.key.name)),
            None => self.caches.pods.read()?.list_in(namespace),
        };
        leftover_pods.retain(|pod| job::name_of(pod) == Some(&*item.key.name));
        leftover_pods.retain(|pod| match object::controller(&**pod) {
            Some(owner) => Some(owner.uid.as_str()) != uid,
            None => !selector.matches(pod.metadata.labels.as_ref()),
        });
        let plan = Plan::nothing().then(job::remove_finalizers(&leftover_pods));
        let Some(job) = &job else {
            self.backoffs.lock().remove(&item.key);
            return Ok(plan);
        };
        let pods = owned_or_matching(self.caches.pods.read()?, namespace, object::uid(&**job), &selector);
        let (backoff, failure) = (self.backoff(job, &pods), item.failure.as_deref());
        Ok(job::plan(plan, &job::Input { job, pods: &pods, backoff: &backoff, failure, now }))
    }
}
