//! A recursive descent parser for CEL. It recognizes macros, and resolves qualified names of functions and types.

use super::{
    Access, Call, Expr, MAX_HEIGHT, Macro, Op,
    lexer::{Token, tokenize},
    operators::*,
};
use crate::{checker::is_function, diagnostics::Issue, types::type_constant, value::Cel};

/// The depth of brackets and conditionals. It bounds the parser's own recursion.
const MAX_NESTING: usize = 100;
const TOO_DEEP: &str = "expression is nested too deeply";

/// The symbol, function and precedence of each binary operator.
const BINARY_OPERATORS: [(&str, &str, u8); 14] = [
    ("||", LOGICAL_OR, 0),
    ("&&", LOGICAL_AND, 1),
    ("==", EQUALS, 2),
    ("!=", NOT_EQUALS, 2),
    ("<", LESS, 2),
    ("<=", LESS_EQUALS, 2),
    (">", GREATER, 2),
    (">=", GREATER_EQUALS, 2),
    ("in", IN, 2),
    ("+", ADD, 3),
    ("-", SUBTRACT, 3),
    ("*", MULTIPLY, 4),
    ("/", DIVIDE, 4),
    ("%", MODULO, 4),
];

type Parsed = Result<Expr, Issue>;

pub fn parse(text: &str) -> Parsed {
    let mut parser = Parser { tokens: tokenize(text)?, position: 0, nesting: 0 };
    let expr = parser.expression()?;
    if matches!(parser.peek(0), Token::End) { Ok(expr) } else { Err(parser.expected("an operator")) }
}

struct Parser<'t> {
    tokens: Vec<(usize, Token<'t>)>,
    /// Never past [`Token::End`].
    position: usize,
    nesting: usize,
}

impl<'t> Parser<'t> {
    fn expression(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > MAX_NESTING {
            return Err(Issue::new(self.offset(), TOO_DEEP));
        }
        let expr = self.binary(0).and_then(|first| self.conditional(first));
        self.nesting -= 1;
        expr
    }

    fn conditional(&mut self, condition: Expr) -> Parsed {
        let offset = self.offset();
        if !self.skip("?") {
            return Ok(condition);
        }
        let if_true = self.binary(0)?;
        self.expect(":")?;
        call(CONDITIONAL, vec![condition, if_true, self.expression()?], offset)
    }

    fn binary(&mut self, min_precedence: u8) -> Parsed {
        let mut lhs = self.unary()?;
        while let Some(&(symbol, name, precedence)) = BINARY_OPERATORS.iter().find(|(symbol, ..)| self.is_at(symbol))
            && precedence >= min_precedence
        {
            let (offset, mut args) = (self.offset(), vec![lhs]);
            while (args.len() == 1 || matches!(name, LOGICAL_AND | LOGICAL_OR)) && self.skip(symbol) {
                args.push(self.binary(precedence + 1)?);
            }
            lhs = call(name, args, offset)?;
        }
        Ok(lhs)
    }

    fn unary(&mut self) -> Parsed {
        let (offset, mut is_applied) = (self.offset(), false);
        let (symbol, name) = if self.is_at("!") { ("!", LOGICAL_NOT) } else { ("-", NEGATE) };
        let is_sign = self.is_at("-") && matches!(self.peek(1), Token::Int(_) | Token::Literal(Cel::Double(_)));
        while !is_sign && self.skip(symbol) {
            is_applied = !is_applied;
        }
        let mut operand = self.primary()?;
        while self.is_at(".") || self.is_at("[") || self.is_at("{") {
            operand = self.suffix(operand)?;
        }
        if is_applied { call(name, vec![operand], offset) } else { Ok(operand) }
    }

    fn suffix(&mut self, operand: Expr) -> Parsed {
        let offset = self.offset();
        if self.skip("{") {
            return self.object(&operand, offset);
        }
        if self.skip("[") {
            let name = if self.skip("?") { OPT_INDEX } else { INDEX };
            let key = self.expression()?;
            self.expect("]")?;
            return call(name, vec![operand, key], offset);
        }
        self.expect(".")?;
        let access = if self.skip("?") { Access::Optional } else { Access::Required };
        let (name, call_offset) = (self.field_name()?, self.offset());
        if access == Access::Required && self.skip("(") {
            return method(operand, name, self.arguments()?, call_offset);
        }
        select(operand, name, access, offset)
    }

