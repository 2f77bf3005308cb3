//! `events.k8s.io/v1`: core Events with some fields renamed.

use std::sync::Arc;

use crate::kind::{Alias, Kind, cow_strs};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ev"]),
        columns: super::columns(),
        alias: Some(Alias {
            stored: Arc::new(super::kind()),
            renamed_fields: RENAMED_FIELDS,
            to_stored: None,
            from_stored: None,
        }),
        ..Kind::built_in("events.k8s.io", "Event", "events")
    }
}

/// Field names in `events.k8s.io/v1` and in the core group.
const RENAMED_FIELDS: &[(&str, &str)] = &[
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

#[cfg(test)]
mod tests {
    use api::meta::selector::FieldSelector;
    use serde_json::json;

    use super::*;
    use crate::{built_in::core::event, table};

    #[test]
    fn round_trips_through_core_event() {
        let v1_event = json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "e"},
            "regarding": {"kind": "Pod", "name": "p"}, "note": "done", "reportingController": "x.io/c",
            "deprecatedCount": 2, "type": "Normal"});
        let (kind, stored_kind) = (kind(), event::kind());
        let mut object = v1_event.clone();
        kind.to_stored(&mut object);
        let stored = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"},
            "involvedObject": {"kind": "Pod", "name": "p"}, "message": "done", "reportingComponent": "x.io/c",
            "count": 2, "type": "Normal"});
        assert_eq!(object, stored);
        assert_eq!(table::cells(&kind, &v1_event, 0), table::cells(&stored_kind, &stored, 0));
        let selector = FieldSelector::parse("regarding.name=p").unwrap();
        assert!(kind.check_selector(&selector).is_ok() && kind.matches(&selector, &stored));
        kind.from_stored(&mut object);
        assert_eq!(object, v1_event);
    }
}
