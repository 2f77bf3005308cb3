//! What a kubeconfig is asked for, and the checks that need no cluster. Pure.

use std::time::Duration;

use api::{
    cluster_api::{CaStatus, SERVER_USERS, Step},
    meta::time,
    validation::names,
};
use reporting::{Result, bail, ensure};
use utils::text::needs_escape;

/// The limits of the built-in signer.
const MIN_TTL: Duration = Duration::from_secs(10 * 60);
const MAX_TTL: Duration = Duration::from_secs(365 * 24 * 3600);
/// Holds any e-mail address.
const MAX_USER_BYTES: usize = 254;
const RESERVED_PREFIXES: [&str; 2] = ["system:", "minik8s:"];
/// The common names of the serving certificate and of the front proxy.
const RESERVED_USERS: [&str; 2] = ["kube-apiserver", "front-proxy-client"];

#[derive(Clone, Debug)]
pub struct Grant {
    pub user: String,
    /// A ClusterRole, or else a Role of each namespace.
    pub role: String,
    /// Empty for the whole cluster.
    pub namespaces: Vec<String>,
    pub ttl: Duration,
}

impl Grant {
    pub(super) fn check(&self) -> Result<()> {
        check_user(&self.user)?;
        let role = &self.role;
        let is_name = !role.is_empty() && names::path_segment(role).is_empty() && !role.contains(['?', '#', '\\']);
        ensure!(is_name, "{role:?} is not the name of a role");
        for namespace in &self.namespaces {
            if let Some(problem) = names::dns1123_label(namespace).first() {
                bail!("{namespace:?} is not the name of a namespace: {problem}");
            }
        }
        ensure!((MIN_TTL..=MAX_TTL).contains(&self.ttl), "--ttl must be between 10m and 365d");
        Ok(())
    }

    /// Fails if the CA that would sign the certificate ends before it.
    pub(super) fn check_ca(&self, ca: &CaStatus, now: i64) -> Result<()> {
        ensure!(
            ca.step != Step::Trust,
            "the CA is about to be replaced, which would end the file: finish `minik8s certificate rotate-ca` first"
        );
        let expires = ca.authorities.first().map_or("", |signer| signer.expires.as_str());
        ensure!(
            time::parse(expires).is_none_or(|end| end - now >= self.ttl.as_secs().cast_signed()),
            "the cluster's CA expires at {expires}: give a shorter --ttl, or run `minik8s certificate rotate-ca` first"
        );
        Ok(())
    }
}

pub fn check_user(user: &str) -> Result<()> {
    let is_printable = user == user.trim() && !user.starts_with('-') && !user.chars().any(needs_escape);
    ensure!(
        is_printable && (1..=MAX_USER_BYTES).contains(&user.len()),
        "{user:?} is not a user name: expected 1 to {MAX_USER_BYTES} bytes of text, such as ann@example.org"
    );
    let is_reserved = SERVER_USERS.contains(&user)
        || RESERVED_USERS.contains(&user)
        || RESERVED_PREFIXES.iter().any(|prefix| user.starts_with(prefix));
    ensure!(!is_reserved, "the user name {user:?} is reserved for the cluster itself");
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::cluster_api::{Authority, Pending};

    use super::*;

    const DAY: u64 = 24 * 3600;

    fn grant(user: &str, role: &str, namespace: &str, seconds: u64) -> Grant {
        let namespaces = vec![namespace.to_owned()];
        Grant { user: user.to_owned(), role: role.to_owned(), namespaces, ttl: Duration::from_secs(seconds) }
    }

    #[test]
    fn refuses_reserved_names_and_lifetimes_that_the_signer_would_change() {
        for (asked, is_valid) in [
            (grant("ann+ci@example.org", "edit", "shop", 365 * DAY), true),
            (grant("Zoë O'Neil", "system:aggregate-to-view", "123", 600), true),
            (grant("", "edit", "shop", DAY), false),
            (grant("ann\n", "edit", "shop", DAY), false),
            (grant("system:node:a", "edit", "shop", DAY), false),
            (grant("minik8s-admin", "edit", "shop", DAY), false),
            (grant("ann", "", "shop", DAY), false),
            (grant("ann", "edit?x", "shop", DAY), false),
            (grant("ann", "edit", "", DAY), false),
            (grant("ann", "edit", "shop", 599), false),
            (grant("ann", "edit", "shop", 366 * DAY), false),
        ] {
            assert_eq!(asked.check().is_ok(), is_valid, "{asked:?}");
        }
    }

    #[test]
    fn refuses_a_file_that_outlasts_its_ca() {
        for (step, now, is_valid) in
            [(Step::Done, 400, true), (Step::Done, 401, false), (Step::Trust, 0, false), (Step::Sign, 0, true)]
        {
            let authorities = vec![Authority { fingerprint: String::new(), expires: time::rfc3339(1000) }];
            let ca = CaStatus { version: 0, step, authorities, pending: Pending::default() };
            assert_eq!(grant("ann", "edit", "shop", 600).check_ca(&ca, now).is_ok(), is_valid, "{step:?} {now}");
        }
    }
}
