//! Evaluation: a walk along the tree that pays for each step.

use std::borrow::Cow;
use std::rc::Rc;

use super::names::TYPES;
use super::parse::{Binding, Each, Expr, What};
use super::rights::Question;
use super::value::{Fields, Items, Val};
use super::{functions, operators};

/// Why an expression has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// It would take too long.
    #[error("operation cancelled: actual cost limit exceeded")]
    TooCostly,
    /// The value depends on an authorization check whose answer is not in [`Rights`](super::Rights) yet.
    #[error("the authorization check for {} {} has no result", .0.verb, .0.resource)]
    Unanswered(Box<Question>),
    /// Something in it cannot be done: `no such key: x`.
    #[error("{0}")]
    Impossible(String),
}

impl Fault {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self::Impossible(why.into())
    }

    /// Whether this fault ends the evaluation, whatever the other operands are.
    fn is_final(&self) -> bool {
        matches!(self, Self::TooCostly | Self::Unanswered(_))
    }

    /// The types do not fit.
    pub(super) fn no_overload() -> Self {
        Self::new("no such overload")
    }
}

pub(super) type Outcome<'a> = Result<Val<'a>, Fault>;

/// Evaluates an expression; `left` is what it may still cost.
pub(super) fn evaluate<'a>(
    expr: &'a Expr,
    variables: Vec<(&'a str, Val<'a>)>,
    left: &mut u64,
) -> Outcome<'a> {
    let mut evaluation = Evaluation { variables, left };
    let value = evaluation.eval(expr)?;
    if matches!(value, Val::List(Items::Made(_)) | Val::Map(Fields::Made(_)) | Val::Maybe(_)) {
        // The caller goes through it.
        evaluation.pay(operators::weight(&value))?;
    }
    Ok(value)
}

struct Evaluation<'a, 'b> {
    /// The innermost comes last.
    variables: Vec<(&'a str, Val<'a>)>,
    left: &'b mut u64,
}

