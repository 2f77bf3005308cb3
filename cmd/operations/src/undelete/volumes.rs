//! Gives a deleted claim its volume back, before the claim is created.
//!
//! The volume is reserved for the claim's name, so that even a claim that a StatefulSet creates meanwhile gets it.

use admin_client::{RETRY_PERIOD, retry};
use api::{
    json::str_field,
    meta,
    well_known::{BIND_COMPLETED_ANNOTATION, PROVISIONED_BY_ANNOTATION},
};
use node::volumes::trash::protocol::{Request, Restore};
use reporting::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use utils::text::fractional_size;

use super::{
    client::TrashClient,
    contents::{Contents, TrashedVolume, short_id},
    restore::Options,
    settle::is_being_reclaimed,
    target::is_kind,
};
use crate::{
    backup::{
        manifest::{CLAIM, VOLUME},
        restore::placement::volume_on,
    },
    cluster::reference,
    local_volume::{local_handle, node_of},
    migration::{
        ObjectId,
        missing::{FIELD_MANAGER, Origin},
        object::remove,
    },
    node_client::NodeClient,
};

pub struct VolumeRestorer<'a> {
    pub client: TrashClient<'a>,
    pub contents: &'a Contents,
    pub options: &'a Options,
    /// Whether the user has asked for the claim itself.
    pub is_claim_named: bool,
}

/// Where the data of a deleted claim is.
enum Data<'a> {
    /// The claim was never bound, or its volume is its own again.
    InPlace,
    Trashed(&'a TrashedVolume),
    /// On this PersistentVolume, which is not bound.
    Retained(Value),
    /// Where this deleted PersistentVolume had it.
    Unregistered(Value),
    /// With the reason.
    Gone(String),
}

