//! Reads the objects of a manifest file, one document at a time.

use std::{io, path::Path};

use api::{json::str_field, meta};
use input::{Node, Yaml};

/// A hundred times the object size limit, or less on a small machine. Reading a file takes twice its size.
const MAX_FILE_BYTES: usize = 150 << 20;

pub struct Object {
    /// The line, kind and name, for errors.
    pub description: String,
    /// Text takes a fraction of the memory of a value.
    pub json: Box<str>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Syntax(#[from] input::Error),
}

/// Returns all objects or none, so that no part of a damaged file is applied. Blocks.
pub fn objects(path: &Path) -> Result<Vec<Object>, Error> {
    let text = input::read_at_most(path, utils::memory::fit(MAX_FILE_BYTES) as u64)?;
    let yaml = Yaml::new(&text)?;
    let mut objects = Vec::new();
    for document in yaml.documents() {
        for node in list_items(&document?) {
            let value = node.to_value()?;
            let description = format!("line {}: {} {:?}", node.line(), str_field(&value, "kind"), meta::name(&value));
            objects.push(Object { description, json: value.to_string().into() });
        }
    }
    Ok(objects)
}

/// The items of a `List` or of a typed list such as `ConfigMapList`. Any other document is one object.
fn list_items(document: &Node) -> &[Node] {
    let kind = document.get("kind").and_then(Node::as_text).unwrap_or_default();
    let is_named = document.get("metadata").and_then(|metadata| metadata.get("name")).is_some();
    match document.get("items").and_then(Node::as_list) {
        items if kind == "List" => items.unwrap_or_default(),
        Some(items) if kind.ends_with("List") && !is_named => items,
        _ => std::slice::from_ref(document),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read(content: &str) -> Result<Vec<Object>, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        objects(file.path())
    }

    #[test]
    fn reads_documents_and_lists() {
        for (content, expected) in [
            ("---\nkind: A\n---\n# nothing\n---\nkind: B\n", r#"{"kind":"A"}{"kind":"B"}"#),
            (r#"{"kind": "List", "items": [{"kind": "A"}, {"kind": "B"}]}"#, r#"{"kind":"A"}{"kind":"B"}"#),
            ("kind: AList\nitems: [{kind: A}]", r#"{"kind":"A"}"#),
            ("", ""),
        ] {
            assert_eq!(String::from_iter(read(content).unwrap().into_iter().map(|object| object.json)), expected);
        }
        assert!(matches!(read("kind: A\n---\nkind: ["), Err(Error::Syntax(_))));
    }

    #[test]
    fn holds_one_parsed_document_at_a_time() {
        let content = format!("kind: A\nitems: [{}]\n---\n", "{a: b}, ".repeat(100)).repeat(300);
        let memory = fuzz::PeakMemory::start();
        assert_eq!(read(&content).unwrap().len(), 300);
        assert!(memory.bytes() < 5 * content.len(), "{}", memory.bytes());
    }
}
