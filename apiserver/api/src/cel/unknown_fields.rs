//! Finds undefined fields in an expression and reports their positions in cel-go's format.

use std::vec;

use cel::common::ast::{CallExpr, EntryExpr, Expr, IdedEntryExpr, LiteralValue, operators::OPT_SELECT};

use super::{Expression, Scope, TOKENS, Type, checker::macro_scope, macros::MacroCall, parse_expression};

/// Returns one message per undefined field. The expression must already type-check with `dyn` variables.
pub fn undefined_field_errors(text: &str, scope: Scope<'_, '_>) -> impl Iterator<Item = String> {
    let mut checker = FieldChecker { selections: selections(text).into_iter(), found: Vec::new() };
    if let Ok(expression) = parse_expression(text) {
        checker.visit(&expression, scope);
    }
    checker.found.into_iter().map(move |(offset, reason)| format_error(text, offset, &reason))
}

/// A `.name` selection in the source.
struct Selection<'t> {
    name: &'t str,
    offset: usize,
    /// Offset of the enclosing opening parenthesis.
    open_paren: usize,
}

/// Lists selections in source order. The AST has no source positions, so `FieldChecker` visits its selections in this
/// same order and takes their positions from this list.
fn selections(text: &str) -> Vec<Selection<'_>> {
    let tokens = TOKENS.find_iter(text.as_bytes()).filter_map(|token| Some((token.start(), text.get(token.range())?)));
    let tokens: Vec<_> = tokens.filter(|(_, token)| !token.starts_with("//") && !token.trim().is_empty()).collect();
    let (mut open_parens, mut selections) = (Vec::new(), Vec::new());
    for (index, &(offset, token)) in tokens.iter().enumerate() {
        match token {
            "(" => open_parens.push(offset),
            ")" => _ = open_parens.pop(),
            "." => {
                let mut next = tokens[index + 1..].iter().map(|(_, token)| *token).skip_while(|token| *token == "?");
                let name = next.next().unwrap_or_default();
                // Skip number literals and function calls.
                let is_name = name.starts_with(|char: char| char.is_ascii_alphabetic() || "_`".contains(char));
                if is_name && next.next() != Some("(") {
                    selections.push(Selection {
                        name,
                        offset,
                        open_paren: open_parens.last().copied().unwrap_or_default(),
                    });
                }
            }
            _ => {}
        }
    }
    selections
}

struct FieldChecker<'t> {
    /// Selections not yet visited.
    selections: vec::IntoIter<Selection<'t>>,
    /// The byte offset and message of each error.
    found: Vec<(usize, String)>,
}

impl FieldChecker<'_> {
    /// Walks an expression left to right and returns its type. An undefined field is `dyn`, to avoid follow-up errors.
    fn visit<'s>(&mut self, expression: &Expression, scope: Scope<'_, 's>) -> Type<'s> {
        if let Some(macro_call) = MacroCall::recognize(&expression.expr) {
            let operand_type = self.visit(macro_call.target, scope);
            let body_scope =
                macro_scope(&macro_call, &operand_type, scope).or_else(|_| macro_scope(&macro_call, &Type::Any, scope));
            let Ok((_, body_scope)) = body_scope else { return Type::Any };
            for part in macro_call.filter.into_iter().chain([macro_call.body]) {
                self.visit(part, &body_scope);
            }
            return Type::infer(expression, scope).unwrap_or(Type::Any);
        }
        let parts: Vec<&Expression> = match &expression.expr {
            Expr::Select(select) => {
                let operand_type = self.visit(&select.operand, scope);
                return self.field(&operand_type, &select.field, select.test);
            }
            Expr::Call(call) => match as_optional_select(call) {
                Some((from, field)) => {
                    let operand_type = self.visit(from, scope);
                    return Type::optional(self.field(&operand_type, field, false));
                }
                None => call.target.as_deref().into_iter().chain(&call.args).collect(),
            },
            Expr::List(list) => list.elements.iter().collect(),
            Expr::Map(map) => map.entries.iter().flat_map(entry_expressions).collect(),
            Expr::Struct(object) => object.entries.iter().flat_map(entry_expressions).collect(),
            Expr::Comprehension(_) | Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Vec::new(),
        };
        for part in parts {
            self.visit(part, scope);
        }
        Type::infer(expression, scope).unwrap_or(Type::Any)
    }

    /// Checks the next selection and returns its type. `is_test` marks `has(a.b)`, whose error points at the
    /// parenthesis.
    fn field<'s>(&mut self, operand_type: &Type<'s>, name: &str, is_test: bool) -> Type<'s> {
        let selection = self.selections.next().filter(|selection| selection.name == name);
        match operand_type.field(name) {
            Ok(_) if is_test => Type::BOOL,
            Ok(found) => found,
            Err(reason) => {
                self.found.extend(
                    selection.map(|selected| (if is_test { selected.open_paren } else { selected.offset }, reason)),
                );
                Type::Any
            }
        }
    }
}

/// `from.?field`
fn as_optional_select(call: &CallExpr) -> Option<(&Expression, &str)> {
    match (&*call.func_name, &call.args[..]) {
        (OPT_SELECT, [from, Expression { expr: Expr::Literal(LiteralValue::String(field)), .. }]) => {
            Some((from, field.inner()))
        }
        _ => None,
    }
}

fn entry_expressions(entry: &IdedEntryExpr) -> Vec<&Expression> {
    match &entry.expr {
        EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
        EntryExpr::StructField(field) => vec![&field.value],
    }
}

/// Formats an error with the source line and a caret.
fn format_error(text: &str, offset: usize, reason: &str) -> String {
    let start = text[..offset].rfind('\n').map_or(0, |end| end + 1);
    let (line, before) = (text[..start].matches('\n').count() + 1, &text[start..offset]);
    let source = text[start..].lines().next().unwrap_or_default().replace('\t', " ");
    // cel-go pads non-ASCII characters with a full-width dot.
    let dots: String = before.chars().map(|char| if char.is_ascii() { '.' } else { '．' }).collect();
    format!("ERROR: <input>:{line}:{}: {reason}\n | {source}\n | {dots}^", before.chars().count() + 1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
            let messages: Vec<String> = undefined_field_errors(text, &scope).collect();
            let positions =
                messages.iter().filter_map(|messages| messages.lines().next()?.strip_prefix("ERROR: <input>:"));
            assert_eq!(positions.collect::<Vec<_>>(), expected, "{text}");
        }
        let messages: Vec<String> = undefined_field_errors("'é' == object.a", &scope).collect();
        assert_eq!(messages, ["ERROR: <input>:1:14: undefined field 'a'\n | 'é' == object.a\n | .．...........^"]);
    }
}
