//! The cluster's revocations and CAs, and the steps of a CA rotation. Pure.

use std::{collections::BTreeMap, iter, mem};

use api::cluster_api::Step;
use serde::{Deserialize, Serialize};
use tls_verify::clients::ClientPolicy;

use super::{Leaf, fingerprint};

/// A client that knows only an older CA needs one cross-certificate per rotation since. rustls follows at most six.
const MAX_CROSS_CERTIFICATES: usize = 4;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustState {
    /// Increases with every change. Zero until the first revocation or rotation, and then nothing is stored.
    pub version: u64,
    /// The expiry of each revoked certificate, by serial number.
    pub revoked: BTreeMap<String, String>,
    /// `None` until the first rotation: the only CA is then that of `ca.crt` and `ca.key`.
    pub authorities: Option<Authorities>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Authorities {
    pub step: Step,
    /// When the latest rotation began, in Unix seconds.
    pub started: i64,
    pub signer: Ca,
    /// The new CA at [`Step::Trust`], the old one at [`Step::Sign`], and otherwise `None`.
    pub other: Option<Ca>,
    /// The fingerprints of the CAs that signed earlier. Tokens that pin them stay in users' configuration files.
    pub former: Vec<String>,
    /// The cluster's first CA certificate, from which the names in kubeconfigs derive.
    pub first: String,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ca {
    pub root: Leaf,
    /// This CA signed by its predecessor, that one signed by its own, and so on.
    pub cross_certificates: Vec<String>,
}

impl TrustState {
    pub fn step(&self) -> Step {
        self.authorities.as_ref().map_or(Step::Done, |authorities| authorities.step)
    }

    pub fn former(&self) -> &[String] {
        self.authorities.as_ref().map(|authorities| authorities.former.as_slice()).unwrap_or_default()
    }

    /// The fingerprints of the trusted and the former CAs. Empty until the first rotation.
    pub fn ca_hashes(&self) -> Vec<String> {
        self.trusted().filter_map(|ca| fingerprint(&ca.root.certificate)).chain(self.former().iter().cloned()).collect()
    }

    fn trusted(&self) -> impl Iterator<Item = &Ca> {
        self.authorities.iter().flat_map(|it| iter::once(&it.signer).chain(&it.other))
    }

    /// Which client certificates the listeners accept.
    pub fn client_policy(&self) -> ClientPolicy {
        let bundle: String = self.trusted().map(|ca| ca.root.certificate.as_str()).collect();
        ClientPolicy::new(&bundle, self.revoked.keys().cloned().collect())
    }

    /// Which of its own certificates a server keeps.
    pub fn leaf_policy(&self) -> ClientPolicy {
        let signer = self.authorities.as_ref().map_or("", |it| it.signer.root.certificate.as_str());
        ClientPolicy::new(signer, self.revoked.keys().cloned().collect())
    }

    /// Begins a rotation from `current` to `new`, which is cross-signed by it.
    pub fn begin(&mut self, current: Ca, mut new: Ca, now: i64) {
        new.cross_certificates.extend_from_slice(&current.cross_certificates);
        new.cross_certificates.truncate(MAX_CROSS_CERTIFICATES);
        let (former, first) = match self.authorities.take() {
            Some(Authorities { former, first, .. }) => (former, first),
            None => (Vec::new(), current.root.certificate.clone()),
        };
        self.authorities =
            Some(Authorities { step: Step::Trust, started: now, signer: current, other: Some(new), former, first });
    }

    /// Takes the next step of a rotation in progress.
    pub fn advance(&mut self) {
        let Some(Authorities { step, signer, other, former, .. }) = &mut self.authorities else { return };
        match (*step, other.take()) {
            (Step::Trust, Some(new)) => {
                former.extend(fingerprint(&signer.root.certificate));
                (*step, *other) = (Step::Sign, Some(mem::replace(signer, new)));
            }
            (Step::Sign, _) => *step = Step::Retire,
            _ => *step = Step::Done,
        }
    }

    /// Drops a new CA that has signed nothing yet. Returns whether there was one.
    pub fn abort(&mut self) -> bool {
        let Some(authorities) = self.authorities.as_mut().filter(|it| it.step == Step::Trust) else { return false };
        (authorities.step, authorities.other) = (Step::Done, None);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ca(name: &str) -> Ca {
        Ca { root: Leaf { certificate: name.into(), key: String::new() }, cross_certificates: vec![name.into()] }
    }

    fn summary(state: &TrustState) -> (Step, &str, Option<&str>) {
        let Authorities { step, signer, other, .. } = state.authorities.as_ref().unwrap();
        (*step, signer.root.certificate.as_str(), other.as_ref().map(|ca| ca.root.certificate.as_str()))
    }

    #[test]
    fn new_ca_is_trusted_before_it_signs() {
        let mut state = TrustState::default();
        state.begin(ca("old"), ca("new"), 0);
        assert_eq!(summary(&state), (Step::Trust, "old", Some("new")));
        let mut aborted = state.clone();
        assert!(aborted.abort());
        assert_eq!(summary(&aborted), (Step::Done, "old", None));
        for expected in [(Step::Sign, "new", Some("old")), (Step::Retire, "new", None), (Step::Done, "new", None)] {
            state.advance();
            assert!(!state.abort());
            assert_eq!(summary(&state), expected);
        }
    }

    #[test]
    fn chain_keeps_the_newest_cross_certificates() {
        let (mut state, mut signer) = (TrustState::default(), ca("0"));
        for name in ["1", "2", "3", "4", "5"] {
            state.begin(signer, ca(name), 0);
            state.advance();
            signer = state.authorities.clone().unwrap().signer;
        }
        assert_eq!(signer.cross_certificates, ["5", "4", "3", "2"]);
        assert_eq!(state.authorities.unwrap().first, "0");
    }
}
