//! Keeps the registry configuration in step with its file.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Origin, Registries};
use crate::ImageError;

/// The last valid configuration. Each pull reads the file again, which is cheap next to a pull and needs no watch.
pub(crate) struct RegistriesFile(Mutex<State>);

struct State {
    registries: Arc<Registries>,
    /// Why the last read failed, so that it is logged once.
    error: Option<ImageError>,
}

impl RegistriesFile {
    pub fn new(registries: Registries) -> RegistriesFile {
        RegistriesFile(Mutex::new(State { registries: Arc::new(registries), error: None }))
    }

    /// Fails if the file has never been valid, because a pull would then go past its mirrors.
    pub fn current(&self) -> Result<Arc<Registries>, String> {
        let mut state = self.0.lock();
        let Some(path) = state.registries.path.clone() else { return Ok(Arc::clone(&state.registries)) };
        let is_named = state.registries.origin == Origin::Named;
        let (loaded, origin) = match path.try_exists() {
            _ if is_named => (Registries::load(&path), Origin::Named),
            Ok(false) => (Ok(Registries::default()), Origin::Unread),
            Ok(true) | Err(_) => (Registries::load(&path), Origin::DefaultFile),
        };
        let previous_error = std::mem::replace(&mut state.error, loaded.as_ref().err().cloned());
        match loaded {
            Ok(registries) => {
                let registries = Registries { path: Some(path.clone()), origin, ..registries };
                if registries != *state.registries {
                    tracing::info!(path = %path.display(), "loaded the registry configuration");
                    state.registries = Arc::new(registries);
                }
            }
            Err(error) if state.registries.origin == Origin::Unread => {
                if previous_error.as_ref() != Some(&error) {
                    tracing::error!(%error, "failed to load the registry configuration; pulls fail until it is valid");
                }
                return Err(format!("the node's registry configuration is invalid: {error}"));
            }
            Err(error) if previous_error.as_ref() != Some(&error) => {
                tracing::warn!(%error, "failed to reload the registry configuration; keeping the previous one");
            }
            Err(_) => {}
        }
        Ok(Arc::clone(&state.registries))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn invalid_default_file_fails_pulls_until_it_has_been_valid() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("registries.yaml");
        fs::write(&path, "mirors: {}").expect("written");
        let file = RegistriesFile::new(Registries::load_default(&path));
        let valid = "mirrors: {a.test: {endpoint: [b.test]}}";
        for (text, mirrors) in [
            (Some("mirors: {}"), None),
            (Some(valid), Some(1)),
            (Some("{"), Some(1)),
            (None, Some(0)),
            (Some("{"), None),
        ] {
            text.map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text)).expect("changed");
            assert_eq!(file.current().ok().map(|registries| registries.config.mirrors.len()), mirrors, "{text:?}");
        }
    }
}
