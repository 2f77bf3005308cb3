//! Recognizes CEL macros that bind variables. The parser expands some into comprehensions and leaves others as calls.
//! <https://github.com/google/cel-spec/blob/master/doc/langdef.md#macros>

use cel::{
    IdedExpr as Expression,
    common::ast::{
        CallExpr, ComprehensionExpr, Expr,
        operators::{ADD, CONDITIONAL, LOGICAL_AND, LOGICAL_OR},
    },
};

/// A macro call that binds variables, such as `list.all(x, x > 0)`.
pub struct MacroCall<'e> {
    pub kind: MacroKind,
    /// The bound value, or the collection to iterate over.
    pub target: &'e Expression,
    /// The name of the first bound variable.
    pub name: &'e str,
    /// With a second variable, the first is the index or key.
    pub second_name: Option<&'e str>,
    pub filter: Option<&'e Expression>,
    /// Evaluated with the variables bound.
    pub body: &'e Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MacroKind {
    Exists,
    All,
    ExistsOne,
    /// `map`, `filter` and `transformList`
    List,
    /// `transformMap`
    Map,
    /// `transformMapEntry`
    Entries,
    /// `sortBy`
    SortBy,
    /// `cel.bind`
    Bind,
    /// `optMap`
    OptMap,
    /// `optFlatMap`
    OptFlatMap,
}

impl<'e> MacroCall<'e> {
    pub fn recognize(expression: &'e Expr) -> Option<MacroCall<'e>> {
        match expression {
            Expr::Comprehension(comprehension) => expanded_macro(comprehension),
            Expr::Call(call) => macro_of_call(call),
            _ => None,
        }
    }
}

/// Recovers the macro from the loop step that the parser generated: `result || body` (`exists`), `result && body`
/// (`all`), `result + [body]` (`map`), `filter ? result + [body] : result` (`filter`, and `map` with a filter) or
/// `body ? result + 1 : result` (`exists_one`).
fn expanded_macro<'e>(comprehension: &'e ComprehensionExpr) -> Option<MacroCall<'e>> {
    let as_call = |expression: &'e Expression| match &expression.expr {
        Expr::Call(call) => Some((&*call.func_name, &call.args[..])),
        _ => None,
    };
    let first_element =
        |list: &'e Expression| if let Expr::List(list) = &list.expr { list.elements.first() } else { None };
    let (kind, filter, body) = match as_call(&comprehension.loop_step)? {
        (LOGICAL_OR, [_, body]) => (MacroKind::Exists, None, body),
        (LOGICAL_AND, [_, body]) => (MacroKind::All, None, body),
        (ADD, [_, list]) => (MacroKind::List, None, first_element(list)?),
        (CONDITIONAL, [filter, then, _]) => match as_call(then)? {
            (ADD, [_, addend]) => match first_element(addend) {
                Some(body) => (MacroKind::List, Some(filter), body),
                None => (MacroKind::ExistsOne, None, filter),
            },
            _ => return None,
        },
        _ => return None,
    };
    Some(MacroCall {
        kind,
        target: &comprehension.iter_range,
        name: &comprehension.iter_var,
        second_name: None,
        filter,
        body,
    })
}

fn macro_of_call<'e>(call: &'e CallExpr) -> Option<MacroCall<'e>> {
    let name = |arg: &'e Expression| if let Expr::Ident(name) = &arg.expr { Some(name.as_str()) } else { None };
    let target = call.target.as_deref()?;
    let kind = match &*call.func_name {
        "bind" => MacroKind::Bind,
        "optMap" => MacroKind::OptMap,
        "optFlatMap" => MacroKind::OptFlatMap,
        "sortBy" => MacroKind::SortBy,
        "exists" => MacroKind::Exists,
        "all" => MacroKind::All,
        "exists_one" | "existsOne" => MacroKind::ExistsOne,
        "transformList" => MacroKind::List,
        "transformMap" => MacroKind::Map,
        "transformMapEntry" => MacroKind::Entries,
        _ => return None,
    };
    let can_filter = matches!(kind, MacroKind::List | MacroKind::Map | MacroKind::Entries);
    let (target, first, second_name, filter, body) = match (kind, &call.args[..]) {
        (MacroKind::Bind, [first, value, body]) if name(target) == Some("cel") => (value, first, None, None, body),
        (MacroKind::OptMap | MacroKind::OptFlatMap | MacroKind::SortBy, [first, body]) => {
            (target, first, None, None, body)
        }
        (MacroKind::Bind | MacroKind::OptMap | MacroKind::OptFlatMap | MacroKind::SortBy, _) => return None,
        (_, [first, second_name, body]) => (target, first, Some(name(second_name)?), None, body),
        (_, [first, second_name, filter, body]) if can_filter => {
            (target, first, Some(name(second_name)?), Some(filter), body)
        }
        _ => return None,
    };
    Some(MacroCall { kind, target, name: name(first)?, second_name, filter, body })
}
