//! Finds objects in a backup, without the discovery of a cluster.

use reporting::{Result, ensure};
use serde_json::Value;

use crate::migration::group_kind;

/// Whether `text` is `KIND` or `KIND.GROUP`. A built-in kind may also be given by its plural or its short name.
pub fn has_kind(object: &Value, text: &str) -> bool {
    let (group, kind) = group_kind(object);
    let text = text.to_lowercase();
    let (name, wanted_group) = text.split_once('.').unwrap_or((&text, group));
    let mut built_in = kinds::catalog::built_in().iter().filter(|it| &*it.group == group && &*it.kind == kind);
    let is_alias = built_in.any(|it| &*it.plural == name || it.short_names.iter().any(|short| &**short == name));
    wanted_group == group && (is_alias || name.eq_ignore_ascii_case(kind))
}

/// Chooses among the objects of one name. As in kubectl, a built-in kind hides custom ones.
pub fn choose(mut found: Vec<Value>) -> Result<Option<Value>> {
    let is_built_in = |object: &Value| {
        let (group, kind) = group_kind(object);
        kinds::catalog::is_built_in_kind(group, kind)
    };
    if let Some(index) = found.iter().position(is_built_in) {
        return Ok(Some(found.swap_remove(index)));
    }
    let names = Vec::from_iter(found.iter().map(group_kind).map(|(group, kind)| format!("{kind}.{group}")));
    ensure!(found.len() <= 1, "several groups have this kind: write {}", names.join(" or "));
    Ok(found.pop())
}
