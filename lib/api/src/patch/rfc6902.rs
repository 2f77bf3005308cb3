//! JSON Patch (RFC 6902) with kube-apiserver's extensions: `replace` adds missing fields, `test` and `copy` read them
//! as null, and negative indexes count from the end.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Error, MAX_DEPTH};
use crate::schema::depth;

/// The same limit as Kubernetes.
pub const MAX_OPERATIONS: usize = 10_000;
/// Limits the total size of the values that a patch copies or moves. Each `copy` can double the document, so fifty
/// would exhaust memory. A `move` does not grow the document, but takes as much time as a copy.
const MAX_COPIED_BYTES: usize = 3 << 20;
/// Limits the list items shifted by inserts and removals: about half a second's work.
const MAX_SHIFTED_ITEMS: usize = 100_000_000;

#[derive(Deserialize)]
struct Operation {
    op: Op,
    path: String,
    #[serde(default)]
    from: Option<String>,
    #[serde(default)]
    value: Value,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Op {
    Add,
    Copy,
    Move,
    Remove,
    Replace,
    Test,
}

/// Replaces the decoder's message, which quotes the input: that may be a value of a Secret.
const INVALID_OPERATION: &str = "an operation must be an object with `op` (add, copy, move, remove, replace or test), a \
                                 string `path` and, for copy and move, a string `from`";

/// Why an operation does not fit the document.
type OperationError = &'static str;

const INVALID_PATH: OperationError = "path is invalid";
const INVALID_FROM: OperationError = "\"from\" path is invalid";

pub fn apply(mut document: Value, patch: &Value) -> Result<Value, Error> {
    let operations = match patch {
        Value::Null => return Ok(document),
        Value::Array(operations) => operations,
        _ => return Err(malformed("(root)", "a JSON patch must be an array of operations")),
    };
    if operations.len() > MAX_OPERATIONS {
        return Err(Error::TooLarge { detail: "operations", limit: MAX_OPERATIONS });
    }
    let (mut copied, mut shifted) = (0, 0);
    for (index, operation) in operations.iter().enumerate() {
        let location = format!("[{index}]");
        let operation = Operation::deserialize(operation).map_err(|_| malformed(&location, INVALID_OPERATION))?;
        let parse_pointer = |pointer: &str| {
            pointer_tokens(pointer).ok_or_else(|| malformed(&location, "a path must begin with a slash"))
        };
        let path = parse_pointer(&operation.path)?;
        let from = match (&operation.from, operation.op) {
            (None, Op::Copy | Op::Move) => return Err(malformed(&location, "missing field `from`")),
            (from, _) => parse_pointer(from.as_deref().unwrap_or_default())?,
        };
        let error_path = || format!("{location} {}", operation.path);
        let not_applicable =
            |detail: OperationError| Error::NotApplicable { path: error_path(), detail: detail.into() };
        let value = match operation.op {
            Op::Copy | Op::Move => {
                let value = find(&document, &from).ok_or_else(|| not_applicable(INVALID_FROM))?.clone();
                copied += size(&value);
                if copied > MAX_COPIED_BYTES {
                    return Err(Error::TooLarge { detail: "copied bytes", limit: MAX_COPIED_BYTES });
                }
                value
            }
            _ => operation.value,
        };
        if path.len() + depth(&value, MAX_DEPTH + 1) > MAX_DEPTH {
            return Err(Error::TooLarge { detail: "levels", limit: MAX_DEPTH });
        }
        if operation.op == Op::Move {
            shifted += remove(&mut document, &from).map_err(|_| not_applicable(INVALID_FROM))?;
        }
        let result = match operation.op {
            Op::Add | Op::Copy | Op::Move => add(&mut document, &path, value),
            Op::Replace => replace(&mut document, &path, value).map(|()| 0),
            Op::Remove => remove(&mut document, &path),
            Op::Test if find(&document, &path).ok_or_else(|| not_applicable(INVALID_PATH))? == &value => Ok(0),
            Op::Test => return Err(Error::TestFailed { path: error_path() }),
        };
        shifted += result.map_err(not_applicable)?;
        if shifted > MAX_SHIFTED_ITEMS {
            return Err(Error::TooLarge { detail: "shifted items", limit: MAX_SHIFTED_ITEMS });
        }
    }
    Ok(document)
}

fn malformed(path: &str, detail: &str) -> Error {
    Error::Malformed { path: path.to_owned(), detail: detail.to_owned() }
}

/// Splits a JSON pointer. Returns `None` if it is invalid.
fn pointer_tokens(pointer: &str) -> Option<Vec<String>> {
    if pointer.is_empty() {
        return Some(Vec::new());
    }
    Some(pointer.strip_prefix('/')?.split('/').map(|token| token.replace("~1", "/").replace("~0", "~")).collect())
}

/// Resolves a list index; `-1` is the last item.
fn list_index(token: &str, length: usize) -> Option<usize> {
    let index: isize = token.parse().ok()?;
    let index = if index < 0 { length.checked_add_signed(index)? } else { index.unsigned_abs() };
    (index < length).then_some(index)
}

/// Looks up a path. A missing object field is null.
fn find<'v>(document: &'v Value, path: &[String]) -> Option<&'v Value> {
    let Some((last, parent)) = path.split_last() else { return Some(document) };
    let parent = parent.iter().try_fold(document, |value, token| match value {
        Value::Object(fields) => fields.get(token),
        Value::Array(items) => items.get(list_index(token, items.len())?),
        _ => None,
    })?;
    match parent {
        Value::Object(fields) => Some(fields.get(last).unwrap_or(&Value::Null)),
        Value::Array(items) => items.get(list_index(last, items.len())?),
        _ => None,
    }
}

