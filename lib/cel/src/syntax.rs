//! The CEL syntax tree.
//! <https://github.com/google/cel-spec/blob/master/doc/langdef.md#syntax>

use super::value::Cel;

mod lexer;
mod parser;

pub use parser::parse;

/// The height of a syntax tree. It bounds the recursion of every pass, and the depth of the values that it builds.
pub const MAX_HEIGHT: usize = 600;

/// The function names of operators.
pub mod operators {
    pub const ADD: &str = "_+_";
    pub const CONDITIONAL: &str = "_?_:_";
    pub const DIVIDE: &str = "_/_";
    pub const EQUALS: &str = "_==_";
    pub const GREATER: &str = "_>_";
    pub const GREATER_EQUALS: &str = "_>=_";
    pub const IN: &str = "@in";
    pub const INDEX: &str = "_[_]";
    pub const LESS: &str = "_<_";
    pub const LESS_EQUALS: &str = "_<=_";
    pub const LOGICAL_AND: &str = "_&&_";
    pub const LOGICAL_NOT: &str = "!_";
    pub const LOGICAL_OR: &str = "_||_";
    pub const MODULO: &str = "_%_";
    pub const MULTIPLY: &str = "_*_";
    pub const NEGATE: &str = "-_";
    pub const NOT_EQUALS: &str = "_!=_";
    pub const OPT_INDEX: &str = "_[?_]";
    pub const SUBTRACT: &str = "_-_";
}

#[derive(Debug)]
pub struct Expr {
    pub op: Op,
    pub args: Vec<Expr>,
    /// The byte offset that errors point at.
    pub offset: usize,
    pub height: usize,
}

/// What an expression does with its `args`.
#[derive(Clone, Debug)]
pub enum Op {
    Literal(Cel),
    Ident(String),
    /// Selects a field of the only argument.
    Select(String, Access),
    /// A method's receiver is the first argument. `&&` and `||` take two or more.
    Call(Call),
    /// Whether each element is marked with `?`.
    List(Vec<bool>),
    /// Whether each entry is marked with `?`. Keys and values alternate in the arguments.
    Map(Vec<bool>),
    /// The type name, and each field's name and whether it is marked with `?`.
    Struct(String, Vec<(String, bool)>),
    /// A macro and the one or two variables that it binds. See [`macro_parts`] for its arguments.
    Macro(Macro, Vec<String>),
}

#[derive(Clone, Debug)]
pub struct Call {
    pub name: String,
    pub is_method: bool,
    /// Whether the type checker narrowed the call to one overload.
    pub is_resolved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// `a.b`
    Required,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Test,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Macro {
    All,
    Exists,
    ExistsOne,
    /// Also `map` and `filter`.
    TransformList,
    TransformMap,
    TransformMapEntry,
    SortBy,
    Bind,
    OptMap,
    OptFlatMap,
}

/// Splits a macro's arguments into its target, its filter and its body.
pub fn macro_parts<T>(args: &[T]) -> (&T, Option<&T>, &T) {
    (&args[0], (args.len() == 3).then(|| &args[1]), &args[args.len() - 1])
}

impl Expr {
    pub fn new(op: Op, args: Vec<Expr>, offset: usize) -> Expr {
        let tallest = |args: &[Expr]| args.iter().map(|arg| arg.height).max().unwrap_or(0);
        let height = match (&op, &args[..]) {
            // A macro's body can wrap what its target has built, so it counts as standing on top of the target.
            (Op::Macro(..), [target, rest @ ..]) => target.height + tallest(rest),
            _ => tallest(&args) + 1,
        };
        Expr { op, args, offset, height }
    }

    pub fn references(&self, variable: &str) -> bool {
        self.ident() == Some(variable) || self.args.iter().any(|arg| arg.references(variable))
    }

    pub fn literal(&self) -> Option<&Cel> {
        if let Op::Literal(value) = &self.op { Some(value) } else { None }
    }

    pub fn ident(&self) -> Option<&str> {
        if let Op::Ident(name) = &self.op { Some(name) } else { None }
    }

    pub fn function(&self) -> Option<&str> {
        if let Op::Call(call) = &self.op { Some(&call.name) } else { None }
    }
}
