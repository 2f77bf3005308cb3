//! Unification of types, which infers type variables such as the element type of `[]`.

use crate::types::Type;

/// The parts of a type that are tracked; the rest is `dyn`. Each nested `{a: a}` doubles the size of a type.
pub const MAX_TYPE_PARTS: usize = 48;

#[derive(Default)]
pub struct Bindings<'s> {
    /// Indexed by [`Type::Var`].
    types: Vec<Option<Type<'s>>>,
    /// The bindings that the current attempt has replaced.
    undo: Vec<(usize, Option<Type<'s>>)>,
    /// The comparisons that the current attempt may still make.
    budget: usize,
}

impl<'s> Bindings<'s> {
    pub fn new_var(&mut self) -> Type<'s> {
        self.types.push(None);
        Type::Var(self.types.len() - 1)
    }

    /// Unifies two lists of types pairwise. Binds nothing if that fails.
    pub fn unify_all(&mut self, lhs: &[Type<'s>], rhs: &[Type<'s>]) -> bool {
        self.undo.clear();
        self.budget = 4 * MAX_TYPE_PARTS;
        let is_unified = lhs.iter().zip(rhs).all(|(lhs, rhs)| self.attempt(lhs, rhs));
        while !is_unified && let Some((var, previous)) = self.undo.pop() {
            self.types[var] = previous;
        }
        is_unified
    }

    pub fn unify(&mut self, lhs: &Type<'s>, rhs: &Type<'s>) -> bool {
        self.unify_all(std::slice::from_ref(lhs), std::slice::from_ref(rhs))
    }

    /// Returns a type for the values of both types.
    pub fn join(&mut self, lhs: Type<'s>, rhs: Type<'s>) -> Type<'s> {
        match self.unify(&lhs, &rhs) {
            true if is_as_general(&lhs, &rhs) => lhs,
            true => rhs,
            false => Type::Any,
        }
    }

    /// Replaces the bound variables.
    pub fn resolve(&self, ty: &Type<'s>) -> Type<'s> {
        self.resolve_within(ty, &mut { MAX_TYPE_PARTS })
    }

    /// Replaces the bound variables, and the unbound ones with `dyn`.
    pub fn finish(&self, ty: &Type<'s>) -> Type<'s> {
        substitute(&self.resolve(ty), &[])
    }

    fn resolve_within(&self, ty: &Type<'s>, budget: &mut usize) -> Type<'s> {
        *budget = budget.saturating_sub(1);
        match ty {
            _ if *budget == 0 => Type::Any,
            Type::Var(var) => self.types[*var].as_ref().map_or(Type::Var(*var), |ty| self.resolve_within(ty, budget)),
            Type::Concrete(name, params) => {
                Type::Concrete(name, params.iter().map(|param| self.resolve_within(param, budget)).collect())
            }
            ty => ty.clone(),
        }
    }

    fn attempt(&mut self, lhs: &Type<'s>, rhs: &Type<'s>) -> bool {
        const NOT_NULLABLE: [&str; 9] = ["int", "uint", "double", "bool", "string", "bytes", "list", "map", "type"];
        self.budget = self.budget.saturating_sub(1);
        match (lhs, rhs) {
            _ if self.budget == 0 || lhs == rhs => true,
            (ty, Type::Var(var)) | (Type::Var(var), ty) => self.bind(*var, ty),
            (Type::Any, _) | (_, Type::Any) | (Type::Concrete("type", _), Type::Concrete("type", _)) => true,
            (Type::Concrete("null", _), ty) | (ty, Type::Concrete("null", _)) => !NOT_NULLABLE.contains(&ty.name()),
            (Type::Concrete(lhs, lhs_params), Type::Concrete(rhs, rhs_params)) => {
                lhs == rhs && lhs_params.iter().zip(rhs_params).all(|(lhs, rhs)| self.attempt(lhs, rhs))
            }
            _ => false,
        }
    }

    /// Binds a variable. One that is bound already widens to the more general type.
    fn bind(&mut self, var: usize, ty: &Type<'s>) -> bool {
        if let Some(bound) = self.types[var].clone() {
            if !self.attempt(ty, &bound) {
                return false;
            }
            if !is_as_general(ty, &bound) {
                return true;
            }
        }
        let previous = self.types[var].take();
        let resolved = self.resolve(ty);
        if mentions(&resolved, var) {
            self.types[var] = previous;
            return self.types[var].is_some() || resolved == Type::Var(var);
        }
        self.undo.push((var, previous));
        self.types[var] = Some(ty.clone());
        true
    }
}

/// Replaces each variable with the type at its index, or with `dyn`.
pub fn substitute<'s>(ty: &Type<'s>, types: &[Type<'s>]) -> Type<'s> {
    match ty {
        Type::Var(var) => types.get(*var).cloned().unwrap_or(Type::Any),
        Type::Concrete(name, params) => Type::Concrete(name, params.iter().map(|ty| substitute(ty, types)).collect()),
        ty => ty.clone(),
    }
}

pub fn part_count(ty: &Type<'_>) -> usize {
    1 + ty.params().iter().map(part_count).sum::<usize>()
}

fn mentions(ty: &Type<'_>, var: usize) -> bool {
    *ty == Type::Var(var) || ty.params().iter().any(|param| mentions(param, var))
}

fn is_as_general(lhs: &Type<'_>, rhs: &Type<'_>) -> bool {
    match (lhs.name(), rhs.name()) {
        ("dyn", _) | ("type", "type") => true,
        (name, other) => {
            name == other && lhs.params().iter().zip(rhs.params()).all(|(lhs, rhs)| is_as_general(lhs, rhs))
        }
    }
}
