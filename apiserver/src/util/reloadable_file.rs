//! Configuration files that are reloaded when they change.
//!
//! An invalid file prevents startup. On reload, it leaves the previous configuration in effect.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use input::Node;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The parsed content of a configuration file.
pub trait ConfigFile: Default + Send + Sync {
    /// The flag that names the file.
    const FLAG: &'static str;

    fn read(text: &str) -> Result<Self, String>;

    /// Like `read`, resolving relative paths against a directory.
    fn read_in(text: &str, _dir: &Path) -> Result<Self, String> {
        Self::read(text)
    }

    /// The other files that it references.
    fn files(&self) -> Vec<PathBuf> {
        Vec::new()
    }
}

/// The API group of kube-apiserver's configuration files.
pub const GROUP: &str = "apiserver.config.k8s.io";
pub const VERSIONS: &[&str] = &["v1", "v1beta1"];

/// Parses a Kubernetes configuration file after checking its group, version and kind.
pub fn parse<T: DeserializeOwned>(text: &str, group: &str, versions: &[&str], kind: &str) -> Result<T, String> {
    parse_node(&document(text)?, group, versions, kind)
}

pub fn document(text: &str) -> Result<Node, String> {
    input::document(text).map_err(|error| error.to_string())
}

/// Like [`parse`], for an embedded document.
pub fn parse_node<T: DeserializeOwned>(root: &Node, group: &str, versions: &[&str], kind: &str) -> Result<T, String> {
    let expected = format!("expected apiVersion {group}/{} and kind {kind}", versions[0]);
    if root.is_null() {
        return Err(format!("the file is empty; {expected}"));
    }
    let api_versions = versions.iter().map(|version| format!("{group}/{version}")).collect();
    for (name, accepted) in [("kind", vec![kind.to_owned()]), ("apiVersion", api_versions)] {
        let Some(found) = root.get(name) else {
            return Err(format!("line {}: {name} is missing; {expected}", root.line()));
        };
        if !accepted.iter().any(|accepted| found.as_text() == Some(accepted.as_str())) {
            return Err(format!("line {}: wrong {name}; {expected}", found.line()));
        }
    }
    root.without(&["apiVersion", "kind", "metadata"]).deserialize().map_err(|error| error.to_string())
}

/// Adds the line number to an error that starts with the path of a field in `text`.
fn with_line(text: &str, error: String) -> String {
    input::document(text).map(|document| document.locate(&error)).unwrap_or(error)
}

pub struct Reloadable<S> {
    /// `None` means the defaults.
    path: Option<PathBuf>,
    /// The contents of the file and of the files that it references, as of the last successful load. Used to detect
    /// changes.
    contents: Mutex<Vec<Vec<u8>>>,
    current: watch::Sender<Arc<S>>,
}

impl<S: ConfigFile> Reloadable<S> {
    pub fn load(path: Option<PathBuf>) -> Result<Reloadable<S>, Error> {
        let file = Reloadable { path, contents: Mutex::default(), current: watch::Sender::new(Arc::default()) };
        match file.reload() {
            Ok(_) => Ok(file),
            Err(message) => {
                Err(Error::Settings { flag: S::FLAG, path: file.path.unwrap_or_default(), problem: message })
            }
        }
    }

    /// Holds a configuration that does not come from a file.
    pub fn fixed(config: S) -> Reloadable<S> {
        Reloadable { path: None, contents: Mutex::default(), current: watch::Sender::new(Arc::new(config)) }
    }

    pub fn current(&self) -> Arc<S> {
        self.current.borrow().clone()
    }

    /// Reloads the file. Returns whether it changed.
    pub fn reload(&self) -> Result<bool, String> {
        let Some(path) = &self.path else { return Ok(false) };
        let text = input::read(path).map_err(|error| error.to_string())?;
        let read_contents = |config: &S| {
            // A missing file is reported when it is used.
            let referenced = config.files().into_iter().map(|path| input::read_bytes(&path).unwrap_or_default());
            [text.clone().into_bytes()].into_iter().chain(referenced).collect::<Vec<_>>()
        };
        let mut contents = self.contents.lock();
        if *contents == read_contents(&self.current()) {
            return Ok(false);
        }
        let parsed =
            S::read_in(&text, path.parent().unwrap_or(Path::new(""))).map_err(|error| with_line(&text, error))?;
        *contents = read_contents(&parsed);
        self.current.send_replace(Arc::new(parsed));
        Ok(true)
    }

    /// Polls the file until shutdown.
    pub async fn watch_for_changes(&self) {
        let Some(path) = &self.path else { return };
        let mut last_logged_error = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.reload() {
                Ok(changed) => {
                    last_logged_error = None;
                    if changed {
                        tracing::warn!(flag = S::FLAG, file = %path.display(), "reloaded configuration file");
                    }
                }
                Err(error) if last_logged_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    let file = path.display();
                    tracing::error!(flag = S::FLAG, %file, error, "failed to reload configuration file; keeping the previous configuration");
                    last_logged_error = Some(error);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[derive(Default)]
    struct Number(u8);

    impl ConfigFile for Number {
        const FLAG: &'static str = "number";

        fn read(text: &str) -> Result<Self, String> {
            text.parse().map(Number).map_err(|_| format!("{text:?} is not a number"))
        }
    }

    #[test]
    fn invalid_reload_keeps_previous_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        let load = || Reloadable::<Number>::load(Some(path.clone()));
        assert!(load().is_err_and(|error| error.to_string().starts_with("--number ")), "no such file");
        fs::write(&path, "7").unwrap();
        let file = load().unwrap();
        assert_eq!((file.current().0, file.reload()), (7, Ok(false)));
        fs::write(&path, "many").unwrap();
        assert_eq!((file.reload(), file.current().0), (Err("\"many\" is not a number".to_owned()), 7));
        fs::write(&path, "8").unwrap();
        assert_eq!((file.reload(), file.current().0), (Ok(true), 8));
        assert_eq!(Reloadable::<Number>::load(None).unwrap().current().0, 0);
    }
}
