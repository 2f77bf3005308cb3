//! Telling the API: one write of a pod's status, or its deletion, at a time. Nothing is lost, as what differs is written
//! in the end; nothing is written twice, as only the newest status is.

use std::sync::Arc;

use client::{DeleteOptions, Patch, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::{Value, json};

use super::{
    act::{Outcome, uid},
    grant::PENDING,
    member::{Member, Role, shape},
    plan::Plan,
    resize::{self, RESIZING},
    status::status,
    worker::Worker,
    world::{Desired, Phase, World},
};
use crate::{context::Context, pod_object::is_ready};

/// A status that only tells of progress waits so long for a better one, which then goes out in its place: a pod that
/// starts quickly costs one write instead of three, and one that begins again at once does not leave its services.
const STATUS_PATIENCE: SignedDuration = SignedDuration::from_millis(250);
/// After a failed write of status or of the deletion; it doubles.
const WRITE_RETRY: SignedDuration = SignedDuration::from_millis(200);
const WRITE_RETRY_MAX: SignedDuration = SignedDuration::from_secs(10);

/// What the API has been told, and what it is still to be told.
pub(super) struct Tell {
    pub(super) sent: PodStatus,
    /// Objects from this revision on show what others have made of `sent`.
    pub(super) told_at: u64,
    pub(super) current: PodStatus,
    /// When `current` began to differ from `sent`.
    pub(super) since: Option<Timestamp>,
    pub(super) saved: Saved,
    pub(super) writing: Option<Write>,
    pub(super) failures: u32,
    pub(super) retry_at: Option<Timestamp>,
}

/// Whether the checkpoint shows the current status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Saved {
    Never,
    Stale,
    Now,
}

#[derive(Clone)]
pub(super) enum Write {
    Status(Box<PodStatus>),
    Delete,
}

impl Worker {
    /// Brings the API up to date, one write at a time; gives the time at which to try again.
    pub(super) fn tell(&mut self, plan: &Plan, now: Timestamp) -> Option<Timestamp> {
        let current = status(&self.pod, &self.world, &self.context.node.ips, &self.tell.current, now);
        if current != self.tell.current {
            for note in resize::notes(&self.pod, &self.tell.current, &current) {
                self.context.events.pod(&self.pod, None, note);
            }
            self.tell.current = current;
            self.tell.saved = self.tell.saved.min(Saved::Stale);
        }
        let patient_until = self.patient_until(now);
        // What is about to change is kept once it has.
        if self.tell.saved == Saved::Never || self.tell.saved == Saved::Stale && patient_until.is_none() {
            self.save();
        }
        if self.tell.writing.is_some() || self.gone {
            return patient_until;
        }
        if object::revision(&*self.pod) >= self.tell.told_at && contradicted(self.pod.status.as_ref(), &self.tell.sent)
        {
            // While this node was cut off it was given up: what others wrote in its stead has to be put right.
            self.tell.sent = PodStatus::default();
        }
        if let Some(at) = self.tell.retry_at.filter(|at| *at > now) {
            return Some(at);
        }
        let write = if self.tell.current != self.tell.sent {
            if patient_until.is_some() {
                return patient_until;
            }
            Write::Status(Box::new(self.tell.current.clone()))
        } else if plan.stopped
            && self.world.has_let_go(&self.pod)
            && self.pod.metadata.deletion_timestamp.is_some()
            && !self.deleted
        {
            Write::Delete
        } else {
            return None;
        };
        self.tell.writing = Some(write.clone());
        self.tell.since = None;
        self.task(send(Arc::clone(&self.context), Arc::clone(&self.pod), write));
        None
    }

    /// Until when a status that only tells of progress waits for a better one.
    fn patient_until(&mut self, now: Timestamp) -> Option<Timestamp> {
        let Tell { current, sent, since, .. } = &mut self.tell;
        if current == sent {
            *since = None;
            return None;
        }
        let until = *since.get_or_insert(now) + STATUS_PATIENCE;
        (now < until
            && (is_quiet(current, sent)
                || is_starting(&self.world, current, sent)
                || is_restarting(&self.pod, &self.world, now)))
        .then_some(until)
    }

