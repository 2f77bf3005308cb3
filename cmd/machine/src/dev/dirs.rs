//! Where development clusters keep their files: root's below `/var`, and a user's in the XDG base directories.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use reporting::{Context, Reporter, Result};
use utils::user::is_rootless;

use super::cache::Cache;

/// Outlives all of root's development clusters.
pub const ROOT_CACHE_DIR: &str = "/var/cache/minik8s";

/// An XDG base directory.
#[derive(Clone, Copy)]
struct Base {
    variable: &'static str,
    default_in_home: &'static str,
}

const DATA: Base = Base { variable: "XDG_DATA_HOME", default_in_home: ".local/share" };
const CACHE: Base = Base { variable: "XDG_CACHE_HOME", default_in_home: ".cache" };
const CONFIG: Base = Base { variable: "XDG_CONFIG_HOME", default_in_home: ".config" };

/// The data directory of the user's cluster without a name. `None` for root, and for a user without a home.
pub fn user_data_dir() -> Option<PathBuf> {
    // Short, because the data directory holds Unix sockets.
    Some(DATA.of_user()?.join("dev"))
}

pub fn user_cache_dir() -> Option<PathBuf> {
    CACHE.of_user()
}

/// Returns a file of the user's config directory, if it exists.
pub fn user_config_file(name: &str) -> Option<PathBuf> {
    Some(CONFIG.of_user()?.join(name)).filter(|file| file.exists())
}

/// Returns the default image cache for the cluster that starts in `data_dir`. Returns `None` if the cache cannot be
/// written, as in a container with a read-only root.
pub fn claim_image_cache(data_dir: &Path) -> Option<PathBuf> {
    if !is_rootless() {
        return Cache::new(ROOT_CACHE_DIR.into()).writable_images();
    }
    let cache = Cache::new(user_cache_dir()?);
    let claim = cache.claim(data_dir).inspect_err(|error| tracing::warn!(%error, "running without an image cache"));
    // Held until this process exits.
    std::mem::forget(claim.ok()?);
    cache.writable_images()
}

/// Removes the user's image cache unless a cluster needs it, and the directories that are empty. Does nothing for root.
pub fn remove_unused(reporter: &Reporter) -> Result<()> {
    if let Some(dir) = user_cache_dir()
        && Cache::new(dir.clone()).remove_if_unused().with_context(|| format!("remove {}", dir.display()))?
    {
        reporter.info(format!("removed the image cache in {}", dir.display()));
    }
    DATA.remove_empty();
    CACHE.remove_empty();
    Ok(())
}

impl Base {
    /// Returns our directory in this base directory, or `None` for root.
    fn of_user(self) -> Option<PathBuf> {
        self.resolve(std::env::var_os(self.variable), std::env::var_os("HOME")).filter(|_| is_rootless())
    }

    /// As the XDG specification requires, an empty or relative value counts as unset.
    fn resolve(self, value: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
        let absolute = |value: Option<OsString>| value.map(PathBuf::from).filter(|path| path.is_absolute());
        let base = absolute(value).or_else(|| Some(absolute(home)?.join(self.default_in_home)))?;
        Some(base.join("minik8s"))
    }

    /// A default base directory goes too, since the first start may have created it.
    fn remove_empty(self) {
        let Some(dir) = self.of_user() else { return };
        let is_default = self.resolve(None, std::env::var_os("HOME")).as_ref() == Some(&dir);
        let parents = if is_default { Path::new(self.default_in_home).components().count() } else { 0 };
        // Stops at the first directory that is not empty.
        let _ = dir.ancestors().take(1 + parents).try_for_each(fs::remove_dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_variables_count() {
        let in_home = Some("/h/.local/share/minik8s");
        for (value, home, expected) in [
            (Some("/x"), Some("/h"), Some("/x/minik8s")),
            (Some("/x"), None, Some("/x/minik8s")),
            (None, Some("/h"), in_home),
            (Some(""), Some("/h"), in_home),
            (Some("~/x"), Some("/h"), in_home),
            (Some("x"), Some("h"), None),
            (None, Some(""), None),
            (None, None, None),
        ] {
            let found = DATA.resolve(value.map(OsString::from), home.map(OsString::from));
            assert_eq!(found, expected.map(PathBuf::from), "{value:?} {home:?}");
        }
    }
}
