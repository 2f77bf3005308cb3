//! Binding: assigns a pod to a node. It updates the pod and is not stored.

use crate::{kind::Kind, table::Column};

pub fn kind() -> Kind {
    Kind {
        columns: vec![Column::name()],
        verbs: &["create"],
        generation_fields: &[],
        ..Kind::built_in("", "Binding", "bindings")
    }
}
