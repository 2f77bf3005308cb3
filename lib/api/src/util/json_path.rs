//! JSONPath as in `kubectl` and CRDs: `.status.conditions[?(@.type=="Ready")].status`.

use serde_json::Value;

/// Bounds the parser's recursion on brackets and commas.
const MAX_PATH_LEN: usize = 1 << 10;
/// Bounds the values visited, which can grow exponentially with a few steps.
const MAX_VISITED: usize = 100_000;

/// A parsed JSONPath.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    /// A negative index counts from the end.
    Item(i64),
    /// The slice `[from:to:by]`, excluding `to`.
    Items(Option<i64>, Option<i64>, usize),
    All,
    /// `..`: recursive descent.
    Recursive,
    /// `[a,b]`: a union.
    Union(Vec<Step>),
    /// `[?(@.a==1)]`: the items in which the path exists and the comparison, if any, is true.
    Filter(JsonPath, Option<(Comparison, Operand)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

/// The right-hand side of a comparison.
#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(JsonPath),
}

impl JsonPath {
    /// Returns `None` for an invalid path, or syntax that printer columns do not support.
    pub fn parse(text: &str) -> Option<JsonPath> {
        let text = Some(text.trim()).filter(|text| text.len() <= MAX_PATH_LEN)?;
        let mut rest = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        rest = rest.strip_prefix(['$', '@']).unwrap_or(rest);
        let mut steps = Vec::new();
        while !rest.is_empty() {
            rest = match rest.strip_prefix('[') {
                Some(inner) => {
                    let end = find_closing_bracket(inner)?;
                    steps.push(parse_bracket(&inner[..end])?);
                    &inner[end + 1..]
                }
                None => {
                    let after = rest.strip_prefix('.')?;
                    let descendant = after.strip_prefix('.');
                    steps.extend(descendant.map(|_| Step::Recursive));
                    let (name, after) = split_field_name(descendant.unwrap_or(after));
                    if name.is_empty() {
                        return None;
                    }
                    steps.push(if name == "*" { Step::All } else { Step::Field(name) });
                    after
                }
            };
        }
        Some(JsonPath(steps))
    }

    /// Returns the field names, if the path consists only of fields.
    pub fn fields(&self) -> Option<Vec<&str>> {
        let is_field = |step: &'_ Step| matches!(step, Step::Field(_));
        self.0.iter().all(is_field).then(|| {
            let names =
                self.0.iter().filter_map(|step| if let Step::Field(name) = step { Some(name.as_str()) } else { None });
            names.collect()
        })
    }

    /// Returns all matching values.
    pub fn find<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        self.find_within(value, &mut { MAX_VISITED })
    }

    fn find_within<'v>(&self, value: &'v Value, budget: &mut usize) -> Vec<&'v Value> {
        self.0
            .iter()
            .fold(vec![value], |found, step| found.into_iter().flat_map(|value| step.apply(value, budget)).collect())
    }
}