/// The container of a path's target.
enum Parent<'v> {
    Object(&'v mut Map<String, Value>),
    List(&'v mut Vec<Value>),
}

fn parent_mut<'v, 'p>(document: &'v mut Value, path: &'p [String]) -> Result<(Parent<'v>, &'p String), OperationError> {
    let (last, parent) = path.split_last().ok_or(INVALID_PATH)?;
    let parent = parent.iter().try_fold(document, |value, token| match value {
        Value::Object(fields) => fields.get_mut(token),
        Value::Array(items) => list_index(token, items.len()).and_then(|index| items.get_mut(index)),
        _ => None,
    });
    match parent {
        Some(Value::Object(fields)) => Ok((Parent::Object(fields), last)),
        Some(Value::Array(items)) => Ok((Parent::List(items), last)),
        _ => Err(INVALID_PATH),
    }
}

/// Returns the number of list items shifted.
fn add(document: &mut Value, path: &[String], value: Value) -> Result<usize, OperationError> {
    if path.is_empty() {
        *document = value;
        return Ok(0);
    }
    match parent_mut(document, path)? {
        (Parent::Object(fields), name) => drop(fields.insert(name.clone(), value)),
        (Parent::List(items), token) if token == "-" => items.push(value),
        (Parent::List(items), token) => {
            let index = list_index(token, items.len() + 1).ok_or(INVALID_PATH)?;
            items.insert(index, value);
            return Ok(items.len() - index);
        }
    }
    Ok(0)
}

fn replace(document: &mut Value, path: &[String], value: Value) -> Result<(), OperationError> {
    if path.is_empty() {
        *document = value;
        return Ok(());
    }
    match parent_mut(document, path)? {
        (Parent::Object(fields), name) => drop(fields.insert(name.clone(), value)),
        (Parent::List(items), token) => {
            let index = list_index(token, items.len()).ok_or(INVALID_PATH)?;
            items[index] = value;
        }
    }
    Ok(())
}

/// Returns the number of list items shifted.
fn remove(document: &mut Value, path: &[String]) -> Result<usize, OperationError> {
    match parent_mut(document, path)? {
        (Parent::Object(fields), name) => fields.remove(name).map(|_| 0).ok_or(INVALID_PATH),
        (Parent::List(items), token) => {
            let index = list_index(token, items.len()).ok_or(INVALID_PATH)?;
            items.remove(index);
            Ok(items.len() - index)
        }
    }
}

/// Estimates a value's JSON size.
fn size(value: &Value) -> usize {
    match value {
        Value::String(s) => s.len() + 3,
        Value::Array(items) => 2 + items.iter().map(size).sum::<usize>(),
        Value::Object(fields) => 2 + fields.iter().map(|(k, v)| k.len() + 4 + size(v)).sum::<usize>(),
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each row has Kubernetes' result, or `None` if it rejects the patch.
    #[test]
    fn operations_match_kubernetes() {
        let document = json!({"a": [1, 2], "m": {"x/y": "1"}});
        let single_op = |op: &str, path: &str, value: Value| json!([{"op": op, "path": path, "value": value}]);
        let with_list = |list: Value| Some(json!({"a": list, "m": {"x/y": "1"}}));
        let unchanged = with_list(json!([1, 2]));
        for (patch, expected) in [
            (single_op("add", "/a/-", json!(3)), with_list(json!([1, 2, 3]))),
            (single_op("add", "/a/2", json!(3)), with_list(json!([1, 2, 3]))),
            (single_op("add", "/a/-1", json!(3)), with_list(json!([1, 2, 3]))),
            (single_op("add", "/a/-3", json!(3)), with_list(json!([3, 1, 2]))),
            (single_op("add", "/a/3", json!(3)), None),
            (single_op("add", "/z/b", json!(3)), None),
            (single_op("replace", "/a/-1", json!(3)), with_list(json!([1, 3]))),
            (single_op("replace", "/a/2", json!(3)), None),
            (single_op("replace", "/m/x~1y", json!("2")), Some(json!({"a": [1, 2], "m": {"x/y": "2"}}))),
            (single_op("replace", "/m/n", json!("2")), Some(json!({"a": [1, 2], "m": {"x/y": "1", "n": "2"}}))),
            (single_op("remove", "/a/-1", Value::Null), with_list(json!([1]))),
            (single_op("remove", "/m/n", Value::Null), None),
            (single_op("remove", "", Value::Null), None),
            (single_op("test", "/a/0", json!(1)), unchanged.clone()),
            (single_op("test", "/a/0", json!(2)), None),
            (single_op("test", "/m/n", Value::Null), unchanged.clone()),
            (single_op("test", "/m/n", json!(1)), None),
            (single_op("test", "/a/2", Value::Null), None),
            (single_op("test", "/z/n", Value::Null), None),
            (json!([{"op": "test", "path": "/m/n"}, {"op": "remove", "path": "/m"}]), Some(json!({"a": [1, 2]}))),
            (json!([{"op": "move", "from": "/m", "path": "/n"}]), Some(json!({"a": [1, 2], "n": {"x/y": "1"}}))),
            (json!([{"op": "move", "from": "/z", "path": "/n"}]), None),
            (json!([{"op": "copy", "from": "/a/1", "path": "/a/0"}]), with_list(json!([2, 1, 2]))),
            (json!([{"op": "copy", "from": "/z", "path": "/a/0"}]), with_list(json!([null, 1, 2]))),
            (json!([{"op": "copy", "path": "/a/0"}]), None),
            (json!(null), unchanged),
        ] {
            assert_eq!(apply(document.clone(), &patch).ok(), expected, "{patch}");
        }
    }
}
