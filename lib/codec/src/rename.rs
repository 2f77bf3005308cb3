//! Converts stored JSON to a kind that differs only in the names of top-level fields, such as `events.k8s.io` Events.

use crate::{Error, scan::Scanner};

/// Copies a built-in object with another `apiVersion`. `renamed_fields` has pairs of the new and the stored name.
pub fn convert(object: &[u8], api_version: &str, renamed_fields: &[(&str, &str)]) -> Result<Vec<u8>, Error> {
    let added_bytes = api_version.len() + renamed_fields.iter().map(|(new, _)| new.len()).sum::<usize>();
    let mut out = Vec::with_capacity(object.len() + added_bytes);
    out.push(b'{');
    Scanner::new(object).object(|scanner, name| {
        let value = scanner.skip()?;
        let renamed = renamed_fields.iter().find(|(_, stored)| stored.as_bytes() == name);
        if out.len() > 1 {
            out.push(b',');
        }
        push_quoted(&mut out, renamed.map_or(name, |(new, _)| new.as_bytes()));
        out.push(b':');
        match name {
            b"apiVersion" => push_quoted(&mut out, api_version.as_bytes()),
            _ => out.extend_from_slice(value),
        }
        Ok(())
    })?;
    out.push(b'}');
    Ok(out)
}

/// The field names and versions of built-in kinds need no escapes.
fn push_quoted(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renames_only_top_level_fields() {
        let stored = br#"{"count":1,"series":{"count":2,"apiVersion":"v1"},"apiVersion":"v1"}"#;
        let expected = br#"{"deprecatedCount":1,"series":{"count":2,"apiVersion":"v1"},"apiVersion":"a/v1"}"#;
        assert_eq!(convert(stored, "a/v1", &[("deprecatedCount", "count")]), Ok(expected.to_vec()));
    }
}
