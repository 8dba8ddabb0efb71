//! CEL, the Common Expression Language, as Kubernetes uses it for rules: definitions of custom resources state
//! what their schemas cannot.
//!
//! [`Program::compile`] reads an expression, [`Program::evaluate`] gives its value for some variables, within a
//! [`Budget`] of steps: an expression cannot take long, whatever it says. Types are looked at when a program runs,
//! and not before; unknown functions are found by [`Program::unknown_function`].

mod cost;
mod eval;
mod functions;
mod lex;
mod macros;
mod names;
mod operators;
mod parse;
mod rights;
mod types;
mod value;

use parse::Expr;

pub use cost::Size;
pub use eval::Fault;
pub use functions::duration;
pub use rights::{Answer, Question, Rights};
pub use types::Ty;
pub use value::{Fields, Items, Val};

/// What one evaluation may cost; a step costs one, and so do ten characters of text that are looked at.
const MOST_AT_ONCE: u64 = 1_000_000;

/// What is left for evaluations that belong together.
#[derive(Clone, Copy, Debug)]
pub struct Budget(u64);

impl Default for Budget {
    /// What all rules for one object may cost.
    fn default() -> Self {
        Self(10 * MOST_AT_ONCE)
    }
}

/// An expression, read.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    root: Expr,
}

impl Program {
    /// Reads an expression, or says where it is wrong: `1:7: unexpected end`.
    pub fn compile(text: &str) -> Result<Self, String> {
        parse::parse(text).map(|root| Self { root })
    }

    /// Evaluates it with these variables.
    pub fn evaluate<'a>(
        &'a self,
        variables: Vec<(&'a str, Val<'a>)>,
        budget: &mut Budget,
    ) -> Result<Val<'a>, Fault> {
        let mut left = budget.0.min(MOST_AT_ONCE);
        let before = left;
        let result = eval::evaluate(&self.root, variables, &mut left);
        budget.0 -= before - left;
        result
    }

    /// The expression's type, given the types of its variables, and the type errors found in it.
    pub fn check(&self, variables: Vec<(&str, Ty)>) -> (Ty, Vec<String>) {
        let mut check = types::Check::new(variables);
        let ty = check.ty(&self.root);
        (ty, check.complaints)
    }

    /// What it costs with the largest values of its variables.
    pub fn estimate(&self, variables: Vec<(&str, Size)>) -> u64 {
        cost::estimate(&self.root, variables)
    }

    /// The name of the type, such as `Object`, if the expression constructs an object.
    pub fn makes(&self) -> Option<&str> {
        match &self.root {
            Expr::Made { of, .. } => Some(of),
            _ => None,
        }
    }

    /// A variable that the expression uses and that is not in `known`.
    pub fn unknown_variable(&self, known: &[&str]) -> Option<String> {
        self.root.unknown_variable(&mut known.to_vec()).map(str::to_owned)
    }

    /// The members of a variable that the expression selects: `a` for `variables.a`.
    pub fn members_of(&self, variable: &str) -> Vec<String> {
        let mut found = Vec::new();
        self.root.visit(&mut |expr| {
            if let Expr::Select { of, name, .. } = expr
                && matches!(&**of, Expr::Variable(of) if **of == *variable)
            {
                found.push(name.to_string());
            }
        });
        found
    }

    /// Whether it mentions a variable.
    pub fn mentions(&self, variable: &str) -> bool {
        let mut found = false;
        self.root.visit(&mut |expr| found |= matches!(expr, Expr::Variable(name) if **name == *variable));
        found
    }

    /// A function that it calls and that is not known.
    pub fn unknown_function(&self) -> Option<String> {
        let mut unknown = None;
        self.root.visit(&mut |expr| {
            if let Expr::Call { on, name, .. } = expr {
                let known = functions::is_known(name)
                    || functions::qualified(on.as_deref(), name)
                        .is_some_and(|name| functions::is_known(&name));
                if !known {
                    unknown = Some(name.to_string());
                }
            }
        });
        unknown
    }
}

#[cfg(test)]
mod tests;
