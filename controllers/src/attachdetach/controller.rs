//! The attach/detach controller, keyed by node.

use std::sync::Arc;

use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use shared::{
    storage::{csi_source, is_bound, volume_name},
    views::pod::Pod,
};

use crate::{
    attachdetach,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        pod_util,
        runner::{self, Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let claim_caches = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.pods, "a pod was scheduled or terminated", |change: &Change<Pod>| {
            let node_needing_volumes = |pod: &Option<Arc<Pod>>| {
                let pod = pod.as_ref().filter(|pod| pod.claims().next().is_some() && !pod_util::is_finished(pod))?;
                Some(pod_util::node(pod).to_owned()).filter(|node| !node.is_empty())
            };
            let (old, new) = (node_needing_volumes(&change.old), node_needing_volumes(&change.new));
            if old == new { Vec::new() } else { old.into_iter().chain(new).map(|node| Key::new("", node)).collect() }
        })
        .try_on(&caches.claims, "a claim was bound", move |change: &Change<PersistentVolumeClaim>| {
            let pods = claim_caches.pods_using_claim(&change.key)?;
            let nodes = pods.iter().map(|pod| pod_util::node(pod)).filter(|node| !node.is_empty());
            Ok(nodes.map(|node| Key::new("", node)).collect())
        })
        .on(&caches.attachments, "an attachment changed", |change| {
            let versions = [&change.old, &change.new].into_iter().flatten();
            versions.map(|attachment| Key::new("", &attachment.spec.node_name)).collect()
        })
        .on(&caches.nodes, "the node's volumesInUse changed", |change: &Change<Node>| {
            let volumes_in_use =
                |node: &Option<Arc<Node>>| node.as_ref().and_then(|node| node.status.clone()?.volumes_in_use);
            if change.new.is_some() && volumes_in_use(&change.old) == volumes_in_use(&change.new) {
                return Vec::new();
            }
            vec![change.key.clone()]
        });
    builder.run(Arc::new(AttachDetachController { caches, started: runner::now() }), triggers);
}

struct AttachDetachController {
    caches: Caches,
    started: Timestamp,
}

impl Controller for AttachDetachController {
    const NAME: &'static str = "attachdetach-controller";
    /// One worker, so that two nodes cannot attach the same single-node volume at once.
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let attached = self.caches.attachments.read()?.list();
        let mut keys = all_keys(&self.caches.nodes)?;
        keys.extend(attached.iter().map(|attachment| Key::new("", &attachment.spec.node_name)));
        keys.sort();
        keys.dedup();
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let (caches, name) = (&self.caches, &item.key.name);
        let mut desired_volumes = Vec::new();
        for pod in caches.pods_on(name)?.into_iter().filter(|pod| !pod_util::is_finished(pod)) {
            for claim in pod.claims() {
                let Some(claim) = caches.claims.read()?.get(object::namespace(&*pod), &claim) else { continue };
                // Any claim can name any volume, and any pod a node, so only the binding gives a right to the volume.
                let Some(volume) = volume_name(&claim).filter(|_| is_bound(&claim)) else { continue };
                let Some(volume) = caches.volumes.read()?.get("", volume) else { continue };
                let Some(source) = csi_source(&volume) else { continue };
                // Attachment is required unless the CSIDriver opts out.
                let driver = caches.drivers.read()?.get("", &source.driver);
                if driver.is_none_or(|driver| driver.spec.attach_required != Some(false)) {
                    desired_volumes.push((volume, pod.clone()));
                }
            }
        }
        let attachments = caches.attachments.read()?.list();
        let node = caches.nodes.read()?.by_key(&item.key);
        let input = attachdetach::Input {
            name,
            node: node.as_deref(),
            desired_volumes: &desired_volumes,
            attachments: &attachments,
            started: self.started,
            now,
        };
        Ok(attachdetach::plan(&input))
    }
}
