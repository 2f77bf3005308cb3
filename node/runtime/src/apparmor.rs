//! Selects a container's AppArmor profile, and loads the default one.

use std::{io, path::Path};

use host::apparmor::{self, AppArmorHost, Status};
use parking_lot::Mutex;

use super::{AppArmor, Security};

/// The name in [`DEFAULT_PROFILE`].
const DEFAULT_PROFILE_NAME: &str = "minik8s-default";
const DEFAULT_PROFILE: &str = include_str!("apparmor_profile.txt");
/// The feature set that the profile is written for. A newer one denies what the profile has no rule for.
const ABI: &str = "abi/3.0";

/// The host's AppArmor profiles.
#[derive(Debug)]
pub struct Profiles {
    host: AppArmorHost,
    status: Status,
    /// Whether this process has loaded the default profile. One that is already in the kernel may be another release's.
    has_loaded_default: Mutex<bool>,
}

impl Profiles {
    pub fn detect() -> Profiles {
        let status = apparmor::status();
        if status == Status::ParserMissing {
            tracing::warn!(
                "AppArmor is enabled, but apparmor_parser is not installed, so containers run unconfined; install it and restart minik8s"
            );
        }
        Profiles::new(AppArmorHost::new(Path::new("/")), status)
    }

    fn new(host: AppArmorHost, status: Status) -> Profiles {
        Profiles { host, status, has_loaded_default: Mutex::new(false) }
    }

    /// Returns the name of the container's profile, which is in the kernel by then, or `None` if it runs unconfined.
    pub fn prepare(&self, security: &Security) -> io::Result<Option<String>> {
        if let Some(reason) = self.status.unavailable_reason() {
            return if security.apparmor.is_required() { Err(io::Error::other(reason)) } else { Ok(None) };
        }
        match &security.apparmor {
            AppArmor::Unconfined => Ok(None),
            AppArmor::Unspecified | AppArmor::RuntimeDefault if security.privileged => Ok(None),
            AppArmor::Unspecified | AppArmor::RuntimeDefault => {
                self.load_default()?;
                Ok(Some(DEFAULT_PROFILE_NAME.to_owned()))
            }
            AppArmor::Localhost(name) if self.host.is_loaded(name)? => Ok(Some(name.clone())),
            AppArmor::Localhost(name) => Err(io::Error::other(format!(
                "profile {name:?} is not loaded on the node; load it with apparmor_parser"
            ))),
        }
    }

    /// Loads the default profile on first use, and again if it was removed, as by `aa-remove-unknown`.
    fn load_default(&self) -> io::Result<()> {
        let mut has_loaded = self.has_loaded_default.lock();
        if !(*has_loaded && self.host.is_loaded(DEFAULT_PROFILE_NAME)?) {
            let abi = if self.host.has_include(ABI) { format!("abi <{ABI}>,\n") } else { String::new() };
            self.host.load(&format!("{abi}{DEFAULT_PROFILE}"))?;
            *has_loaded = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use host::apparmor::testing::FakeHost;

    use super::*;

    #[test]
    fn selects_the_profile_as_containerd_does() {
        let host = FakeHost::with_parser("cat >/dev/null");
        let localhost = |name: &str| AppArmor::Localhost(name.to_owned());
        let disabled = Err("AppArmor is not enabled on the host");
        let missing = Err("profile \"db\" is not loaded on the node; load it with apparmor_parser");
        for (status, apparmor, privileged, expected) in [
            (Status::Enabled, AppArmor::Unspecified, false, Ok(Some(DEFAULT_PROFILE_NAME))),
            (Status::Enabled, AppArmor::RuntimeDefault, false, Ok(Some(DEFAULT_PROFILE_NAME))),
            (Status::Enabled, AppArmor::RuntimeDefault, true, Ok(None)),
            (Status::Enabled, AppArmor::Unconfined, false, Ok(None)),
            (Status::Enabled, localhost("web (v2)"), false, Ok(Some("web (v2)"))),
            (Status::Enabled, localhost("web (v2)"), true, Ok(Some("web (v2)"))),
            (Status::Enabled, localhost("db"), false, missing),
            (Status::ParserMissing, AppArmor::Unspecified, false, Ok(None)),
            (Status::Disabled, AppArmor::Unspecified, false, Ok(None)),
            (Status::Disabled, AppArmor::Unconfined, false, Ok(None)),
            (Status::Disabled, AppArmor::RuntimeDefault, false, disabled),
            (Status::Disabled, localhost("web (v2)"), false, disabled),
        ] {
            let security = Security { apparmor, privileged, ..Default::default() };
            let selected = Profiles::new(host.open(), status).prepare(&security).map_err(|error| error.to_string());
            let selected = selected.as_ref().map(Option::as_deref).map_err(String::as_str);
            assert_eq!(selected, expected, "{status:?} {security:?}");
        }
    }

    #[test]
    fn loads_the_default_profile_on_first_use_and_after_removal() {
        let host = FakeHost::with_parser("cat >>loaded");
        let profiles = Profiles::new(host.open(), Status::Enabled);
        let loaded_for_next_container = || {
            host.write("loaded", "");
            profiles.prepare(&Security::default()).unwrap();
            fs::read_to_string(host.0.path().join("loaded")).unwrap()
        };
        assert!(DEFAULT_PROFILE.starts_with(&format!("profile {DEFAULT_PROFILE_NAME} ")));
        host.set_profiles("minik8s-default (enforce)\n");
        assert_eq!(loaded_for_next_container(), DEFAULT_PROFILE);
        assert_eq!(loaded_for_next_container(), "");
        host.set_profiles("");
        host.write("etc/apparmor.d/abi/3.0", "");
        assert_eq!(loaded_for_next_container(), format!("abi <abi/3.0>,\n{DEFAULT_PROFILE}"));
    }

    #[test]
    fn container_does_not_run_unconfined_if_the_parser_fails() {
        let host = FakeHost::with_parser("exit 1");
        assert!(Profiles::new(host.open(), Status::Enabled).prepare(&Security::default()).is_err());
    }
}
