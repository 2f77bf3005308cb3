//! The variables that expressions are evaluated against, and the budget that those evaluations share.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    sync::Arc,
};

use serde_json::Value;

use super::{
    CelAuthorizer, EvalError, Program,
    cost::budget::Spent,
    eval::{EvalResult, evaluate},
    library::regex_cache::PaidPatterns,
    objects::object_value,
    syntax::MAX_HEIGHT,
    value::Cel,
};

/// A policy's `variables` by name: each one's program or compilation error.
pub type PolicyVariables = Arc<HashMap<String, Result<Program, String>>>;

#[derive(Default)]
pub struct Activation {
    pub(super) variables: HashMap<&'static str, Cel>,
    pub(super) authorizer: Option<CelAuthorizer>,
    pub(super) spent: Spent,
    pub(super) patterns: PaidPatterns,
    policy_variables: PolicyVariables,
    /// The policy variables that have been evaluated.
    results: RefCell<HashMap<String, EvalResult>>,
    /// The summed height of the running programs. Bounds the recursion through policy variables.
    height: Cell<usize>,
    /// Whether any variable holds a Secret, in which case errors must not quote operands.
    has_secret: bool,
}

impl Activation {
    pub fn new<'v>(variables: impl IntoIterator<Item = (&'static str, &'v Value)>) -> Activation {
        let mut activation = Activation::default();
        for (name, value) in variables {
            activation.has_secret |= value["kind"] == "Secret" && value["apiVersion"] == "v1";
            activation.set(name, object_value(value));
        }
        activation
    }

    /// Binds `authorizer`. `resource` becomes `authorizer.requestResource`.
    pub fn with_authorizer(mut self, authorizer: &CelAuthorizer, resource: &Value) -> Activation {
        self.set("authorizer", CelAuthorizer::root_value(resource));
        self.authorizer = Some(authorizer.clone());
        self
    }

    /// Binds `variables`. Each is evaluated when it is first read.
    pub fn set_policy_variables(&mut self, variables: &PolicyVariables) {
        self.policy_variables = Arc::clone(variables);
        self.results.take();
        self.set("variables", Cel::Variables);
    }

    pub(super) fn policy_variable(&self, name: &str) -> Option<EvalResult> {
        if let Some(result) = self.results.borrow().get(name) {
            return Some(result.clone());
        }
        let program = self.policy_variables.get(name)?.as_ref().map_err(EvalError::from);
        let result = program.and_then(|program| self.run(program));
        let result = result.map_err(|error| error.in_variable(name));
        self.results.borrow_mut().insert(name.to_owned(), result.clone());
        Some(result)
    }

    /// Binds or replaces a variable.
    pub fn set(&mut self, name: &'static str, value: Cel) {
        self.variables.insert(name, value);
    }

    pub fn cost(&self) -> u64 {
        self.spent.cost.get()
    }

    /// Resets the cost budget.
    pub fn reset_cost(&self) {
        self.spent.cost.set(0);
        self.spent.steps.set(0);
        self.patterns.clear();
    }

    pub fn eval(&self, program: &Program) -> Result<Cel, EvalError> {
        self.run(program).map_err(|error| if self.has_secret { error.redacted() } else { error })
    }

    fn run(&self, program: &Program) -> EvalResult {
        let outer_height = self.height.get();
        if outer_height + program.0.height > MAX_HEIGHT {
            return Err("variables are nested too deeply".into());
        }
        // Reading a variable takes about as much stack as two more levels.
        self.height.set(outer_height + program.0.height + 2);
        let result = evaluate(&program.0, self);
        self.height.set(outer_height);
        result
    }

    pub fn eval_bool(&self, program: &Program) -> Result<bool, EvalError> {
        match self.eval(program)? {
            Cel::Bool(is_true) => Ok(is_true),
            _ => Err("expression did not evaluate to a bool".into()),
        }
    }

    pub fn eval_string(&self, program: &Program) -> Result<String, EvalError> {
        match self.eval(program)? {
            Cel::String(text) => Ok(text.to_string()),
            _ => Err("expression did not evaluate to a string".into()),
        }
    }

    /// Evaluates an expression and converts the result to JSON.
    pub fn eval_json(&self, program: &Program) -> Result<Value, EvalError> {
        self.eval(program)?.json().ok_or_else(|| "result cannot be converted to JSON".into())
    }
}
