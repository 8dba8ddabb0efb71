//! Finds the variables that an expression uses.

use super::functions;
use super::parse::Expr;

/// Names of types, which are defined in every expression.
pub(super) const TYPES: [&str; 10] =
    ["bool", "int", "uint", "double", "string", "bytes", "list", "map", "null_type", "type"];

impl Expr {
    /// A variable that the expression uses and that is not in `known`.
    pub(super) fn unknown_variable<'e>(&'e self, known: &mut Vec<&'e str>) -> Option<&'e str> {
        match self {
            Self::Variable(name) => (!known.contains(&&**name) && !TYPES.contains(&&**name)).then_some(name),
            Self::Call { on, name, arguments } => {
                let whole = functions::qualified(on.as_deref(), name);
                let on = on.as_deref().filter(|_| !whole.is_some_and(|name| functions::is_known(&name)));
                on.into_iter().chain(arguments).find_map(|part| part.unknown_variable(known))
            }
            Self::Each(each) => each.over.unknown_variable(known).or_else(|| {
                let names = each.names.iter().map(|name| &**name);
                within(known, names, |known| {
                    let filter = each.filter.as_ref().and_then(|filter| filter.unknown_variable(known));
                    filter.or_else(|| each.body.unknown_variable(known))
                })
            }),
            Self::Let { name, value, body, .. } => value
                .unknown_variable(known)
                .or_else(|| within(known, std::iter::once(&**name), |known| body.unknown_variable(known))),
            _ => self.children().into_iter().find_map(|part| part.unknown_variable(known)),
        }
    }
}

/// Calls `look` with more names in scope.
fn within<'e, T>(
    known: &mut Vec<&'e str>,
    more: impl Iterator<Item = &'e str>,
    look: impl FnOnce(&mut Vec<&'e str>) -> T,
) -> T {
    let before = known.len();
    known.extend(more);
    let found = look(known);
    known.truncate(before);
    found
}
