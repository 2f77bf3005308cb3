//! Keeps the registry configuration in step with its file.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Registries;
use crate::image::ImageError;

/// The last valid configuration. Each pull reads the file again, which is cheap next to a pull and needs no watch.
pub(in crate::image) struct RegistriesFile(Mutex<State>);

struct State {
    registries: Arc<Registries>,
    /// Why the last read failed, so that it is logged once.
    error: Option<ImageError>,
}

impl RegistriesFile {
    pub fn new(registries: Registries) -> RegistriesFile {
        RegistriesFile(Mutex::new(State { registries: Arc::new(registries), error: None }))
    }

    pub fn current(&self) -> Arc<Registries> {
        let mut state = self.0.lock();
        let Some(path) = state.registries.path.clone() else { return Arc::clone(&state.registries) };
        let loaded = Registries::load(&path);
        let previous_error = std::mem::replace(&mut state.error, loaded.as_ref().err().cloned());
        match loaded {
            Ok(registries) if registries != *state.registries => {
                tracing::info!(path = %path.display(), "reloaded the registry configuration");
                state.registries = Arc::new(Registries { path: Some(path), ..registries });
            }
            Err(error) if previous_error.as_ref() != Some(&error) => {
                tracing::warn!(%error, "failed to reload the registry configuration; keeping the previous one");
            }
            Ok(_) | Err(_) => {}
        }
        Arc::clone(&state.registries)
    }
}
