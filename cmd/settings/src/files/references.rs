//! Finds and replaces the paths by which a file names other files. Pure.

use input::{Node, Numbers};

use crate::table::Format;

/// Stands for any key of a map, or any item of a list.
const ANY: &str = "*";

/// The keys that lead to a path, and the format of the file there.
type Field = (&'static [&'static str], Format);

pub struct Reference<'a> {
    pub field: &'static str,
    pub path: &'a str,
    pub format: Format,
}

fn fields(format: Format) -> &'static [Field] {
    match format {
        Format::Plain => &[],
        Format::Admission => &[(&["plugins", ANY, "path"], Format::Plain)],
        Format::Authorization => {
            &[(&["authorizers", ANY, "webhook", "connectionInfo", "kubeConfigFile"], Format::Kubeconfig)]
        }
        Format::Kubeconfig => &[
            (&["clusters", ANY, "cluster", "certificate-authority"], Format::Plain),
            (&["users", ANY, "user", "client-certificate"], Format::Plain),
            (&["users", ANY, "user", "client-key"], Format::Plain),
            (&["users", ANY, "user", "tokenFile"], Format::Plain),
        ],
        Format::Registries => &[
            (&["configs", ANY, "tls", "ca_file"], Format::Plain),
            (&["configs", ANY, "tls", "cert_file"], Format::Plain),
            (&["configs", ANY, "tls", "key_file"], Format::Plain),
        ],
    }
}

/// Returns the content with each path replaced. Content without one stays as it is, with its comments. So does content
/// that cannot be parsed: its reader has the same parser, and refuses it.
pub fn replace(content: &[u8], format: Format, new_path: &mut dyn FnMut(Reference<'_>) -> String) -> Vec<u8> {
    let fields = fields(format);
    let text = input::decode(content).ok().filter(|_| !fields.is_empty());
    let Some(document) = text.and_then(|text| input::document(&text).ok()) else { return content.to_vec() };
    let mut writer = Writer { fields, new_path, keys: Vec::new(), text: String::new(), has_references: false };
    writer.write(&document);
    if writer.has_references { writer.text.into_bytes() } else { content.to_vec() }
}

/// Writes YAML in flow style. JSON would lose the spelling of a password such as `0123` or `no`.
struct Writer<'a> {
    fields: &'static [Field],
    new_path: &'a mut dyn FnMut(Reference<'_>) -> String,
    /// Those that lead to the current node.
    keys: Vec<String>,
    text: String,
    has_references: bool,
}

impl Writer<'_> {
    fn write(&mut self, node: &Node) {
        if let Some(entries) = node.as_map() {
            self.text.push('{');
            for (index, (key, value)) in entries.iter().enumerate() {
                let key = key.as_text().unwrap_or("null");
                self.text += &format!("{}{}: ", separator(index), quote(key));
                self.write_child(key, value);
            }
            self.text.push('}');
        } else if let Some(items) = node.as_list() {
            self.text.push('[');
            for (index, item) in items.iter().enumerate() {
                self.text += separator(index);
                self.write_child(ANY, item);
            }
            self.text.push(']');
        } else {
            let scalar = self.scalar(node);
            self.text += &scalar;
        }
    }

    fn write_child(&mut self, key: &str, node: &Node) {
        self.keys.push(key.to_owned());
        self.write(node);
        self.keys.pop();
    }

    fn scalar(&mut self, node: &Node) -> String {
        let Some(text) = node.as_text() else { return "null".to_owned() };
        if let Some((field, format)) = self.current_field().filter(|_| !text.is_empty()) {
            self.has_references = true;
            return quote(&(self.new_path)(Reference { field, path: text, format }));
        }
        let is_string = node.to_value_with(Numbers::KeepFloats).is_ok_and(|value| value.is_string());
        if is_string { quote(text) } else { text.to_owned() }
    }

    fn current_field(&self) -> Option<(&'static str, Format)> {
        let is_current = |pattern: &[&str]| {
            pattern.len() == self.keys.len()
                && pattern.iter().zip(&self.keys).all(|(wanted, key)| *wanted == ANY || *wanted == key.as_str())
        };
        let &(pattern, format) = self.fields.iter().find(|field| is_current(field.0))?;
        Some((*pattern.last()?, format))
    }
}

fn separator(index: usize) -> &'static str {
    if index == 0 { "" } else { ",\n " }
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replace_with_field(text: &str, format: Format) -> String {
        String::from_utf8(replace(text.as_bytes(), format, &mut |it| format!("/{}", it.field))).unwrap()
    }

    #[test]
    fn other_scalars_keep_their_spelling() {
        let text = "configs:\n  r:5000:\n    auth: {username: no, password: 0123, auth: '7'}\n    tls: {ca_file: a}";
        let document = input::document(&replace_with_field(text, Format::Registries)).unwrap();
        let config = document.get("configs").and_then(|configs| configs.get("r:5000")).unwrap();
        let text_at = |outer, inner| config.get(outer).and_then(|it| it.get(inner)).and_then(Node::as_text);
        assert_eq!(text_at("tls", "ca_file"), Some("/ca_file"));
        assert_eq!(["username", "password", "auth"].map(|key| text_at("auth", key)), ["no", "0123", "7"].map(Some));
    }

    #[test]
    fn content_without_a_path_is_unchanged() {
        for text in ["# mine\nplugins: [{name: a, path: ''}]", "plugins: [", "path: a"] {
            assert_eq!(replace_with_field(text, Format::Admission), text);
        }
    }
}