    fn primary(&mut self) -> Parsed {
        let offset = self.offset();
        if self.skip("(") {
            self.expression().and_then(|inner| self.expect(")").map(|()| inner))
        } else if self.skip("[") {
            self.list(offset)
        } else if self.skip("{") {
            self.map(offset)
        } else if self.skip(".") || matches!(self.peek(0), Token::Name(_)) {
            self.ident_or_call(offset)
        } else {
            self.literal(offset)
        }
    }

    fn literal(&mut self, offset: usize) -> Parsed {
        let sign: i8 = if self.skip("-") { -1 } else { 1 };
        let value = match self.peek(0) {
            Token::Int(number) => {
                let number = i64::try_from(i128::from(*number) * i128::from(sign));
                Cel::Int(number.map_err(|_| Issue::new(offset, "invalid int literal"))?)
            }
            Token::Literal(Cel::Double(number)) => Cel::Double(number * f64::from(sign)),
            Token::Literal(value) if sign > 0 => value.clone(),
            _ => return Err(self.expected("an operand")),
        };
        self.position += 1;
        node(Op::Literal(value), Vec::new(), offset)
    }

    fn ident_or_call(&mut self, offset: usize) -> Parsed {
        let (name, call_offset) = (self.field_name()?, self.offset());
        if !self.skip("(") {
            return node(Op::Ident(name.to_owned()), Vec::new(), offset);
        }
        let mut args = self.arguments()?;
        if name != "has" || args.len() != 1 {
            return call(name, args, call_offset);
        }
        match args.remove(0) {
            Expr { op: Op::Select(field, Access::Required | Access::Test), args, .. } => {
                node(Op::Select(field, Access::Test), args, call_offset)
            }
            other => Err(Issue::new(other.offset, "invalid argument to has() macro")),
        }
    }

    fn arguments(&mut self) -> Result<Vec<Expr>, Issue> {
        let mut args = Vec::new();
        while !self.skip(")") {
            if !args.is_empty() {
                self.expect(",")?;
            }
            args.push(self.expression()?);
        }
        Ok(args)
    }

    fn list(&mut self, offset: usize) -> Parsed {
        let (mut marks, mut args) = (Vec::new(), Vec::new());
        while self.has_element("]", args.is_empty())? {
            marks.push(self.skip("?"));
            args.push(self.expression()?);
        }
        node(Op::List(marks), args, offset)
    }

    fn map(&mut self, offset: usize) -> Parsed {
        let (mut marks, mut args) = (Vec::new(), Vec::new());
        while self.has_element("}", args.is_empty())? {
            marks.push(self.skip("?"));
            args.push(self.expression()?);
            self.expect(":")?;
            args.push(self.expression()?);
        }
        node(Op::Map(marks), args, offset)
    }

    fn object(&mut self, name: &Expr, offset: usize) -> Parsed {
        let name = qualified_name(name).ok_or_else(|| Issue::new(offset, "Syntax error: expected an operator"))?;
        let (mut fields, mut args) = (Vec::new(), Vec::new());
        while self.has_element("}", args.is_empty())? {
            let is_optional = self.skip("?");
            fields.push((self.field_name()?.to_owned(), is_optional));
            self.expect(":")?;
            args.push(self.expression()?);
        }
        node(Op::Struct(name, fields), args, offset)
    }

    /// Advances to the next element of a literal, or past its closing bracket. A trailing comma is allowed.
    fn has_element(&mut self, bracket: &str, is_first: bool) -> Result<bool, Issue> {
        if self.skip(",") == is_first { self.expect(bracket).map(|()| false) } else { Ok(!self.skip(bracket)) }
    }

