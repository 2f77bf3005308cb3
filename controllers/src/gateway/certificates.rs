//! Remembers which of the referenced Secrets and ConfigMaps hold certificates, until they change. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::CertificateRef;

#[derive(Default)]
pub struct Certificates(BTreeMap<CertificateRef, State>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The result of a read that is in progress does not count.
    Changed,
    Reading,
    Valid,
    Invalid,
}

impl Certificates {
    /// Sets the references. Returns those that the caller must read and [`Certificates::record`].
    pub fn begin_reads(&mut self, references: BTreeSet<CertificateRef>) -> Vec<CertificateRef> {
        let state = |reference: CertificateRef| {
            let known = self.0.get(&reference).copied().filter(|state| *state != State::Changed);
            (reference, known.unwrap_or(State::Reading))
        };
        self.0 = references.into_iter().map(state).collect();
        self.with_state(State::Reading).collect()
    }

    pub fn record(&mut self, reference: &CertificateRef, is_valid: bool) {
        if let Some(state) = self.0.get_mut(reference).filter(|state| **state == State::Reading) {
            *state = if is_valid { State::Valid } else { State::Invalid };
        }
    }

    pub fn valid(&self) -> BTreeSet<CertificateRef> {
        self.with_state(State::Valid).collect()
    }

    /// Returns whether the object is referenced.
    pub fn mark_changed(&mut self, reference: &CertificateRef) -> bool {
        let Some(state) = self.0.get_mut(reference) else { return false };
        *state = State::Changed;
        true
    }

    /// Returns whether any object is referenced.
    pub fn mark_all_changed(&mut self) -> bool {
        self.0.values_mut().for_each(|state| *state = State::Changed);
        !self.0.is_empty()
    }

    fn with_state(&self, wanted: State) -> impl Iterator<Item = CertificateRef> {
        self.0.iter().filter(move |(_, state)| **state == wanted).map(|(reference, _)| reference.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_read_again_only_after_a_change() {
        let secret = |number: u8| ("Secret", "n".to_owned(), number.to_string());
        let all = || BTreeSet::from_iter((0..50).map(secret));
        let mut certificates = Certificates::default();
        let reads = certificates.begin_reads(all());
        assert!(certificates.mark_changed(&secret(7)) && !certificates.mark_changed(&secret(99)));
        for reference in &reads {
            certificates.record(reference, true);
        }
        assert_eq!((reads.len(), certificates.begin_reads(all())), (50, vec![secret(7)]), "it changed during its read");
        certificates.record(&secret(7), false);
        assert_eq!((certificates.begin_reads(all()).len(), certificates.valid().len()), (0, 49));
        assert!(certificates.mark_all_changed());
        assert_eq!(certificates.begin_reads(all()).len(), 50);
    }
}