impl VolumeRestorer<'_> {
    /// Returns the claim to create. Can be repeated.
    pub async fn restore(&self, saved: &Value) -> Result<Value> {
        retry(RETRY_PERIOD, self.client.reporter, || self.try_restore(saved)).await
    }

    async fn try_restore(&self, saved: &Value) -> Result<Value> {
        let TrashClient { cluster, reporter } = self.client;
        let mut claim = saved.clone();
        if let Some(name) = &self.options.to_claim {
            meta::set_name(&mut claim, name);
            meta::unset(&mut claim, "ownerReferences");
        }
        if let Some(trashed) = self.contents.volume_of(meta::uid(saved)) {
            claim["spec"]["volumeName"] = meta::name(&trashed.entry.volume).into();
        }
        let label = format!("claim {}/{}", meta::namespace(&claim), meta::name(&claim));
        let current = cluster.get(&claim).await?;
        let is_replaced = current.as_ref().is_some_and(|it| it["spec"]["volumeName"] != claim["spec"]["volumeName"]);
        let data = self.locate(saved, &claim, current.as_ref()).await?;
        if matches!(data, Data::Gone(_)) && !self.options.allow_empty {
            self.check_not_deleted_again(saved)?;
        }
        let done = match data {
            Data::InPlace => return Ok(claim),
            Data::Gone(reason) if is_replaced && self.is_claim_named => {
                bail!("{label} is a new one, and stays. The deleted one has no data left: {reason}")
            }
            Data::Gone(reason) if is_replaced => {
                reporter
                    .warning(format!("{label} is a new one, and stays. The deleted one has no data left: {reason}"));
                return Ok(claim);
            }
            Data::Gone(reason) if self.options.allow_empty && current.is_none() => {
                reporter.warning(format!("{label} starts empty: {reason}"));
                remove(&mut claim, "/spec", &["volumeName"]);
                return Ok(claim);
            }
            Data::Gone(reason) => bail!("its data is gone: {reason}. {}", advice_without_data(&ObjectId::of(saved))),
            _ if is_replaced => bail!(
                "a new claim has the name {}, and is left unchanged. To get the data beside it, run `minik8s undelete \
                 pvc {} -n {} --id {} --to-claim NAME`. To get it in its place, stop the new claim's pods, delete it, \
                 and run that without --to-claim",
                meta::name(&claim),
                meta::name(saved),
                meta::namespace(saved),
                short_id(meta::uid(saved))
            ),
            Data::Trashed(trashed) => self.take_from_trash(trashed, &claim).await?,
            Data::Retained(volume) => self.reserve(&volume, &claim).await?,
            Data::Unregistered(volume) => self.register(&volume, &claim).await?,
        };
        reporter.record_change();
        reporter.info(format!("{label}: {} {done}", if self.options.dry_run { "would get" } else { "got back" }));
        Ok(claim)
    }

    /// The author of a claim can name any volume in it, so a volume counts only if it names the claim too.
    async fn locate(&self, saved: &Value, claim: &Value, current: Option<&Value>) -> Result<Data<'_>> {
        let (uid, name) = (meta::uid(saved), str_field(&claim["spec"], "volumeName"));
        if name.is_empty() {
            return Ok(Data::InPlace);
        }
        let trashed = self.contents.volume_of(uid);
        let Some(volume) = self.client.cluster.get(&reference(VOLUME, "", name)).await? else {
            return match trashed {
                Some(trashed) => Ok(Data::Trashed(trashed)),
                None => self.locate_without_volume(saved, name).await,
            };
        };
        let holder = &volume["spec"]["claimRef"];
        let holder_uid = str_field(holder, "uid");
        let is_for = |it: &Value| holder["namespace"] == meta::namespace(it) && holder["name"] == meta::name(it);
        if is_being_reclaimed(&volume, uid) {
            self.check_reached(node_of(&volume))?;
            bail!("its volume {name} is being deleted: run this again once it is gone");
        }
        if is_for(claim) && (holder_uid.is_empty() || current.is_some_and(|it| meta::uid(it) == holder_uid)) {
            return Ok(trashed.map_or(Data::InPlace, Data::Trashed));
        }
        if is_retained_for(&volume, saved)? {
            return Ok(Data::Retained(volume));
        }
        if !was_bound(saved) {
            return Ok(Data::InPlace);
        }
        let holder = format!("{}/{}", str_field(holder, "namespace"), str_field(holder, "name"));
        Ok(Data::Gone(format!("its volume {name} has since been given to the claim {holder}")))
    }

    async fn locate_without_volume(&self, saved: &Value, name: &str) -> Result<Data<'_>> {
        let deleted = self.contents.objects.iter().filter(|object| is_kind(object, VOLUME) && object.name == name);
        let versions = self.client.read(&Vec::from_iter(deleted)).await?;
        let gone = Data::Gone("it has expired, was purged, or was never in the trash".to_owned());
        let Some(volume) = versions.into_iter().rfind(|it| it["spec"]["claimRef"]["uid"] == meta::uid(saved)) else {
            if !was_bound(saved) {
                return Ok(Data::InPlace);
            }
            self.contents.unreached.keys().try_for_each(|node| self.check_reached(node))?;
            return Ok(gone);
        };
        let has_data = match local_handle(&volume) {
            Some(handle) => {
                let node = node_of(&volume);
                self.check_reached(node)?;
                if self.client.cluster.get(&reference("Node", "", node)).await?.is_none() {
                    return Ok(Data::Gone(format!("its node {node} has left the cluster")));
                }
                NodeClient { server: &self.client.cluster.admin, node }.status_of(handle.to_owned()).await?.exists
            }
            None => {
                volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
                    || meta::annotation(&volume, PROVISIONED_BY_ANNOTATION).is_none()
            }
        };
        Ok(if has_data { Data::Unregistered(volume) } else { gone })
    }

    /// Fails if the claim was restored once, and its data is in the trash again.
    fn check_not_deleted_again(&self, saved: &Value) -> Result<()> {
        let Some(later) = self.contents.successor(meta::uid(saved)) else { return Ok(()) };
        let deletions = self.contents.deletions();
        let listed = deletions.iter().rfind(|deletion| deletion.members.iter().any(|it| it.uid == later.uid));
        bail!(
            "it was restored before, and its data is now in the later deletion {}. To get it, run `minik8s undelete \
             pvc {} -n {} --id {}`, and run this again",
            short_id(&listed.map_or(later, |deletion| deletion.root).uid),
            later.name,
            later.namespace,
            short_id(&later.uid)
        )
    }

    fn check_reached(&self, node: &str) -> Result<()> {
        match self.contents.unreached.get(node) {
            Some(reason) => bail!("its data may be on node {node}, so run this again once that responds: {reason}"),
            None => Ok(()),
        }
    }

    async fn take_from_trash(&self, trashed: &TrashedVolume, claim: &Value) -> Result<String> {
        if let Some(obstacle) = trashed.obstacle() {
            bail!("{obstacle}");
        }
        let TrashedVolume { node, entry } = trashed;
        let size = entry.bytes.map_or_else(|| "its data".to_owned(), fractional_size);
        if !self.options.dry_run {
            let restore = Restore {
                id: entry.id.clone(),
                handle: entry.restored_as.clone().unwrap_or_else(|| entry.handle.clone()),
                namespace: meta::namespace(claim).to_owned(),
                claim: meta::name(claim).to_owned(),
            };
            let mut volume = entry.volume.clone();
            volume["spec"]["csi"]["volumeHandle"] = restore.handle.as_str().into();
            self.client.call(node, &Request::Restore(restore)).await?;
            self.create_local(node, &volume, claim).await?;
        }
        Ok(format!("{size} on node {node}"))
    }

    async fn reserve(&self, volume: &Value, claim: &Value) -> Result<String> {
        let mut holder = claim_ref(claim);
        holder["uid"] = Value::Null;
        holder["resourceVersion"] = Value::Null;
        let patch =
            json!({"metadata": {"resourceVersion": meta::resource_version(volume)}, "spec": {"claimRef": holder}});
        if !self.options.dry_run {
            let result = self.client.cluster.merge_patch(volume, &patch).await;
            result.map_err(|error| match error.status() {
                Some(reqwest::StatusCode::CONFLICT) => error.into_temporary(),
                _ => error,
            })?;
        }
        Ok(format!("its retained volume {}", meta::name(volume)))
    }

    async fn register(&self, saved_volume: &Value, claim: &Value) -> Result<String> {
        let done = format!("its volume {}", meta::name(saved_volume));
        if self.options.dry_run {
            return Ok(done);
        }
        if local_handle(saved_volume).is_some() {
            self.create_local(node_of(saved_volume), saved_volume, claim).await?;
        } else {
            let mut volume = Origin::Trash.prepare(saved_volume);
            volume["spec"]["claimRef"] = claim_ref(claim);
            ensure!(self.client.cluster.create_as(&volume, FIELD_MANAGER).await?, "{done} was created meanwhile");
        }
        Ok(done)
    }

    async fn create_local(&self, node: &str, template: &Value, claim: &Value) -> Result<()> {
        let cluster = self.client.cluster;
        let object = cluster.get(&reference("Node", "", node)).await?;
        let object = object.with_context(|| format!("its node {node} has left the cluster"))?;
        let mut volume = volume_on(&object, template, meta::name(template), None);
        volume["spec"]["claimRef"] = claim_ref(claim);
        cluster.create(&volume).await.map(drop)
    }
}

