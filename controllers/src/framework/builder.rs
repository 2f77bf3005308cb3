//! Spawns controllers.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::{
    framework::{
        caches::Caches,
        executor::Executor,
        runner::{self, Controller, Triggers},
    },
    selection::{ControllerId, Selection},
};

/// What a controller needs to start.
pub struct ControllerBuilder<'a> {
    pub tasks: &'a mut JoinSet<()>,
    pub executor: &'a Executor,
    pub enabled: &'a Selection,
}

impl ControllerBuilder<'_> {
    pub fn caches(&self) -> &Caches {
        &self.executor.caches
    }

    /// Spawns one of several controllers that a module starts together, if it is enabled.
    pub fn run_if_enabled<C: Controller>(&mut self, id: ControllerId, controller: Arc<C>, triggers: Triggers) {
        if self.enabled.contains(id) {
            self.run(controller, triggers);
        }
    }

    /// Spawns a controller. Its triggers are already subscribed, so no change is missed.
    pub fn run<C: Controller>(&mut self, controller: Arc<C>, triggers: Triggers) {
        self.tasks.spawn(runner::run_controller(controller, self.executor.clone(), triggers));
    }
}
