//! Strips `managedFields` from an object's JSON. They are up to half of it, and few readers need them.

use crate::scan::Scanner;

/// The start of every object that the server writes.
const HEAD: &[u8] = br#"{"metadata":"#;

/// Slices that concatenate to the stripped object.
#[derive(Debug, PartialEq, Eq)]
pub struct StrippedObject<'t> {
    pub head: &'t [u8],
    /// The metadata before and after `managedFields`.
    pub metadata: [&'t [u8]; 2],
    pub rest: &'t [u8],
}

/// Returns `None` if the object does not start with its metadata or has no `managedFields`.
pub fn strip_managed_fields(object: &[u8]) -> Option<StrippedObject<'_>> {
    let text = object.strip_prefix(HEAD)?;
    let (mut scanner, mut removed_range, mut previous_member_end) = (Scanner::new(text), None, None);
    let result = scanner.object(|scanner, name| {
        scanner.skip()?;
        if name == b"managedFields" {
            // Also remove one adjacent comma: the one before it, or the one after it if it is the first member, which
            // starts at offset 1, behind the `{`.
            removed_range = Some(match previous_member_end {
                Some(last_end) => last_end..scanner.position(),
                None => 1..usize::from(scanner.peek() == b',') + scanner.position(),
            });
        }
        previous_member_end = Some(scanner.position());
        Ok(())
    });
    let (managed, (metadata, rest)) = (result.ok().and(removed_range)?, text.split_at(scanner.position()));
    metadata.starts_with(b"{").then(|| StrippedObject {
        head: HEAD,
        metadata: [&metadata[..managed.start], &metadata[managed.end..]],
        rest,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::json::tests::any_value;

    fn stripped(text: &str) -> Option<String> {
        let StrippedObject { head, metadata, rest } = strip_managed_fields(text.as_bytes())?;
        String::from_utf8([head, metadata[0], metadata[1], rest].concat()).ok()
    }

    #[test]
    fn strips_only_managed_fields() {
        for (text, expected) in [
            (r#"{"metadata":{"managedFields":[]}}"#, Some(r#"{"metadata":{}}"#)),
            (r#"{"metadata":{"managedFields":[{}],"name":"a"},"b":1}"#, Some(r#"{"metadata":{"name":"a"},"b":1}"#)),
            (r#"{"metadata":{"labels":{},"managedFields":[{}]}}"#, Some(r#"{"metadata":{"labels":{}}}"#)),
            // Clients choose these values, so they may contain brackets and escapes.
            (r#"{"metadata":{"managedFields":[{"manager":"}]}"}],"name":"a"}}"#, Some(r#"{"metadata":{"name":"a"}}"#)),
            (
                r#"{"metadata":{"managedFields":[{"subresource":"x\\"}],"name":"a"},"spec":{"a":[{"x":"y"}],"name":"b"}}"#,
                Some(r#"{"metadata":{"name":"a"},"spec":{"a":[{"x":"y"}],"name":"b"}}"#),
            ),
            (r#"{"metadata":{"annotations":{"managedFields":"a"}},"spec":{"metadata":{"managedFields":[]}}}"#, None),
            (r#"{"kind":"Pod","metadata":{"managedFields":[]}}"#, None),
            (r#"{"metadata":{"managedFields":[{"#, None),
        ] {
            assert_eq!(stripped(text).as_deref(), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn strips_with_arbitrary_neighbours(before in any_value(), managed in any_value(), after in any_value()) {
            let text = json!({"metadata": {"a": before, "managedFields": managed, "z": after}, "spec": after}).to_string();
            let mut expected: Value = serde_json::from_str(&text).unwrap();
            expected["metadata"].as_object_mut().unwrap().remove("managedFields");
            prop_assert_eq!(serde_json::from_str::<Value>(&stripped(&text).unwrap()).unwrap(), expected);
        }
    }
}
