//! DRA consumable capacity: the share that a claim gets of a device with multiple allocations. Pure.

use std::collections::BTreeMap;

use api::meta::quantity::Quantity;
use k8s_openapi::api::resource::v1::{
    CapacityRequestPolicy, CapacityRequirements, DeviceCapacity, DeviceRequestAllocationResult,
};
use shared::resources;

/// Amounts of a device's capacities, by their names.
pub type Share = BTreeMap<String, Quantity>;

/// Returns the requested capacities. Their names may omit the driver's domain.
pub fn requested_capacity(requirements: Option<&CapacityRequirements>) -> Share {
    let amounts = requirements.and_then(|requirements| requirements.requests.as_ref()).into_iter().flatten();
    amounts.map(|(name, amount)| (name.clone(), resources::parse(amount))).collect()
}

/// Returns the capacity that an allocation consumes.
pub fn consumed_capacity(device: &DeviceRequestAllocationResult) -> Share {
    let amounts = device.consumed_capacity.iter().flatten();
    amounts.map(|(name, amount)| (name.clone(), resources::parse(amount))).collect()
}

/// Returns the amount consumed for a request, or `None` if the capacity or its policy cannot satisfy it.
pub fn consumed_amount(capacity: &DeviceCapacity, requested: Option<Quantity>) -> Option<Quantity> {
    let (total, policy) = (resources::parse(&capacity.value), capacity.request_policy.as_ref());
    let default_amount = || policy.and_then(|policy| policy.default.as_ref()).map_or(total, resources::parse);
    let amount = match (requested, policy) {
        (None, _) => default_amount(),
        (Some(requested_amount), None) => requested_amount,
        (Some(requested_amount), Some(policy)) => round_up(requested_amount, policy)?,
    };
    Some(amount).filter(|amount| *amount <= total && !amount.is_negative())
}

/// Rounds a request up to the smallest amount that the policy allows.
fn round_up(requested: Quantity, policy: &CapacityRequestPolicy) -> Option<Quantity> {
    if let Some(range) = &policy.valid_range {
        let (min, step) =
            (resources::parse(&range.min), range.step.as_ref().map(|step| resources::parse(step).milli()));
        let above_min = (requested - min).milli();
        let amount = match step.filter(|step| *step > 0) {
            _ if requested <= min => min,
            Some(step) if above_min % step != 0 => requested + Quantity::from_milli(step - above_min % step),
            Some(_) | None => requested,
        };
        return Some(amount).filter(|amount| range.max.as_ref().is_none_or(|max| *amount <= resources::parse(max)));
    }
    match policy.valid_values.as_deref().unwrap_or_default() {
        [] => Some(requested),
        values => values.iter().map(resources::parse).find(|value| *value >= requested),
    }
}

/// Returns the `shareID` of the claim's allocation result at `index`: the claim's UID with its last digits varied.
pub fn share_id(claim_uid: &str, index: usize) -> String {
    let (head, tail) = claim_uid.split_at_checked(claim_uid.len().saturating_sub(4)).unwrap_or((claim_uid, ""));
    let tail = u16::from_str_radix(tail, 16).unwrap_or_default();
    format!("{head}{:04x}", usize::from(tail) ^ ((index + 1) & 0xffff))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn rounds_requests_by_policy() {
        let range = json!({"default": "2", "validRange": {"min": "2", "step": "3", "max": "8"}});
        let values = json!({"default": "4", "validValues": ["1", "4"]});
        for (policy, requested_amount, amount) in [
            (Value::Null, None, Some("10")),
            (Value::Null, Some("3"), Some("3")),
            (Value::Null, Some("11"), None),
            (range.clone(), None, Some("2")),
            (range.clone(), Some("1"), Some("2")),
            (range.clone(), Some("3"), Some("5")),
            (range.clone(), Some("5"), Some("5")),
            (range, Some("9"), None),
            (json!({"default": "0.5", "validRange": {"min": "0.5", "step": "0.25"}}), Some("0.6"), Some("750m")),
            (values.clone(), None, Some("4")),
            (values.clone(), Some("2"), Some("4")),
            (values, Some("5"), None),
        ] {
            let capacity = from_value(json!({"value": "10", "requestPolicy": policy})).expect("a capacity");
            let got = consumed_amount(
                &capacity,
                requested_amount.map(|requested_amount| requested_amount.parse().expect("a quantity")),
            );
            assert_eq!(got.map(|got| got.to_string()).as_deref(), amount, "{requested_amount:?} of {capacity:?}");
        }
    }

    #[test]
    fn share_ids_are_distinct() {
        let claim = "0f7c2f6e-1d0b-4f0e-9f43-5d1c2ab3ffff";
        // The UID's last four digits, ffff, XOR the index plus one.
        assert_eq!([share_id(claim, 0), share_id(claim, 1)].map(|id| id[32..].to_owned()), ["fffe", "fffd"]);
        assert_eq!(share_id(claim, 70_000).len(), claim.len());
    }
}