impl<'a> Evaluation<'a, '_> {
    fn pay(&mut self, cost: usize) -> Result<(), Fault> {
        let cost = u64::try_from(cost).unwrap_or(u64::MAX);
        match self.left.checked_sub(cost) {
            Some(left) => *self.left = left,
            None => {
                *self.left = 0;
                return Err(Fault::TooCostly);
            }
        }
        Ok(())
    }

    fn eval(&mut self, expr: &'a Expr) -> Outcome<'a> {
        self.pay(1)?;
        let value = match expr {
            Expr::Null => Val::Null,
            Expr::Bool(flag) => Val::Bool(*flag),
            Expr::Int(number) => Val::Int(*number),
            Expr::Uint(number) => Val::Uint(*number),
            Expr::Double(number) => Val::Double(*number),
            Expr::Text(text) => Val::Text(Cow::Borrowed(text)),
            Expr::Bytes(bytes) => Val::Bytes(Cow::Borrowed(bytes)),
            Expr::Variable(name) => self.variable(name)?,
            Expr::Select { of, name, maybe } => self.select(of, name, *maybe)?,
            Expr::Has { of, name } => match self.eval(of)? {
                Val::Map(fields) => Val::Bool(fields.select(name).is_some()),
                Val::Maybe(Some(value)) => match &*value {
                    Val::Map(fields) => Val::Bool(fields.select(name).is_some()),
                    _ => return Err(Fault::no_overload()),
                },
                Val::Maybe(None) => Val::Bool(false),
                _ => return Err(Fault::no_overload()),
            },
            Expr::Index { of, at, maybe } => self.index(of, at, *maybe)?,
            Expr::Call { on, name, arguments } => self.call(on.as_deref(), name, arguments)?,
            Expr::List(elements) => {
                let elements: Result<Vec<Val<'a>>, Fault> = elements.iter().map(|e| self.eval(e)).collect();
                Val::list(elements?)
            }
            Expr::Map(entries) => {
                let entries: Result<Vec<_>, Fault> =
                    entries.iter().map(|(key, value)| Ok((self.eval(key)?, self.eval(value)?))).collect();
                Val::Map(Fields::Made(Rc::new(entries?)))
            }
            Expr::Made { fields, .. } => self.made(fields)?,
            Expr::And(all) => self.decide(all, false)?,
            Expr::Or(all) => self.decide(all, true)?,
            Expr::Not(inner) => Val::Bool(!self.truth(inner)?),
            Expr::Negate(inner) => operators::negate(&self.eval(inner)?)?,
            Expr::If(parts) => {
                let [condition, then, otherwise] = &**parts;
                let chosen = if self.truth(condition)? { then } else { otherwise };
                self.eval(chosen)?
            }
            Expr::Binary(operator, pair) => {
                let [left, right] = &**pair;
                let (left, right) = (self.eval(left)?, self.eval(right)?);
                self.pay(operators::cost(*operator, &left, &right))?;
                operators::apply(*operator, &left, &right)?
            }
            Expr::Each(each) => self.each(each)?,
            Expr::Let { name, value, body, how } => self.bind(name, value, body, *how)?,
        };
        if matches!(value, Val::Text(Cow::Owned(_)) | Val::Bytes(Cow::Owned(_))) {
            // It was copied.
            self.pay(operators::size(&value))?;
        }
        Ok(value)
    }

    fn truth(&mut self, expr: &'a Expr) -> Result<bool, Fault> {
        match self.eval(expr)? {
            Val::Bool(flag) => Ok(flag),
            _ => Err(Fault::no_overload()),
        }
    }

    fn variable(&self, name: &str) -> Outcome<'a> {
        let found = self.variables.iter().rev().find(|(known, _)| *known == name);
        if let Some((_, value)) = found {
            return Ok(value.clone());
        }
        let ty = TYPES.into_iter().find(|ty| *ty == name);
        ty.map(Val::Type).ok_or_else(|| Fault::new(format!("undeclared reference to '{name}'")))
    }

    fn made(&mut self, fields: &'a [(Box<str>, bool, Expr)]) -> Outcome<'a> {
        let mut entries = Vec::with_capacity(fields.len());
        for (name, maybe, value) in fields {
            let value = match self.eval(value)? {
                Val::Maybe(None) if *maybe => continue,
                Val::Maybe(Some(value)) if *maybe => (*value).clone(),
                _ if *maybe => return Err(Fault::no_overload()),
                value => value,
            };
            entries.push((Val::Text(Cow::Borrowed(&**name)), value));
        }
        Ok(Val::Map(Fields::Made(Rc::new(entries))))
    }

    fn select(&mut self, of: &'a Expr, name: &str, maybe: bool) -> Outcome<'a> {
        match self.member(of, name, maybe)? {
            Val::Failed(fault) => Err((*fault).clone()),
            found => Ok(found),
        }
    }

    fn member(&mut self, of: &'a Expr, name: &str, maybe: bool) -> Outcome<'a> {
        let missing = || Fault::new(format!("no such key: {name}"));
        match self.eval(of)? {
            Val::Access(rights, _) if name == "requestResource" => {
                Ok(Val::Access(rights, Rc::new(rights.request.clone())))
            }
            Val::Map(fields) if maybe => Ok(Val::maybe(fields.select(name))),
            Val::Map(fields) => fields.select(name).ok_or_else(missing),
            // The member of an optional value is optional.
            Val::Maybe(value) => Ok(Val::maybe(value.and_then(|value| match &*value {
                Val::Map(fields) => fields.select(name),
                _ => None,
            }))),
            _ => Err(Fault::no_overload()),
        }
    }

    fn index(&mut self, of: &'a Expr, at: &'a Expr, maybe: bool) -> Outcome<'a> {
        let (of, at) = (self.eval(of)?, self.eval(at)?);
        let found = match &of {
            Val::Maybe(value) => match value {
                Some(value) => operators::element(value, &at).ok(),
                None => None,
            },
            of => match operators::element(of, &at) {
                Ok(found) => Some(found),
                Err(_) if maybe => None,
                Err(fault) => return Err(fault),
            },
        };
        match found {
            Some(found) if !maybe && !matches!(of, Val::Maybe(_)) => Ok(found),
            found => Ok(Val::maybe(found)),
        }
    }

    fn call(&mut self, on: Option<&'a Expr>, name: &str, arguments: &'a [Expr]) -> Outcome<'a> {
        let qualified = functions::qualified(on, name).filter(|name| functions::is_known(name));
        let on = on.filter(|_| qualified.is_none());
        let values: Result<Vec<Val<'a>>, Fault> =
            on.into_iter().chain(arguments).map(|argument| self.eval(argument)).collect();
        let values = values?;
        let name = qualified.as_deref().unwrap_or(name);
        self.pay(operators::cost_of_call(name, &values))?;
        let made = functions::call(name, &values)?;
        self.pay(operators::size(&made))?;
        Ok(made)
    }

    /// `&&` and `||`: an operand that decides the result outweighs one that fails.
    fn decide(&mut self, all: &'a [Expr], decisive: bool) -> Outcome<'a> {
        let mut failed = None;
        for one in all {
            match self.truth(one) {
                Ok(truth) if truth == decisive => return Ok(Val::Bool(decisive)),
                Ok(_) => {}
                Err(fault) if fault.is_final() => return Err(fault),
                Err(fault) => failed = failed.or(Some(fault)),
            }
        }
        failed.map_or(Ok(Val::Bool(!decisive)), Err)
    }

    fn bind(&mut self, name: &'a str, value: &'a Expr, body: &'a Expr, how: Binding) -> Outcome<'a> {
        let value = match (self.eval(value)?, how) {
            (value, Binding::Always) => value,
            (Val::Maybe(Some(value)), _) => (*value).clone(),
            (Val::Maybe(None), _) => return Ok(Val::Maybe(None)),
            _ => return Err(Fault::no_overload()),
        };
        self.variables.push((name, value));
        let result = self.eval(body);
        self.variables.pop();
        if how == Binding::Maybe { result.map(|value| Val::maybe(Some(value))) } else { result }
    }

    fn each(&mut self, each: &'a Each) -> Outcome<'a> {
        let over = self.eval(&each.over)?;
        self.pay(operators::size(&over))?;
        // Of one name it is the element of a list and the key of a map.
        let pairs: Vec<(Val<'a>, Val<'a>)> = match &over {
            Val::List(items) => {
                let index = |index: usize| Val::Int(i64::try_from(index).unwrap_or(i64::MAX));
                items.iter().enumerate().map(|(at, item)| (index(at), item)).collect()
            }
            Val::Map(fields) => fields.iter().collect(),
            _ => return Err(Fault::no_overload()),
        };
        let is_map = matches!(over, Val::Map(_));
        let mut gathering = Gathering::default();
        for (key, value) in pairs {
            let depth = self.variables.len();
            let element = if is_map { &key } else { &value };
            match each.names.as_slice() {
                [name] => self.variables.push((&**name, element.clone())),
                [first, second] => {
                    self.variables.push((&**first, key.clone()));
                    self.variables.push((&**second, value.clone()));
                }
                _ => return Err(Fault::no_overload()),
            }
            let done = self.one(each, &key, element, &mut gathering);
            self.variables.truncate(depth);
            if done? {
                break;
            }
        }
        gathering.result(each.what)
    }

    /// What one element adds; whether the rest does not matter any more.
    fn one(
        &mut self,
        each: &'a Each,
        key: &Val<'a>,
        element: &Val<'a>,
        gathering: &mut Gathering<'a>,
    ) -> Result<bool, Fault> {
        if let Some(filter) = &each.filter
            && !self.truth(filter)?
        {
            return Ok(false);
        }
        match each.what {
            What::All | What::Exists => {
                let decisive = each.what == What::Exists;
                match self.truth(&each.body) {
                    Err(fault) if fault.is_final() => return Err(fault),
                    Err(fault) => gathering.fault = Some(fault),
                    Ok(truth) if truth == decisive => {
                        gathering.decided = true;
                        return Ok(true);
                    }
                    Ok(_) => {}
                }
            }
            What::ExistsOne => gathering.count += usize::from(self.truth(&each.body)?),
            What::Filter => {
                if self.truth(&each.body)? {
                    gathering.made.push((Val::Null, element.clone()));
                }
            }
            What::Map | What::Values => gathering.made.push((key.clone(), self.eval(&each.body)?)),
        }
        Ok(false)
    }
}

/// What the elements so far came to.
#[derive(Default)]
struct Gathering<'a> {
    decided: bool,
    fault: Option<Fault>,
    count: usize,
    made: Vec<(Val<'a>, Val<'a>)>,
}

impl<'a> Gathering<'a> {
    fn result(self, what: What) -> Outcome<'a> {
        match (what, self.fault) {
            (What::All | What::Exists, Some(fault)) if !self.decided => Err(fault),
            (What::All, _) => Ok(Val::Bool(!self.decided)),
            (What::Exists, _) => Ok(Val::Bool(self.decided)),
            (What::ExistsOne, _) => Ok(Val::Bool(self.count == 1)),
            (What::Filter | What::Map, _) => {
                Ok(Val::list(self.made.into_iter().map(|(_, value)| value).collect()))
            }
            (What::Values, _) => Ok(Val::Map(Fields::Made(Rc::new(self.made)))),
        }
    }
}