    /// `result` has the revision that came of the write.
    pub(super) fn fold_written(&mut self, result: Result<u64, client::Error>, now: Timestamp) {
        let Some(write) = self.tell.writing.take() else { return };
        match result {
            Ok(revision) => {
                match write {
                    Write::Status(status) => (self.tell.sent, self.tell.told_at) = (*status, revision + 1),
                    Write::Delete => self.deleted = true,
                }
                (self.tell.failures, self.tell.retry_at) = (0, None);
            }
            // The object is gone, or is another pod of the same name: the manager will say so.
            Err(error) if error.is_not_found() => {
                if let Write::Status(status) = write {
                    self.tell.sent = *status;
                } else {
                    self.deleted = true;
                }
            }
            Err(error) => {
                let delay = WRITE_RETRY.saturating_mul(1 << self.tell.failures.min(16)).min(WRITE_RETRY_MAX);
                self.tell.failures += 1;
                self.tell.retry_at = Some(now + delay);
                tracing::debug!(pod = uid(&self.pod), %error, "the API server did not take the pod's status");
            }
        }
    }
}

/// The status only tells that a start is making progress. Pure.
fn is_quiet(current: &PodStatus, sent: &PodStatus) -> bool {
    let pending = |status: &PodStatus| status.phase.as_deref().is_none_or(|phase| phase == Phase::Pending.name());
    let trouble = |status: &PodStatus| {
        let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        all.filter_map(|c| c.state.as_ref()?.waiting.as_ref()?.message.as_ref()).count()
    };
    pending(current) && pending(sent) && trouble(current) == trouble(sent)
}

/// Running already, and about to be ready. Pure.
fn is_starting(world: &World, current: &PodStatus, sent: &PodStatus) -> bool {
    let young = world.containers.values().all(|view| view.attempt == 0 && view.exit().is_none());
    young
        && world.desired == Desired::Run
        && current.phase.as_deref() == Some(Phase::Running.name())
        && !is_ready(current)
        && !is_ready(sent)
}

/// What does not run has ended, and begins again at once. Pure.
fn is_restarting(pod: &Pod, world: &World, now: Timestamp) -> bool {
    let lasting = || shape(pod).into_iter().filter(|member| matches!(member.role, Role::Main | Role::Sidecar));
    let begins = |member: Member<'_>| {
        let view = world.view(member.name());
        // One that has ended before, and does not show that end any more, is being made again.
        view.exit().map_or(view.last.is_some(), |exit| {
            let until = view.backoff.until(exit.finished_at);
            view.renews || view.restarts(pod, member, exit) && until.is_none_or(|until| until <= now)
        })
    };
    let mut still = lasting().filter(|member| !world.view(member.name()).running()).peekable();
    // That all begin again is told before they have.
    world.desired == Desired::Run && !world.begins_again(pod) && still.peek().is_some() && still.all(begins)
}

/// One write about the pod. It is addressed to the uid, so that a namesake is never meant.
async fn send(context: Arc<Context>, pod: Arc<Pod>, write: Write) -> Outcome {
    let (namespace, name) = (object::namespace(&*pod), object::name(&*pod));
    let _permit = context.permits.status_writes.acquire().await;
    let result = match write {
        Write::Status(status) => match status_patch(&pod, &status) {
            Ok(patch) => {
                let written = context.client.patch_status::<Pod>(namespace, name, &patch).await;
                written.map(|pod| object::revision(&pod))
            }
            Err(error) => {
                tracing::error!(pod = uid(&pod), %error, "a status cannot be encoded");
                Ok(object::revision(&*pod))
            }
        },
        Write::Delete => {
            let options = DeleteOptions::uid(uid(&pod)).grace(0);
            match context.client.delete::<Pod>(namespace, name, &options).await {
                // Another object has the name: ours is gone.
                Err(error) if error.is_conflict() => Ok(object::revision(&*pod)),
                other => other.map(|()| object::revision(&*pod)),
            }
        }
    };
    Outcome::Written(result)
}

/// Another state is shown of a condition that this node has told about. Pure.
fn contradicted(shown: Option<&PodStatus>, told: &PodStatus) -> bool {
    let conditions = shown.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    told.conditions.iter().flatten().any(|own| {
        let other = conditions.iter().find(|c| c.type_ == own.type_);
        other.is_none_or(|c| c.status != own.status)
    })
}

