//! Compilation errors, with their positions in cel-go's format.

#[derive(Debug)]
pub struct Issue {
    /// In bytes.
    pub offset: usize,
    pub message: String,
}

impl Issue {
    pub fn new(offset: usize, message: impl Into<String>) -> Issue {
        Issue { offset, message: message.into() }
    }

    /// Formats the error with the source line and a caret.
    pub fn render(&self, text: &str) -> String {
        let start = text[..self.offset].rfind('\n').map_or(0, |end| end + 1);
        let (line, before) = (text[..start].matches('\n').count() + 1, &text[start..self.offset]);
        let headline = format!("ERROR: <input>:{line}:{}: {}", before.chars().count() + 1, self.message);
        let source = text[start..].lines().next().unwrap_or_default();
        // cel-go pads non-ASCII characters with a full-width dot.
        let dots: String = before.chars().map(|char| if char.is_ascii() { '.' } else { '．' }).collect();
        format!("{headline}\n | {}\n | {dots}^", source.replace('\t', " "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{Type, type_errors};

    #[test]
    fn reports_undefined_fields_with_positions() {
        let item = json!({"type": "object", "properties": {"name": {"type": "string"}}});
        let spec = json!({"type": "object", "properties": {
            "replicas": {"type": "integer"}, "items": {"type": "array", "items": item}}});
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        let object = Type::from_schema(&schema, false);
        let scope = [("object", object.clone()), ("oldObject", object)];
        for (text, expected) in [
            ("object.spec.replicas > 3 && has(object.spec.replicas)", vec![]),
            ("object.spec.replicaz > 3", vec!["1:12: undefined field 'replicaz'"]),
            (
                "object.spec.a == 1 && object.spec.a == 2 && object.a == 1",
                vec!["1:12: undefined field 'a'", "1:34: undefined field 'a'", "1:51: undefined field 'a'"],
            ),
            (
                "object.spec.replicas > '1'",
                vec!["1:22: found no matching overload for '_>_' applied to '(int, string)'"],
            ),
            ("has(object.spec.replicaz)", vec!["1:4: undefined field 'replicaz'"]),
            ("has(object.spec.a.b) && 1.5 > 1.0", vec!["1:16: undefined field 'a'"]),
            ("object.?a.orValue(1) == 1", vec!["1:7: undefined field 'a'"]),
            ("object.spec.replicas.a == 1", vec!["1:21: type 'int' does not support field selection"]),
            (
                "'.a' == object.spec.a ||\n\tobject.spec.b == 2 // .b",
                vec!["1:20: undefined field 'a'", "2:13: undefined field 'b'"],
            ),
            (
                "object.spec.items.exists(i, i.a == 1 || object.spec.items.filter(j, j.b).size() > 1)",
                vec!["1:30: undefined field 'a'", "1:70: undefined field 'b'"],
            ),
            ("[object].all(o, o.a == 1)", vec!["1:18: undefined field 'a'"]),
            ("(true ? object : oldObject).a == 1", vec!["1:28: undefined field 'a'"]),
            ("{object.a: object.b}.size() > 0", vec!["1:8: undefined field 'a'", "1:18: undefined field 'b'"]),
            ("variables.a.b == 'x' && dyn(object).a == 1", vec![]),
        ] {
            let messages: Vec<String> = type_errors(text, &scope).collect();
            let positions =
                messages.iter().filter_map(|messages| messages.lines().next()?.strip_prefix("ERROR: <input>:"));
            assert_eq!(positions.collect::<Vec<_>>(), expected, "{text}");
        }
        let messages: Vec<String> = type_errors("'é' == object.a", &scope).collect();
        assert_eq!(messages, ["ERROR: <input>:1:14: undefined field 'a'\n | 'é' == object.a\n | .．...........^"]);
    }
}
