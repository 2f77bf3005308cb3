//! Leaves a Service to another load balancer, such as MetalLB, that keeps overwriting its addresses.
//!
//! The evidence is writes to the status, which a Service's editors cannot make. An installed program is none: any
//! tenant can run its image, and it may serve only its own `loadBalancerClass`.

use std::collections::HashMap;

use client::object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{LoadBalancerIngress, Service},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::json;
use shared::load_balancer::{YIELDED_CONDITION, is_managed};

use crate::framework::plan::{EventNote, Plan, Step, Write, reference};

/// Fewer overwrites within [`WINDOW`] may be manual edits, which are undone.
const MAX_OVERWRITES: u32 = 3;
const WINDOW: SignedDuration = SignedDuration::from_mins(10);

const REASON: &str = "LoadBalancerConflict";
const MESSAGE: &str = "Another load balancer keeps overwriting the addresses, so the built-in one leaves this Service \
                       to it. Start the servers with --disable servicelb, or give the other one a loadBalancerClass";

/// The addresses that the controller wants, by the UID of each Service that it manages.
#[derive(Default)]
pub struct Contention(HashMap<String, Published>);

struct Published {
    ingress: Vec<LoadBalancerIngress>,
    since: Timestamp,
    overwrites: u32,
}

impl Contention {
    /// Must precede the write, so that the controller's own changes do not count.
    pub fn record(&mut self, service: &Service, ingress: Vec<LoadBalancerIngress>, now: Timestamp) {
        let uid = object::uid(service);
        if self.0.get(uid).is_none_or(|it| it.ingress != ingress || now.duration_since(it.since) > WINDOW) {
            self.0.insert(uid.to_owned(), Published { ingress, since: now, overwrites: 0 });
        }
    }

    pub fn observe(&mut self, old: &Service, new: Option<&Service>) {
        let uid = object::uid(old);
        let Some(new) = new.filter(|new| object::uid(*new) == uid && is_managed(new)) else {
            self.0.remove(uid);
            return;
        };
        if let Some(published) = self.0.get_mut(uid)
            && ingress(old) == published.ingress
            && ingress(new) != published.ingress
        {
            published.overwrites += 1;
        }
    }

    pub fn is_contested(&self, service: &Service) -> bool {
        self.0.get(object::uid(service)).is_some_and(|published| published.overwrites >= MAX_OVERWRITES)
    }
}

pub fn plan_yield(service: &Service, now: Timestamp) -> Plan {
    let condition = Condition {
        type_: YIELDED_CONDITION.to_owned(),
        status: "True".to_owned(),
        reason: REASON.to_owned(),
        message: MESSAGE.to_owned(),
        last_transition_time: Time(now),
        observed_generation: None,
    };
    plan_condition(service, Some(condition)).with_event(reference(service), EventNote::warning(REASON, MESSAGE))
}

pub fn plan_reset(service: &Service) -> Plan {
    plan_condition(service, None)
}

fn plan_condition(service: &Service, condition: Option<Condition>) -> Plan {
    let old = service.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let mut new = old.clone();
    super::set_condition(&mut new, YIELDED_CONDITION, condition);
    let write = Write::status(service, &json!({"conditions": old}), &json!({"conditions": new}));
    Plan::nothing().then(Step::parallel(write.into_iter().collect()))
}

fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_deref()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn service(ip: &str) -> Service {
        let status = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        serde_json::from_value(json!({"spec": {"type": "LoadBalancer"}, "status": status})).expect("a Service")
    }

    #[test]
    fn only_repeated_foreign_writes_contest_a_service() {
        let [first, second] = ["10.0.0.1", "10.0.0.2"].map(service);
        for (rounds, seconds, is_own, expected) in
            [(3, 1, false, true), (2, 1, false, false), (9, 400, false, false), (9, 1, true, false)]
        {
            let mut contention = Contention::default();
            for round in 0..rounds {
                let now = at(round * seconds);
                contention.record(&first, ingress(&first).to_vec(), now);
                contention.observe(&second, Some(&first));
                if is_own {
                    contention.record(&first, ingress(&second).to_vec(), now);
                }
                contention.observe(&first, Some(&second));
            }
            assert_eq!(contention.is_contested(&second), expected, "{rounds} {seconds} {is_own}");
            contention.observe(&second, None);
            assert!(contention.0.is_empty());
        }
    }
}
