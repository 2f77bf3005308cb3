//! PriorityLevelConfiguration: concurrency shares and queuing for API Priority and Fairness.

use api::{
    json::{int, str_field},
    meta,
    validation::field::{Errors, Path},
    well_known::APF_AUTO_UPDATE_ANNOTATION,
};
use serde_json::{Value, json};

use crate::{
    built_in::printer,
    kind::{Kind, Scope, Strategy, Subresource},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Type", "Limited or Exempt.").string_at("/spec/type"),
            Column::string("NominalConcurrencyShares", "The level's share of the server's concurrency."),
            Column::string("Queues", "The number of queues."),
            Column::string("HandSize", "The number of queues that one flow can use."),
            Column::string("QueueLengthLimit", "The maximum number of requests in a queue."),
            Column::age(),
        ],
        strategy: &PriorityLevelConfigurations,
        status_metadata_fields: &[],
        ..Kind::built_in("flowcontrol.apiserver.k8s.io", "PriorityLevelConfiguration", "prioritylevelconfigurations")
    }
}

/// The suggested levels: name, shares, lendable percent, hand size and queues.
const LEVELS: [(&str, u32, u32, [u32; 2]); 6] = [
    ("system", 30, 33, [6, 64]),
    ("node-high", 40, 25, [6, 64]),
    ("leader-election", 10, 0, [4, 16]),
    ("workload-high", 40, 50, [6, 128]),
    ("workload-low", 100, 90, [6, 128]),
    ("global-default", 20, 50, [6, 128]),
];

/// Returns the bootstrap priority levels.
pub fn defaults() -> Vec<Value> {
    let level = |name: &str, spec: Value| json!({"metadata": {"name": name, "annotations": {APF_AUTO_UPDATE_ANNOTATION: "true"}}, "spec": spec});
    let limited = LEVELS.map(|(name, shares, lendable_percent, [hand_size, queues])| {
        let queuing = json!({"handSize": hand_size, "queues": queues, "queueLengthLimit": 50});
        let limited = json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable_percent,
            "limitResponse": {"type": "Queue", "queuing": queuing}});
        level(name, json!({"type": "Limited", "limited": limited}))
    });
    let exempt = json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    [level("exempt", exempt), level("catch-all", catch_all())].into_iter().chain(limited).collect()
}

/// Shuffle sharding derives the queues of a flow (its hand) from at most 60 bits of hash, which limits the number of
/// possible hands.
const MAX_HANDS: i64 = 1 << 60;

struct PriorityLevelConfigurations;

impl Strategy for PriorityLevelConfigurations {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec, name) = (Path::root("spec"), &object["spec"], meta::name(object));
        let kind = str_field(spec, "type");
        if (name == "exempt") != (kind == "Exempt") {
            errors.invalid_str(&path.child("type"), kind, "only 'exempt' is Exempt");
        }
        errors.only_if(&path.child("limited"), spec.get("limited"), kind == "Limited");
        if kind != "Exempt" && spec.get("exempt").is_some() {
            errors.forbidden(&path.child("exempt"), "only with type Exempt");
        }
        if let Some(response) = spec.pointer("/limited/limitResponse") {
            let path = path.child("limited");
            let field_path = path.child("limitResponse");
            let queuing = response.get("queuing");
            errors.only_if(&field_path.child("queuing"), queuing, str_field(response, "type") == "Queue");
            if let Some(queuing) = queuing {
                validate_hand_size(errors, &field_path.child("queuing").child("handSize"), queuing);
            }
        }
        let differs_from_mandatory = match name {
            "exempt" => kind != "Exempt" || spec.get("limited").is_some(),
            "catch-all" => *spec != catch_all(),
            _ => false,
        };
        if differs_from_mandatory {
            errors.invalid(&path, spec, &format!("spec of '{name}' must equal the fixed value"));
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let cell = |pointer: &str| object.pointer(pointer).cloned().unwrap_or_else(|| printer::NONE.into());
        let queuing = ["queues", "handSize", "queueLengthLimit"]
            .map(|key| cell(&format!("/spec/limited/limitResponse/queuing/{key}")));
        [cell("/spec/limited/nominalConcurrencyShares")].into_iter().chain(queuing).collect()
    }
}

/// The `catch-all` level rejects instead of queuing.
fn catch_all() -> Value {
    json!({"type": "Limited", "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0,
        "limitResponse": {"type": "Reject"}}})
}

/// Validates `handSize`: the shuffle sharding hash must have enough bits for it.
fn validate_hand_size(errors: &mut Errors, field_path: &Path<'_>, queuing: &Value) {
    let [queues, hand_size] = ["queues", "handSize"].map(|key| int(queuing, key).unwrap_or_default());
    // The number of ways to deal `hand_size` distinct queues in order, or `None` on overflow.
    let hands = || (0..hand_size).try_fold(1_i64, |hands, dealt| hands.checked_mul(queues - dealt));
    if hand_size > queues {
        errors.invalid(field_path, &hand_size.into(), "must not be more than `queues`");
    } else if hands().is_none_or(|hands| hands > MAX_HANDS) {
        errors.invalid(
            field_path,
            &hand_size.into(),
            "required entropy bits of this handSize and queues must not be greater than 60",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    #[test]
    fn validates_limits() {
        let queue = |queues: i64, hand_size: i64| json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {"queues": queues, "handSize": hand_size}}}});
        let (limited, response) = ("spec.limited", "spec.limited.limitResponse");
        let hand_size = format!("{response}.queuing.handSize");
        let table = [
            // Zeros are replaced by the defaults.
            ("a", queue(0, 0), String::new()),
            ("a", queue(4, 5), hand_size.clone()),
            // About 70,000^4 hands, which is more than `MAX_HANDS`.
            ("a", queue(70_000, 4), hand_size),
            ("a", json!({"type": "Limited"}), limited.to_owned()),
            ("a", json!({"type": "Exempt"}), "spec.type".to_owned()),
            (
                "a",
                json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue"}}}),
                format!("{response}.queuing"),
            ),
            ("exempt", json!({"type": "Exempt"}), String::new()),
            ("catch-all", catch_all(), String::new()),
            ("catch-all", queue(4, 2), "spec".to_owned()),
        ];
        for (name, spec, expected) in table {
            let mut object = json!({"metadata": {"name": name}, "spec": spec});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
    }

    #[test]
    fn bootstrap_levels_are_valid() {
        for mut object in defaults() {
            kind().default(&mut object);
            assert_eq!(kind().validate(&object), [], "{object}");
        }
    }

    #[test]
    fn table_shows_limits() {
        let mut object = json!({"metadata": {"name": "a"}, "spec": {"type": "Limited", "limited": {"limitResponse":
            {"type": "Queue", "queuing": {"queues": 16}}}}});
        kind().default(&mut object);
        let cells = json!(table::cells(&kind(), &object, 0));
        assert_eq!(cells, json!(["a", "Limited", 30, 16, 8, 50, "<unknown>"]));
    }
}