impl Step {
    fn apply<'v>(&self, value: &'v Value, budget: &mut usize) -> Vec<&'v Value> {
        if *budget == 0 {
            return Vec::new();
        }
        let found = self.follow(value, budget);
        *budget = budget.saturating_sub(1 + found.len());
        found
    }

    fn follow<'v>(&self, value: &'v Value, budget: &mut usize) -> Vec<&'v Value> {
        match (self, value) {
            (Step::Field(name), Value::Object(fields)) => fields.get(name).into_iter().collect(),
            (Step::Item(index), Value::Array(items)) => {
                let from_end = || items.len().checked_sub(index.unsigned_abs() as usize);
                let index = if *index < 0 { from_end() } else { usize::try_from(*index).ok() };
                index.and_then(|index| items.get(index)).into_iter().collect()
            }
            (Step::Items(from, to, stride), Value::Array(items)) => {
                let length = items.len() as i64;
                let resolve = |index: i64| usize::try_from(if index < 0 { index + length } else { index });
                let (from, to) = (resolve(from.unwrap_or(0)), resolve(to.unwrap_or(length)));
                let found = from.ok().zip(to.ok()).and_then(|(from, to)| items.get(from..to));
                found.into_iter().flatten().step_by(*stride).collect()
            }
            (Step::All, value) => children(value),
            (Step::Recursive, value) => {
                let (mut found, mut stack) = (Vec::new(), vec![value]);
                while let Some(value) = stack.pop() {
                    let inner = children(value);
                    *budget = budget.saturating_sub(inner.len());
                    if !inner.is_empty() {
                        found.push(value);
                    }
                    stack.extend(inner.into_iter().rev());
                }
                found
            }
            (Step::Union(steps), value) => steps.iter().flat_map(|step| step.apply(value, budget)).collect(),
            (Step::Filter(path, operand), Value::Array(items)) => {
                let passes = |item: &&Value| match (path.find_within(item, budget).first(), operand) {
                    (None, _) => false,
                    (Some(_), None) => true,
                    (Some(found), Some((comparison, Operand::Literal(operand)))) => comparison.evaluate(found, operand),
                    (Some(found), Some((comparison, Operand::Path(path)))) => path
                        .find_within(item, budget)
                        .first()
                        .is_some_and(|operand| comparison.evaluate(found, operand)),
                };
                items.iter().filter(passes).collect()
            }
            _ => Vec::new(),
        }
    }
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(fields) => fields.values().collect(),
        _ => Vec::new(),
    }
}