pub fn advice_without_data(ObjectId { namespace, name, .. }: &ObjectId) -> String {
    format!(
        "Restore it with `minik8s backup restore -n {namespace} --claim {name}` and run this again, or add \
         --allow-empty to start without it"
    )
}

/// Whether a volume still names a deleted claim. Fails if it names none, since it may have anyone's data by now.
pub(super) fn is_retained_for(volume: &Value, saved: &Value) -> Result<bool> {
    let (holder, name) = (&volume["spec"]["claimRef"], meta::name(volume));
    ensure!(
        !holder.is_null() || !was_bound(saved),
        "its volume {name} has no claimRef, and may have another claim's data. If the data is this claim's, run \
         `kubectl patch pv {name} -p '{}'`, and run this again",
        json!({"spec": {"claimRef": claim_ref(saved)}})
    );
    Ok(match str_field(holder, "uid") {
        "" => holder["namespace"] == meta::namespace(saved) && holder["name"] == meta::name(saved),
        uid => uid == meta::uid(saved),
    })
}

fn was_bound(claim: &Value) -> bool {
    claim["status"]["phase"] == "Bound" || meta::annotation(claim, BIND_COMPLETED_ANNOTATION).is_some()
}

/// Without a UID, which the claim gets only when it is created.
fn claim_ref(claim: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": CLAIM, "namespace": meta::namespace(claim), "name": meta::name(claim)})
}
