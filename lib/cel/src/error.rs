//! The errors of evaluating an expression.

/// Why an evaluation failed, worded as by cel-go.
///
/// The details are boxed to keep the type as small as a `String`: each frame of the recursive interpreter holds many
/// results.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimitExceeded,
    #[error("no such overload")]
    NoSuchOverload,
    #[error("no such key: {0}")]
    NoSuchKey(Box<str>),
    #[error("index out of bounds: {0}")]
    IndexOutOfBounds(Box<str>),
    #[error("type conversion error: {0}")]
    TypeConversion(Box<str>),
    /// An error that only a person reads. It may quote an operand.
    #[error("{0}")]
    Other(String),
}

impl EvalError {
    /// Names the policy variable that has failed. An error without details becomes [`EvalError::Other`].
    pub(super) fn in_variable(self, name: &str) -> EvalError {
        let noted = |text: &str| format!("{text} (in variable {name:?})");
        match self {
            EvalError::NoSuchKey(details) => EvalError::NoSuchKey(noted(&details).into()),
            EvalError::IndexOutOfBounds(details) => EvalError::IndexOutOfBounds(noted(&details).into()),
            EvalError::TypeConversion(details) => EvalError::TypeConversion(noted(&details).into()),
            EvalError::CostLimitExceeded | EvalError::NoSuchOverload | EvalError::Other(_) => {
                EvalError::Other(noted(&self.to_string()))
            }
        }
    }

    /// Reduces the error to the part that cannot contain a value of a Secret.
    pub(super) fn redacted(self) -> EvalError {
        let class = match self {
            EvalError::CostLimitExceeded | EvalError::NoSuchOverload => return self,
            EvalError::NoSuchKey(_) => "no such key",
            EvalError::IndexOutOfBounds(_) => "index out of bounds",
            EvalError::TypeConversion(_) => "type conversion error",
            EvalError::Other(_) => "evaluation failed",
        };
        EvalError::Other(format!("{class} (details are omitted because the input contains a Secret)"))
    }

    /// Returns the size of the message in bytes, for cost accounting.
    pub(super) fn length(&self) -> usize {
        self.to_string().len()
    }
}

impl From<String> for EvalError {
    fn from(message: String) -> EvalError {
        EvalError::Other(message)
    }
}

impl From<&str> for EvalError {
    fn from(message: &str) -> EvalError {
        EvalError::Other(message.to_owned())
    }
}

/// Converts the compilation error of a stored expression, which every evaluation reports.
impl From<&String> for EvalError {
    fn from(message: &String) -> EvalError {
        EvalError::Other(message.clone())
    }
}