impl Comparison {
    /// False for values of different types, and for lists and objects.
    fn evaluate(self, left: &Value, right: &Value) -> bool {
        let order = match (left, right) {
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
            (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
            _ => None,
        };
        order.is_some_and(|order| match self {
            Comparison::Equal => order.is_eq(),
            Comparison::NotEqual => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::AtMost => order.is_le(),
            Comparison::Greater => order.is_gt(),
            Comparison::AtLeast => order.is_ge(),
        })
    }
}

/// Splits off a field name. A backslash escapes the next character.
fn split_field_name(text: &str) -> (String, &str) {
    let (mut name, mut chars) = (String::new(), text.char_indices());
    while let Some((offset, char)) = chars.next() {
        match char {
            '\\' => name.extend(chars.next().map(|(_, char)| char)),
            '.' | '[' => return (name, &text[offset..]),
            _ => name.push(char),
        }
    }
    (name, "")
}

/// Finds the bracket that closes the one just opened.
fn find_closing_bracket(text: &str) -> Option<usize> {
    let (mut quote, mut depth) = (None, 0);
    for (offset, char) in text.char_indices() {
        match (quote, char) {
            (Some(open), _) if open == char => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(char),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(offset),
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

fn parse_bracket(inner: &str) -> Option<Step> {
    let inner = inner.trim();
    if inner == "*" {
        return Some(Step::All);
    }
    if let Some(filter) = inner.strip_prefix("?(").and_then(|inner| inner.strip_suffix(')')) {
        return parse_filter(filter);
    }
    if let Some(comma) = find_comma(inner) {
        let mut steps = vec![parse_bracket(&inner[..comma])?];
        match parse_bracket(&inner[comma + 1..])? {
            Step::Union(others) => steps.extend(others),
            other => steps.push(other),
        }
        return Some(Step::Union(steps));
    }
    if let Some(name) = quoted(inner) {
        return Some(Step::Field(name.replace('\\', "")));
    }
    let Some((from, rest)) = inner.split_once(':') else { return inner.parse().ok().map(Step::Item) };
    let (to, stride) = rest.split_once(':').unwrap_or((rest, ""));
    let index = |text: &str| if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) };
    let stride = if stride.is_empty() { 1 } else { stride.parse().ok().filter(|stride| *stride > 0)? };
    Some(Step::Items(index(from)?, index(to)?, stride))
}

/// Finds the first unquoted comma.
fn find_comma(text: &str) -> Option<usize> {
    let mut quote = None;
    text.char_indices().find_map(|(offset, char)| {
        match (quote, char) {
            (Some(open), _) if open == char => quote = None,
            (None, '\'' | '"') => quote = Some(char),
            (None, ',') => return Some(offset),
            _ => {}
        }
        None
    })
}

/// Parses a filter: `@.type=="Ready"`, or `@.type` to test for existence.
fn parse_filter(text: &str) -> Option<Step> {
    const OPERATOR_CHARS: [char; 4] = ['!', '<', '>', '='];
    let Some(offset) = text.find(OPERATOR_CHARS) else { return Some(Step::Filter(JsonPath::parse(text)?, None)) };
    let (path, rest) = text.split_at(offset);
    let value = rest.trim_start_matches(OPERATOR_CHARS);
    let comparison = match &rest[..rest.len() - value.len()] {
        "==" => Comparison::Equal,
        "!=" => Comparison::NotEqual,
        "<" => Comparison::Less,
        "<=" => Comparison::AtMost,
        ">" => Comparison::Greater,
        ">=" => Comparison::AtLeast,
        _ => return None,
    };
    let value = value.trim();
    let literal = quoted(value).map(Value::from).or_else(|| serde_json::from_str(value).ok());
    let operand = literal.map(Operand::Literal).or_else(|| JsonPath::parse(value).map(Operand::Path))?;
    Some(Step::Filter(JsonPath::parse(path)?, Some((comparison, operand))))
}

fn quoted(text: &str) -> Option<&str> {
    ['\'', '"'].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn matches_like_kubectl() {
        let value = json!({"spec": {"n": 3, "a.b": "dot", "list": [{"k": "x", "v": 1}, {"k": "y", "v": 2}]}});
        for (path, found) in [
            (".spec.n", json!([3])),
            ("{.spec.n}", json!([3])),
            ("$.spec['n']", json!([3])),
            (".spec.a\\.b", json!(["dot"])),
            (".spec['a\\.b']", json!(["dot"])),
            (".spec.list[0].v", json!([1])),
            (".spec.list[-1].v", json!([2])),
            (".spec.list[*].v", json!([1, 2])),
            (".spec.list[?(@.k==\"y\")].v", json!([2])),
            (".spec.list[?(@.k != 'y')].v", json!([1])),
            (".spec.list[?(@.v==2)].k", json!(["y"])),
            (".spec.list[?(@.v>1)].k", json!(["y"])),
            (".spec.list[?(@.v <= 1)].k", json!(["x"])),
            (".spec.list[?(@.none != 'y')].v", json!([])),
            (".spec.list[?(@.k)].v", json!([1, 2])),
            (".spec.list[?(@.none)].v", json!([])),
            (".spec.list[-1:].v", json!([2])),
            (".spec.list[:1].v", json!([1])),
            (".spec.list[0:2:2].v", json!([1])),
            (".spec.list[0:9].v", json!([])),
            (".spec.list[1,0].v", json!([2, 1])),
            (".spec.list[0]['v','k']", json!([1, "x"])),
            (".spec..v", json!([1, 2])),
            ("..list[0].k", json!(["x"])),
            (".spec.list[7].v", json!([])),
            (".status.phase", json!([])),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(parsed.find(&value)), found, "{path}");
        }
        for path in ["spec", ".", ".spec[", ".spec[x]", ".spec..", ".spec[::0]", ".spec[?(@.k=1)]"] {
            assert_eq!(JsonPath::parse(path), None, "{path}");
        }
    }

    /// Each of these paths has exponentially many matches.
    #[test]
    fn evaluation_is_bounded() {
        let object = (0..100).fold(json!({}), |inner, _| json!({ "a": inner }));
        let list = (0..100).fold(json!([]), |inner, _| json!([inner]));
        for (path, value) in [
            ("..a".repeat(50), &object),
            ("[0,0]".repeat(90), &list),
            ("..*[?(@..*[?(@..*[?(@..*)])])]".repeat(9), &list),
        ] {
            let parsed = JsonPath::parse(&path).unwrap_or_else(|| panic!("{path}"));
            assert!(parsed.find(value).len() <= MAX_VISITED, "{path}");
        }
        assert_eq!(JsonPath::parse(&format!("[0{}]", ",0".repeat(1 << 20))), None);
    }
}