/// Only what this node owns: conditions of others merge by type, and whatever ours do not have any more is cleared.
fn status_patch(pod: &Pod, status: &PodStatus) -> Result<Patch, serde_json::Error> {
    let mut value = object::to_value(status)?;
    if let Some(fields) = value.as_object_mut() {
        for cleared in ["reason", "message", "podIP", "podIPs"] {
            fields.entry(cleared).or_insert(Value::Null);
        }
        // Merged lists would keep the addresses that the pod had before.
        for list in ["hostIPs", "podIPs"] {
            if let Some(addresses) = fields.get_mut(list).and_then(Value::as_array_mut) {
                addresses.push(json!({"$patch": "replace"}));
            }
        }
        if let Some(conditions) = fields.get_mut("conditions").and_then(Value::as_array_mut) {
            // Once one holds, nobody is to read why it did not.
            for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
                for cleared in ["reason", "message"] {
                    condition.entry(cleared).or_insert(Value::Null);
                }
            }
            let is_missing = |kind: &&str| conditions.iter().all(|condition| condition["type"] != *kind);
            let missing: Vec<&str> = [PENDING, RESIZING].into_iter().filter(is_missing).collect();
            conditions.extend(missing.into_iter().map(|kind| json!({"type": kind, "$patch": "delete"})));
        }
    }
    Ok(Patch::Strategic(json!({"metadata": {"uid": pod.metadata.uid}, "status": value})))
}

#[cfg(test)]
mod tests {
    use api::{
        catalog::core,
        patch::{self, PatchKind},
    };
    use k8s_openapi::api::core::v1::PodCondition;

    use super::{
        super::world::{Backoff, ContainerNow, ContainerView, Exit},
        *,
    };

    #[test]
    fn what_begins_again_at_once_is_waited_for() {
        let now = Timestamp::UNIX_EPOCH;
        let begins = |policy: &str, delay: i64| {
            let spec = json!({"restartPolicy": policy, "containers": [{"name": "a"}, {"name": "b"}]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            let exit = Exit {
                id: "i".to_owned(),
                attempt: 0,
                code: 0,
                signal: None,
                reason: "Completed".to_owned(),
                message: None,
                started_at: None,
                finished_at: now,
            };
            let backoff = Backoff { delay: SignedDuration::from_secs(delay), updated: Some(now), ..Backoff::default() };
            let next = ContainerView { last: Some(exit.clone()), ..ContainerView::default() };
            let ended = ContainerView { now: ContainerNow::Exited(exit), backoff, ..ContainerView::default() };
            let running = ContainerNow::Running { id: "j".to_owned(), started_at: now };
            let mut world = World::default();
            *world.view_mut("a") = ContainerView { now: running, ..ContainerView::default() };
            *world.view_mut("b") = next;
            assert!(is_restarting(&pod, &world, now), "it is being made");
            *world.view_mut("b") = ended;
            is_restarting(&pod, &world, now)
        };
        assert_eq!([begins("Always", 0), begins("Always", 10), begins("OnFailure", 0)], [true, false, false]);
    }

    #[test]
    fn a_patch_takes_back_what_does_not_hold_any_more() {
        let condition = |kind: &str| json!({"type": kind, "status": "True"});
        let shown = |kinds: &[&str]| json!({"status": {"conditions": kinds.iter().map(|kind| condition(kind)).collect::<Vec<_>>()}});
        let ready = PodCondition { type_: "Ready".to_owned(), status: "True".to_owned(), ..PodCondition::default() };
        let status = PodStatus { conditions: Some(vec![ready]), ..PodStatus::default() };
        let Ok(Patch::Strategic(patch)) = status_patch(&Pod::default(), &status) else { panic!("a strategic patch") };
        for before in [&["a.example.org/b", RESIZING, PENDING][..], &["a.example.org/b"]] {
            let after = patch::apply(PatchKind::Strategic, &core("pods").schema, shown(before), &patch).unwrap();
            let conditions = after["status"]["conditions"].as_array().unwrap();
            let mut kinds: Vec<&str> = conditions.iter().filter_map(|condition| condition["type"].as_str()).collect();
            kinds.sort_unstable();
            assert_eq!(kinds, ["Ready", "a.example.org/b"]);
        }
    }

    #[test]
    fn nothing_is_left_of_what_was_so_before() {
        let status = |holds: &str, address: &str, why: Option<&str>| -> PodStatus {
            let ready = json!({"type": "Ready", "status": holds, "reason": why, "message": why});
            let addresses = json!([{"ip": address}]);
            let status = json!({"conditions": [ready], "podIPs": addresses, "hostIPs": addresses});
            serde_json::from_value(status).expect("a status")
        };
        let (before, now) = (status("False", "10.0.0.1", Some("NodeNotReady")), status("True", "10.0.0.2", None));
        let Ok(Patch::Strategic(patch)) = status_patch(&Pod::default(), &now) else { panic!("a strategic patch") };
        for shown in [json!({}), json!({"status": before})] {
            let mut after = patch::apply(PatchKind::Strategic, &core("pods").schema, shown, &patch).unwrap();
            assert_eq!(after["status"].take(), object::to_value(&now).unwrap());
        }
    }
}
