//! Chooses the next certificate to order. Times are Unix seconds. Pure.

use api::meta::time::rfc3339;
use client::events::EventNote;
use ingress_config::acme::{FAILED_REASON, REFUSED_REASON};

use super::{
    backoff::Backoff,
    certificate::SecretState,
    requests::{Event, Request},
};

pub struct Plan<'a> {
    pub order: Option<&'a Request>,
    pub warnings: Vec<Event>,
    /// The next renewal or retry.
    pub wake_at: Option<i64>,
}

pub fn plan<'a>(requests: &[(&'a Request, SecretState)], backoff: &Backoff, now: i64) -> Plan<'a> {
    let (mut due, mut warnings, mut deadlines) = (Vec::new(), Vec::new(), Vec::new());
    for (request, state) in requests {
        let name = &request.secret.name;
        match (state, backoff.delay(request, now)) {
            (SecretState::Foreign, _) => {
                let message = format!("Secret {name:?} is not managed by minik8s: delete it, or name another Secret");
                warnings.extend(request.events(&EventNote::warning(REFUSED_REASON, message)));
            }
            // A removed host is not worth an order. It is dropped at the next renewal.
            (SecretState::Issued(current), _) if now < current.renew_at && request.hosts.is_subset(&current.hosts) => {
                deadlines.push(current.renew_at);
            }
            (_, Some((until, cause))) => {
                let message =
                    format!("Cannot get a certificate for Secret {name:?}: {cause}. Retrying at {}", rfc3339(until));
                warnings.extend(request.events(&EventNote::warning(FAILED_REASON, message)));
                deadlines.push(until);
            }
            (_, None) => due.push((*request, *state == SecretState::Unissued)),
        }
    }
    // Renewals come first, and requests that keep failing last.
    let next = due.into_iter().min_by_key(|(request, is_new)| (*is_new, backoff.failures(request)));
    Plan { order: next.map(|(request, _)| request), warnings, wake_at: deadlines.into_iter().min() }
}
