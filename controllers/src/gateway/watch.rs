//! Runs a controller that reads Gateway API objects, whose CRDs may be installed or removed at any time.

use std::{future::pending, sync::Arc};

use api::{net::gateway::kinds, resource::ApiResource};
use kinds::catalog::Catalog;

use crate::framework::{builder::ControllerBuilder, executor::Executor};

/// Calls `run` with the plurals of the served kinds. Whenever they change, drops its future and calls it again.
pub fn restart_on_crd_change<F: Future<Output = ()> + Send + 'static>(
    builder: &mut ControllerBuilder<'_>,
    run: impl Fn(Executor, Vec<&'static str>) -> F + Send + 'static,
) {
    let executor = builder.executor.clone();
    builder.tasks.spawn(async move {
        let mut catalog = executor.caches.catalog();
        loop {
            let plurals = served_plurals(&catalog.borrow_and_update());
            let running = run(executor.clone(), plurals.clone());
            let plurals_changed = async {
                if catalog.wait_for(|catalog| served_plurals(catalog) != plurals).await.is_err() {
                    // The catalog no longer changes.
                    pending::<()>().await;
                }
            };
            tokio::select! {
                () = running => {}
                () = plurals_changed => {}
            }
        }
    });
}

/// Returns the plurals of the served Gateway API kinds.
pub fn served_plurals(catalog: &Catalog) -> Vec<&'static str> {
    let is_served = |kind: &&Arc<ApiResource>| catalog.by_plural(&kind.group, &kind.version, &kind.plural).is_some();
    kinds().iter().filter(is_served).map(|kind| &*kind.plural).collect()
}
