//! Turns objects into YAML files, one for each namespace and kind. Pure.

use std::collections::BTreeMap;

use api::meta;
use serde_json::Value;

use crate::migration::{group_kind, order};

pub const CRD_FILE: &str = "00_customresourcedefinition.yaml";

/// Returns the name and the text of each file. The names sort in dependency order, which is how kubectl reads them.
pub fn render<'a>(objects: impl Iterator<Item = &'a Value>) -> BTreeMap<String, String> {
    let mut files = BTreeMap::<String, String>::new();
    for object in objects {
        files.entry(file_name(object)).or_default().extend(["---\n", &document(object)]);
    }
    files
}

fn file_name(object: &Value) -> String {
    let name = format!("{}_{}", meta::namespace(object), group_kind(object).1).to_lowercase();
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
    format!("{:02}_{}.yaml", order::stage(object) as u8, name.trim_start_matches('_'))
}

/// The serializer writes YAML 1.2, and kubectl reads 1.1. Where that would change a value, the document is written in
/// JSON syntax, which means the same in both.
pub fn document(object: &Value) -> String {
    let is_exact = |text: &String| {
        !text.contains(needs_escape)
            && input::document(text).and_then(|node| node.to_value()).is_ok_and(|value| value == *object)
    };
    for prefer_block_scalars in [true, false] {
        let options = serde_saphyr::ser_options! { prefer_block_scalars: prefer_block_scalars };
        if let Some(text) = serde_saphyr::to_string_with_options(object, options).ok().filter(is_exact) {
            return text;
        }
    }
    let mut text = String::new();
    for c in format!("{object:#}\n").chars() {
        if needs_escape(c) {
            text += &format!("\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// Whether kubectl's parser may reject a character, or take it for a line break or for indentation.
fn needs_escape(c: char) -> bool {
    (c.is_control() && c != '\n') || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ambiguous_strings_round_trip() -> reporting::Result<()> {
        for text in ["", "y", "off", "0755", "1_000", "1e3", "~", " a\nb\n\n", "a\n---\nb", "\ta\r\n", "\u{85}\u{2028}"]
        {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "zone": {"on": text}});
            let files = render([&object, &object].into_iter());
            let yaml = input::Yaml::new(&files["04_configmap.yaml"])?;
            let documents = yaml.documents().collect::<Result<Vec<_>, _>>()?;
            assert_eq!(documents.len(), 2, "{text:?}");
            assert_eq!(documents[0].to_value()?, object);
        }
        Ok(())
    }

    #[test]
    fn file_names_stay_in_the_directory() {
        assert_eq!(
            file_name(&json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"})),
            CRD_FILE
        );
        let object = json!({"apiVersion": "a.io/v1", "kind": "B/C", "metadata": {"namespace": "../a"}});
        assert_eq!(file_name(&object), "08_a_b_c.yaml");
    }
}
