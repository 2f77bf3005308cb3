//! The ResourceClaim controllers: one keyed by pod, one by claim.

use std::sync::Arc;

use client::{Change, Client, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::ResourceClaim;
use shared::{resource_claim::consumers, views::pod::Pod};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by},
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    resourceclaim::{ClaimInput, claims, plan_claim, plan_pod, references_claim},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let template_caches = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.pods, "the pod changed", |change: &Change<Pod>| {
            change.new.as_ref().filter(|pod| uses_templates(pod)).map(|_| change.key.clone()).into_iter().collect()
        })
        .on(&caches.resource_claims, "one of the pod's claims changed", |change| {
            let owner = change.new.iter().chain(&change.old).find_map(|claim| object::controller(&**claim));
            let owner = owner.filter(|owner| owner.kind == "Pod");
            owner.map(|owner| Key::new(&change.key.namespace, &owner.name)).into_iter().collect()
        })
        .try_on(&caches.resource_claim_templates, "a template changed", move |change| {
            let pods = template_caches.pods.read()?.list_in(&change.key.namespace);
            Ok(pods.iter().filter(|pod| uses_templates(pod)).map(|pod| Key::of(&**pod)).collect())
        });
    builder.run(Arc::new(ClaimTemplateController(caches.clone())), triggers);
    let triggers = Triggers::new()
        .on(&caches.resource_claims, "the claim changed", |change| vec![change.key.clone()])
        .on(&caches.pods, "a pod was scheduled or terminated", |change: &Change<Pod>| {
            let pods = change.old.iter().chain(&change.new);
            pods.flat_map(|pod| claims(pod)).map(|name| Key::new(&change.key.namespace, name)).collect()
        });
    builder.run(Arc::new(ResourceClaimController { caches, client: builder.executor.client.clone() }), triggers);
}

/// Returns whether a pod uses claim templates.
fn uses_templates(pod: &Pod) -> bool {
    let mut claims = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    claims.any(|claim| claim.resource_claim_template_name.is_some())
}

struct ClaimTemplateController(Caches);

impl Controller for ClaimTemplateController {
    /// A metric label, so it cannot change. This controller creates claims from templates, keyed by pod.
    const NAME: &'static str = "resource_claim";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(self.0.pods.read()?.list().iter().filter(|pod| uses_templates(pod)).map(|pod| Key::of(&**pod)).collect())
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(pod) = self.0.pods.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let generated = owned_by(self.0.resource_claims.read()?, &*pod);
        let templates = self.0.resource_claim_templates.read()?;
        Ok(plan_pod(&pod, &generated, |name| templates.get(&item.key.namespace, name)))
    }
}

struct ResourceClaimController {
    caches: Caches,
    client: Client,
}

impl Controller for ResourceClaimController {
    /// A metric label, so it cannot change. "Users" are the pods in a claim's `reservedFor`: this controller reserves
    /// and deallocates claims, keyed by claim.
    const NAME: &'static str = "resource_claim_users";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.resource_claims)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(claim) = self.caches.resource_claims.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let pods = self.pods(&claim).await?;
        Ok(plan_claim(&ClaimInput { claim: &claim, pods: &pods }))
    }
}

impl ResourceClaimController {
    /// Returns the pods related to a claim. Only the API server can confirm that a reserving pod is gone: the scheduler
    /// may have seen it before this cache.
    async fn pods(&self, claim: &ResourceClaim) -> Result<Vec<Arc<Pod>>, ReconcileError> {
        let (namespace, name) = (object::namespace(claim), object::name(claim));
        let owner = object::controller(claim).map(|owner| &owner.uid);
        let mut pods = self.caches.pods.read()?.list_in(namespace);
        pods.retain(|pod| {
            let uid = object::uid(&**pod);
            references_claim(pod, name)
                || owner.is_some_and(|owner| owner == uid)
                || consumers(claim).iter().any(|consumer| consumer.uid == uid)
        });
        for consumer in consumers(claim) {
            if pods.iter().all(|pod| object::uid(&**pod) != consumer.uid) {
                match self.client.get::<Pod>(namespace, &consumer.name).await {
                    Ok(pod) => pods.push(Arc::new(pod)),
                    Err(error) if error.is_not_found() => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(pods)
    }
}
