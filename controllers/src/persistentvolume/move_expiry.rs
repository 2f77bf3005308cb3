//! Releases the volumes of a `minik8s volume move` that has died, so that their pods start again. Pure.

use std::{collections::HashMap, time::Duration};

use api::volume_move::{MOVE_ANNOTATION, MoveRecord, Phase};
use client::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

use crate::framework::plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference};

/// Outlasts a leader election or a server's restart. An early expiry is safe, but costs the pods another restart.
const EXPIRY: Duration = Duration::from_secs(30);

/// The last renewal of each volume that is being moved.
#[derive(Default)]
pub struct Renewals(HashMap<String, Renewal>);

struct Renewal {
    record: MoveRecord,
    observed_at: Timestamp,
}

impl Renewals {
    pub fn plan(&mut self, volume: &PersistentVolume, now: Timestamp) -> Plan {
        let name = object::name(volume);
        let previous = self.0.remove(name);
        let Some(record) = running_move(volume) else { return Plan::nothing() };
        let observed_at = previous.filter(|it| it.record == record).map_or(now, |it| it.observed_at.min(now));
        self.0.insert(name.to_owned(), Renewal { record: record.clone(), observed_at });

        let time_left = EXPIRY.saturating_sub(now.duration_since(observed_at).unsigned_abs());
        if !time_left.is_zero() {
            return Plan::nothing().requeue_after(Some(time_left));
        }
        let message = format!("The move to node {} was interrupted: run `minik8s volume move` again", record.to);
        let annotations = json!({MOVE_ANNOTATION: record.released().encode()});
        let metadata = json!({"resourceVersion": volume.metadata.resource_version, "annotations": annotations});
        let write = Write::merge(ObjectRef::of(volume), Subresource::Main, json!({"metadata": metadata}));
        let event = EventNote::warning("VolumeMoveInterrupted", message);
        Plan::nothing().then(Step::parallel(vec![write.with_events(reference(volume), Some(event), None)]))
    }

    pub fn forget(&mut self, volume: &str) {
        self.0.remove(volume);
    }
}

/// Whether a running command has stopped the volume's pods, and has yet to delete the source.
pub fn is_switching(volume: &PersistentVolume) -> bool {
    running_move(volume).is_some_and(|record| matches!(record.phase, Phase::Held | Phase::Switched))
}

fn running_move(volume: &PersistentVolume) -> Option<MoveRecord> {
    let record = volume.metadata.annotations.as_ref().and_then(MoveRecord::in_annotations);
    record.filter(|record| record.holder.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistentvolume::{VolumeInput, plan_volume};

    #[test]
    fn volume_of_a_deleted_claim_is_released_after_the_switch() {
        for (phase, holder, writes) in [
            (Phase::Copying, Some("h"), 1),
            (Phase::Held, Some("h"), 0),
            (Phase::Switched, Some("h"), 0),
            (Phase::Switched, None, 1),
        ] {
            let record = MoveRecord { holder: holder.map(str::to_owned), phase, ..MoveRecord::default() };
            let volume = json!({
                "metadata": {"name": "v", "annotations": {MOVE_ANNOTATION: record.encode()}},
                "spec": {"claimRef": {"uid": "u"}},
                "status": {"phase": "Bound"},
            });
            let volume = &serde_json::from_value(volume).expect("a volume");
            let input = VolumeInput { volume, claim: None, class: None, nodes: &[], now: Timestamp::UNIX_EPOCH };
            assert_eq!(plan_volume(&input).writes().count(), writes, "{phase:?} {holder:?}");
        }
    }

    #[test]
    fn record_expires_unless_it_is_renewed() {
        let mut seen = Renewals::default();
        for (second, renewals, holder, writes, requeue_seconds) in [
            (0, 0, Some("h"), 0, Some(30)),
            (29, 1, Some("h"), 0, Some(30)),
            (58, 1, Some("h"), 0, Some(1)),
            (59, 1, Some("h"), 1, None),
            (99, 1, None, 0, None),
        ] {
            let record = MoveRecord { holder: holder.map(str::to_owned), renewals, ..MoveRecord::default() };
            let volume = json!({"metadata": {"name": "v", "annotations": {MOVE_ANNOTATION: record.encode()}}});
            let now = Timestamp::from_second(second).expect("a time");
            let plan = seen.plan(&serde_json::from_value(volume).expect("a volume"), now);
            assert_eq!((plan.writes().count(), plan.after), (writes, requeue_seconds.map(Duration::from_secs)));
        }
    }
}
