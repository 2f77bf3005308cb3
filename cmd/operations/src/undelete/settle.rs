//! Waits for deletions that are still in progress. The trash is complete only after them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use admin_client::{RETRY_PERIOD, retry};
use api::{cluster_api::trash::DeletedObject, json::str_field, meta, well_known::PROVISIONED_BY_ANNOTATION};
use reporting::{Result, bail, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{client::TrashClient, contents::Contents, existing, target::reference_to};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    cluster::reference,
    local_volume::{local_handle, node_of},
    migration::{ObjectId, group_kind, volumes::workloads::uses},
};

pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Databases take minutes to stop.
const TIMEOUT: Duration = Duration::from_secs(600);
/// A pod's default grace period, and a little more. A purge for space must not wait for a deletion that is stuck.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(40);
/// By then, the garbage collector has begun to delete the pods of a deleted workload.
const COLLECTOR_DELAY: Duration = Duration::from_secs(10);

pub struct Settler<'a> {
    pub client: TrashClient<'a>,
    /// Whether the trash may have changed since this was reset.
    pub has_waited: bool,
}

impl Settler<'_> {
    pub async fn wait_if_terminating(&mut self, object: &Value) -> Result<()> {
        // The kind of a deleted CRD has no objects.
        if self.client.cluster.resource(object).is_err() {
            return Ok(());
        }
        self.wait_while(object, |current| meta::deletion_timestamp(current).is_some()).await
    }

    /// Waits for what goes with these deleted objects: their dependents, their claims, and the volumes of those.
    /// `saved` has the content of those that are not in `bulk`.
    pub async fn wait_for_consequences(
        &mut self,
        saved: &[Value],
        bulk: &[&DeletedObject],
        contents: &Contents,
    ) -> Result<()> {
        let uids = BTreeSet::from_iter(saved.iter().map(meta::uid).chain(bulk.iter().map(|it| it.uid.as_str())));
        let is_doomed = |object: &Value| {
            let owners = meta::owner_references(object);
            let is_orphan = !owners.is_empty() && owners.iter().all(|owner| uids.contains(str_field(owner, "uid")));
            let is_needed = || object["kind"] == CLAIM && saved.iter().any(|it| uses(it, &ObjectId::of(object)));
            is_orphan || meta::deletion_timestamp(object).is_some() && is_needed()
        };
        let namespaces = saved.iter().map(meta::namespace).chain(bulk.iter().map(|it| it.namespace.as_str()));
        for namespace in BTreeSet::from_iter(namespaces.filter(|name| !name.is_empty())) {
            for kind in [CLAIM, "Secret"] {
                self.wait_for_each(&reference(kind, namespace, ""), &is_doomed).await?;
            }
        }
        // What a namespace took with it is gone once that is.
        let mut names_by_collection = BTreeMap::new();
        for object in bulk.iter().filter(|object| object.purged_with().is_none()) {
            let entry = names_by_collection.entry((&object.api_version, &object.kind, &object.namespace));
            entry.or_insert_with(|| (*object, BTreeSet::new())).1.insert(object.name.as_str());
        }
        for (example, names) in names_by_collection.into_values() {
            let is_pending = |it: &Value| meta::deletion_timestamp(it).is_some() && names.contains(meta::name(it));
            self.wait_for_each(&reference_to(example), &is_pending).await?;
        }
        // A provisioned volume is awaited with its claim, unless its node is down.
        for object in saved.iter().filter(|object| meta::annotation(object, PROVISIONED_BY_ANNOTATION).is_none()) {
            self.wait_if_terminating(object).await?;
            let name = str_field(&object["spec"], "volumeName");
            if group_kind(object) == ("", CLAIM) && !name.is_empty() {
                let is_pending = |volume: &Value| {
                    is_being_reclaimed(volume, meta::uid(object)) && !contents.unreached.contains_key(node_of(volume))
                };
                self.wait_while(&reference(VOLUME, "", name), is_pending).await?;
            }
        }
        Ok(())
    }

    /// Waits briefly for these namespaces, and for the volumes of these claims. Returns those that are still there.
    pub async fn wait_briefly(&self, uids: &BTreeSet<&str>, contents: &Contents) -> Result<Vec<ObjectId>> {
        let is_pending = |object: &&Value| {
            let claim_uid = str_field(&object["spec"]["claimRef"], "uid");
            let is_trashed = local_handle(object).is_some() && !contents.unreached.contains_key(node_of(object));
            group_kind(object) == ("", "Namespace") && uids.contains(meta::uid(object))
                || is_trashed && uids.contains(claim_uid) && is_being_reclaimed(object, claim_uid)
        };
        let started = Instant::now();
        loop {
            let objects = [self.list("Namespace", "").await?, self.list(VOLUME, "").await?].concat();
            let pending = Vec::from_iter(objects.iter().filter(is_pending).map(ObjectId::of));
            if pending.is_empty() || started.elapsed() > BRIEF_TIMEOUT {
                return Ok(pending);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn list(&self, kind: &str, namespace: &str) -> Result<Vec<Value>> {
        let TrashClient { cluster, reporter } = self.client;
        let resource = cluster.resource(&reference(kind, "", ""))?;
        retry(RETRY_PERIOD, reporter, || cluster.list(resource, namespace)).await
    }

    /// Waits for the objects that have the kind and the namespace of `example`. `is_pending` may read only metadata.
    async fn wait_for_each(&mut self, example: &Value, is_pending: &impl Fn(&Value) -> bool) -> Result<()> {
        let mut pending = Vec::new();
        let visit = |object: Value| pending.extend(is_pending(&object).then(|| meta::name(&object).to_owned()));
        existing::for_each(self.client, example, meta::namespace(example), visit).await?;
        let mut object = example.clone();
        for name in pending {
            object["metadata"]["name"] = name.into();
            self.wait_while(&object, is_pending).await?;
        }
        Ok(())
    }

    async fn wait_while(&mut self, object: &Value, is_pending: impl Fn(&Value) -> bool) -> Result<()> {
        let TrashClient { cluster, reporter } = self.client;
        let (id, started) = (ObjectId::of(object), Instant::now());
        let mut is_reported = false;
        while let Some(current) = retry(RETRY_PERIOD, reporter, || cluster.get(object)).await?.filter(&is_pending) {
            if !std::mem::replace(&mut is_reported, true) {
                reporter.info(format!("waiting until the deletion of {id} has finished"));
            }
            self.has_waited = true;
            if started.elapsed() > COLLECTOR_DELAY {
                self.check_unused(&current).await?;
            }
            ensure!(
                started.elapsed() < TIMEOUT,
                "{id} is still being deleted: `minik8s doctor` shows what holds it. Run this again once it is gone"
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if the deletion cannot finish by itself.
    async fn check_unused(&self, object: &Value) -> Result<()> {
        let id = ObjectId::of(object);
        if group_kind(object) != ("", CLAIM) {
            return Ok(());
        }
        let pods = self.list("Pod", &id.namespace).await?;
        if let Some(pod) = pods.iter().find(|pod| meta::deletion_timestamp(pod).is_none() && uses(pod, &id)) {
            bail!(
                "{id} has its data, and is deleted only once the pod {} has stopped. Scale that pod's workload to 0, \
                 run this again, and scale it back",
                meta::name(pod)
            );
        }
        Ok(())
    }
}

/// Whether a volume of this deleted claim is about to go, and its data to the trash.
pub fn is_being_reclaimed(volume: &Value, claim_uid: &str) -> bool {
    let will_go = volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" && volume["status"]["phase"] != "Failed";
    volume["spec"]["claimRef"]["uid"] == claim_uid && (will_go || meta::deletion_timestamp(volume).is_some())
}