    fn field_name(&mut self) -> Result<&'t str, Issue> {
        let (Token::Name(name) | Token::QuotedName(name)) = *self.peek(0) else { return Err(self.expected("a name")) };
        self.position += 1;
        Ok(name)
    }

    fn peek(&self, ahead: usize) -> &Token<'t> {
        &self.tokens[(self.position + ahead).min(self.tokens.len() - 1)].1
    }

    fn offset(&self) -> usize {
        self.tokens[self.position].0
    }

    fn is_at(&self, symbol: &str) -> bool {
        matches!(self.peek(0), Token::Symbol(found) if *found == symbol)
    }

    fn skip(&mut self, symbol: &str) -> bool {
        let is_found = self.is_at(symbol);
        self.position += usize::from(is_found);
        is_found
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Issue> {
        if self.skip(symbol) { Ok(()) } else { Err(self.expected(&format!("'{symbol}'"))) }
    }

    fn expected(&self, what: &str) -> Issue {
        Issue::new(self.offset(), format!("Syntax error: expected {what}"))
    }
}

fn node(op: Op, args: Vec<Expr>, offset: usize) -> Parsed {
    let expr = Expr::new(op, args, offset);
    if expr.height > MAX_HEIGHT { Err(Issue::new(offset, TOO_DEEP)) } else { Ok(expr) }
}

fn call(name: &str, args: Vec<Expr>, offset: usize) -> Parsed {
    node(Op::Call(Call { name: name.to_owned(), is_method: false, is_resolved: false }), args, offset)
}

fn select(operand: Expr, field: &str, access: Access, offset: usize) -> Parsed {
    let expr = node(Op::Select(field.to_owned(), access), vec![operand], offset)?;
    // `google.protobuf.Duration` has the most parts.
    if expr.height <= 3
        && let Some(name) = qualified_name(&expr)
        && type_constant(&name).is_some()
    {
        return node(Op::Ident(name), Vec::new(), offset);
    }
    Ok(expr)
}

fn qualified_name(expr: &Expr) -> Option<String> {
    match &expr.op {
        Op::Ident(name) => Some(name.clone()),
        Op::Select(field, Access::Required) => Some(qualified_name(&expr.args[0])? + "." + field),
        _ => None,
    }
}

/// Builds `target.name(args)`: a macro, a namespaced function such as `sets.contains`, or a method call.
fn method(target: Expr, name: &str, mut args: Vec<Expr>, offset: usize) -> Parsed {
    let (kind, variable_count) = match (name, args.len()) {
        ("all", count @ (2 | 3)) => (Macro::All, count - 1),
        ("exists", count @ (2 | 3)) => (Macro::Exists, count - 1),
        ("exists_one" | "existsOne", count @ (2 | 3)) => (Macro::ExistsOne, count - 1),
        ("map", 2 | 3) | ("filter", 2) => (Macro::TransformList, 1),
        ("transformList", 3 | 4) => (Macro::TransformList, 2),
        ("transformMap", 3 | 4) => (Macro::TransformMap, 2),
        ("transformMapEntry", 3 | 4) => (Macro::TransformMapEntry, 2),
        ("sortBy", 2) => (Macro::SortBy, 1),
        ("optMap", 2) => (Macro::OptMap, 1),
        ("optFlatMap", 2) => (Macro::OptFlatMap, 1),
        ("bind", 3) if target.ident() == Some("cel") => (Macro::Bind, 1),
        _ => {
            let qualified = target.ident().map(|namespace| format!("{namespace}.{name}"));
            if let Some(name) = qualified.filter(|name| is_function(name)) {
                return call(&name, args, offset);
            }
            args.insert(0, target);
            return node(Op::Call(Call { name: name.to_owned(), is_method: true, is_resolved: false }), args, offset);
        }
    };
    let variable = |arg: Expr| match arg.op {
        Op::Ident(name) => Ok(name),
        _ => Err(Issue::new(arg.offset, "argument must be a simple name")),
    };
    let variables = args.drain(..variable_count).map(variable).collect::<Result<Vec<_>, _>>()?;
    if name == "filter" {
        args.push(Expr::new(Op::Ident(variables[0].clone()), Vec::new(), offset));
    }
    if kind != Macro::Bind {
        args.insert(0, target);
    }
    node(Op::Macro(kind, variables), args, offset)
}
