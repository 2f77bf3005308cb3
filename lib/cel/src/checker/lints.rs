//! Rules beyond types that new expressions must follow. Stored expressions run without them.

use super::{Typed, mismatch, undeclared};
use crate::{
    diagnostics::Issue,
    fields::is_reserved,
    library::formatting::{Piece, accepts, pieces},
    syntax::Op,
    value::Cel,
};

pub fn lint(text: &str, typed: &Typed<'_, '_>) -> Vec<Issue> {
    let (mut issues, mut pending) = (Vec::new(), vec![(typed, false)]);
    while let Some((Typed { expr, args, .. }, is_in_format)) = pending.pop() {
        let is_format = expr.function() == Some("format");
        let issue = |message: String| Issue::new(expr.offset, message);
        issues.extend(match &expr.op {
            // Only literals within a call of `format` may mix types.
            Op::List(marks) if !is_in_format => mixed_types(args.iter().zip(marks)),
            Op::Map(marks) if !is_in_format => mixed_types(args.iter().step_by(2).map(|key| (key, &false)))
                .or_else(|| mixed_types(args.iter().skip(1).step_by(2).zip(marks))),
            // With one variable, Kubernetes knows only the spelling `exists_one`.
            Op::Macro(_, names) if names.len() == 1 && text[..expr.offset].trim_end().ends_with("existsOne") => {
                Some(issue(undeclared("existsOne")))
            }
            Op::Macro(_, names) => check_variable_names(names).err().map(issue),
            _ if is_format => check_format(args).err().map(issue),
            _ => None,
        });
        pending.extend(args.iter().map(|arg| (arg, is_in_format || is_format)));
    }
    issues
}

fn mixed_types<'a>(elements: impl Iterator<Item = (&'a Typed<'a, 'a>, &'a bool)>) -> Option<Issue> {
    let mut types =
        elements.map(|(Typed { expr, ty, .. }, is_optional)| (expr, if *is_optional { ty.unwrapped() } else { ty }));
    let (_, first) = types.next()?;
    types.find(|(_, ty)| *ty != first).map(|(expr, ty)| mismatch(expr, first, ty))
}

fn check_variable_names(names: &[String]) -> Result<(), String> {
    match (names.iter().find(|name| is_reserved(name)), names) {
        (Some(name), _) => Err(format!("reserved identifier: {name}")),
        (_, [first, second]) if first == second => Err(format!("duplicate variable name: {first}")),
        _ => Ok(()),
    }
}

/// Checks a literal format string against a literal list of arguments.
fn check_format(args: &[Typed<'_, '_>]) -> Result<(), String> {
    let [text, list] = args else { return Ok(()) };
    let (Some(Cel::String(text)), Op::List(_)) = (text.expr.literal(), &list.expr.op) else { return Ok(()) };
    let mut values = list.args.iter();
    for piece in pieces(text) {
        if let Piece::Clause { verb, .. } = piece? {
            check_format_argument(verb, values.next().ok_or("too few arguments for the format string")?)?;
        }
    }
    if values.next().is_some() { Err("too many arguments for the format string".to_owned()) } else { Ok(()) }
}

fn check_format_argument(verb: char, value: &Typed<'_, '_>) -> Result<(), String> {
    if !accepts(verb, value.ty.name()) {
        return Err(format!("%{verb} cannot format a value of type {}", value.ty));
    }
    match value.expr.op {
        Op::List(_) | Op::Map(_) => value.args.iter().try_for_each(|element| check_format_argument(verb, element)),
        _ => Ok(()),
    }
}
