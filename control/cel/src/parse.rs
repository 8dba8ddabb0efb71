//! The syntax tree of expressions, and its parser.

use super::lex::{Token, lex};
use super::macros::{literal, macro_of};
use super::syntax_error::{CompileError, SyntaxError};
use super::value::plain_name;

/// Maximum nesting depth of expressions.
const MAX_DEPTH: usize = 100;

/// Maximum number of operators, selections and calls in an expression: each can make the tree deeper on its left.
const MAX_STEPS: usize = 500;

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expr {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Box<str>),
    Bytes(Box<[u8]>),
    Variable(Box<str>),
    /// `a.b`, or `a.?b`.
    Select {
        of: Box<Expr>,
        name: Box<str>,
        maybe: bool,
    },
    /// `has(a.b)`.
    Has {
        of: Box<Expr>,
        name: Box<str>,
    },
    /// `a[b]`, or `a[?b]`.
    Index {
        of: Box<Expr>,
        at: Box<Expr>,
        maybe: bool,
    },
    /// `f(a)`, or `a.f(b)`.
    Call {
        on: Option<Box<Expr>>,
        name: Box<str>,
        arguments: Vec<Expr>,
    },
    List(Vec<Expr>),
    Map(Vec<(Expr, Expr)>),
    /// `Object.spec{replicas: 1}`: constructs an object of a named type. Fields with `?` are optional.
    Construct {
        of: Box<str>,
        fields: Vec<(Box<str>, bool, Expr)>,
    },
    /// `a && b && ...`.
    And(Vec<Expr>),
    /// `a || b || ...`.
    Or(Vec<Expr>),
    Not(Box<Expr>),
    Negate(Box<Expr>),
    If(Box<[Expr; 3]>),
    Binary(Operator, Box<[Expr; 2]>),
    /// A comprehension, such as `a.all(x, ...)`.
    Each(Box<Comprehension>),
    /// `cel.bind(x, a, ...)`; `a.optMap(x, ...)` where the value may be missing.
    Let {
        name: Box<str>,
        value: Box<Expr>,
        body: Box<Expr>,
        how: Binding,
    },
}

/// A macro over each element of a list, or each key of a map.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Comprehension {
    pub(super) over: Expr,
    pub(super) what: MacroKind,
    /// The loop variables; if there are two, the index or key comes first.
    pub(super) names: Vec<Box<str>>,
    pub(super) filter: Option<Expr>,
    pub(super) body: Expr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MacroKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
    /// A map with the same keys and other values.
    Values,
}

/// How a name gets its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    Always,
    /// From an optional value, if it has one; the result is optional again.
    Maybe,
    /// The same, where the body is optional itself.
    MaybeFlat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Equal,
    NotEqual,
    Less,
    AtMost,
    More,
    AtLeast,
    In,
}

const RELATIONS: [(&str, Operator); 6] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("<", Operator::Less),
    (">", Operator::More),
];
const SUMS: [(&str, Operator); 2] = [("+", Operator::Add), ("-", Operator::Subtract)];
const PRODUCTS: [(&str, Operator); 3] =
    [("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Remainder)];

impl Expr {
    /// Visits this expression and all of its subexpressions.
    pub(super) fn visit(&self, see: &mut dyn FnMut(&Self)) {
        see(self);
        self.children().into_iter().for_each(|child| child.visit(see));
    }

    /// The depth of the tree.
    fn depth(&self) -> usize {
        1 + self.children().into_iter().map(Self::depth).max().unwrap_or_default()
    }

    pub(super) fn children(&self) -> Vec<&Self> {
        match self {
            Self::Select { of, .. } | Self::Has { of, .. } => vec![of],
            Self::Index { of, at, .. } => vec![of, at],
            Self::Call { on, arguments, .. } => on.as_deref().into_iter().chain(arguments).collect(),
            Self::List(all) | Self::And(all) | Self::Or(all) => all.iter().collect(),
            Self::Construct { fields, .. } => fields.iter().map(|(_, _, value)| value).collect(),
            Self::Map(entries) => entries.iter().flat_map(|(key, value)| [key, value]).collect(),
            Self::Binary(_, pair) => pair.iter().collect(),
            Self::Not(inner) | Self::Negate(inner) => vec![inner],
            Self::If(parts) => parts.iter().collect(),
            Self::Each(each) => {
                [Some(&each.over), each.filter.as_ref(), Some(&each.body)].into_iter().flatten().collect()
            }
            Self::Let { value, body, .. } => vec![value, body],
            Self::Null
            | Self::Bool(_)
            | Self::Int(_)
            | Self::Uint(_)
            | Self::Double(_)
            | Self::String(_)
            | Self::Bytes(_)
            | Self::Variable(_) => Vec::new(),
        }
    }
}

/// Parses an expression.
pub(super) fn parse(text: &str) -> Result<Expr, CompileError> {
    let tokens = lex(text).map_err(|(offset, kind)| CompileError::at(text, offset, kind))?;
    let mut parser = Parser { tokens, next: 0, depth: 0, steps: 0 };
    let read = parser.expression().and_then(|expr| match parser.peek() {
        Token::End if expr.depth() > MAX_DEPTH => Err(SyntaxError::TooDeep),
        Token::End => Ok(expr),
        _ => Err(SyntaxError::TrailingTokens),
    });
    read.map_err(|kind| CompileError::at(text, parser.offset(), kind))
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    next: usize,
    depth: usize,
    steps: usize,
}

pub(super) type Parsed = Result<Expr, SyntaxError>;

impl Parser {
    fn peek(&self) -> &Token {
        self.tokens.get(self.next).map_or(&Token::End, |(_, token)| token)
    }

    fn offset(&self) -> usize {
        self.tokens.get(self.next).map_or(0, |(at, _)| *at)
    }

    fn take(&mut self) -> Token {
        let token = self.peek().clone();
        self.next += 1;
        token
    }

    /// Consumes this symbol if it comes next; returns whether it did.
    fn accept(&mut self, symbol: &str) -> bool {
        let found = matches!(self.peek(), Token::Symbol(next) if *next == symbol);
        self.next += usize::from(found);
        found
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), SyntaxError> {
        if self.accept(symbol) { Ok(()) } else { Err(SyntaxError::ExpectedSymbol(symbol)) }
    }

    fn name(&mut self) -> Result<Box<str>, SyntaxError> {
        match self.take() {
            Token::Name(name) => Ok(name.into()),
            _ => {
                self.next -= 1;
                Err(SyntaxError::ExpectedName)
            }
        }
    }

    fn expression(&mut self) -> Parsed {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(SyntaxError::TooDeep);
        }
        let condition = self.or()?;
        let expr = if self.accept("?") {
            let then = self.or()?;
            self.expect(":")?;
            Expr::If(Box::new([condition, then, self.expression()?]))
        } else {
            condition
        };
        self.depth -= 1;
        Ok(expr)
    }

    fn or(&mut self) -> Parsed {
        let first = self.and()?;
        let mut all = vec![first];
        while self.accept("||") {
            all.push(self.and()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expr::Or(all) })
    }

    fn and(&mut self) -> Parsed {
        let first = self.relation()?;
        let mut all = vec![first];
        while self.accept("&&") {
            all.push(self.relation()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expr::And(all) })
    }

    /// Counts what makes the tree deeper on its left.
    fn step(&mut self) -> Result<(), SyntaxError> {
        self.steps += 1;
        if self.steps > MAX_STEPS { Err(SyntaxError::TooLong) } else { Ok(()) }
    }

    fn relation(&mut self) -> Parsed {
        let mut left = self.sum()?;
        loop {
            let operator = if matches!(self.peek(), Token::Name(name) if name == "in") {
                self.next += 1;
                Some(Operator::In)
            } else {
                self.operator(&RELATIONS)
            };
            let Some(operator) = operator else { return Ok(left) };
            self.step()?;
            left = Expr::Binary(operator, Box::new([left, self.sum()?]));
        }
    }

    fn operator(&mut self, among: &[(&str, Operator)]) -> Option<Operator> {
        among.iter().find(|(symbol, _)| self.accept(symbol)).map(|(_, operator)| *operator)
    }

    fn sum(&mut self) -> Parsed {
        let mut left = self.product()?;
        while let Some(operator) = self.operator(&SUMS) {
            self.step()?;
            left = Expr::Binary(operator, Box::new([left, self.product()?]));
        }
        Ok(left)
    }

    fn product(&mut self) -> Parsed {
        let mut left = self.unary()?;
        while let Some(operator) = self.operator(&PRODUCTS) {
            self.step()?;
            left = Expr::Binary(operator, Box::new([left, self.unary()?]));
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(SyntaxError::TooDeep);
        }
        let expr = if self.accept("!") {
            Expr::Not(Box::new(self.unary()?))
        } else if self.accept("-") {
            self.negated()?
        } else {
            self.member()?
        };
        self.depth -= 1;
        Ok(expr)
    }

    fn negated(&mut self) -> Parsed {
        // The smallest integer has no positive counterpart.
        if *self.peek() == Token::Int(i64::MIN.unsigned_abs()) {
            self.next += 1;
            return Ok(Expr::Int(i64::MIN));
        }
        Ok(match self.unary()? {
            Expr::Int(number) if number != i64::MIN => Expr::Int(-number),
            Expr::Double(number) => Expr::Double(-number),
            other => Expr::Negate(Box::new(other)),
        })
    }

    fn member(&mut self) -> Parsed {
        let mut expr = self.primary()?;
        loop {
            if self.accept(".") {
                self.step()?;
                let maybe = self.accept("?");
                let name = self.name()?;
                expr = if !maybe && self.accept("(") {
                    let arguments = self.arguments()?;
                    macro_of(expr, name, arguments)?
                } else {
                    Expr::Select { of: Box::new(expr), name, maybe }
                };
            } else if self.accept("[") {
                self.step()?;
                let maybe = self.accept("?");
                let at = Box::new(self.expression()?);
                self.expect("]")?;
                expr = Expr::Index { of: Box::new(expr), at, maybe };
            } else if let Some(of) = self.is_type(&expr) {
                expr = Expr::Construct { of, fields: self.fields()? };
            } else {
                return Ok(expr);
            }
        }
    }

    /// The type's name if `expr` is one and `{` follows, which begins its fields. Consumes the `{`.
    fn is_type(&mut self, expr: &Expr) -> Option<Box<str>> {
        fn name(expr: &Expr) -> Option<String> {
            match expr {
                Expr::Variable(name) => Some(name.to_string()),
                Expr::Select { of, name: last, maybe: false } => Some(format!("{}.{last}", name(of)?)),
                _ => None,
            }
        }
        let name = name(expr)?;
        self.accept("{").then(|| name.into())
    }

    fn fields(&mut self) -> Result<Vec<(Box<str>, bool, Expr)>, SyntaxError> {
        self.separated("}", |parser| {
            let (maybe, name) = (parser.accept("?"), parser.name()?);
            parser.expect(":")?;
            Ok((plain_name(&name).into(), maybe, parser.expression()?))
        })
    }

    fn primary(&mut self) -> Parsed {
        if self.accept("(") {
            let inner = self.expression()?;
            self.expect(")")?;
            return Ok(inner);
        }
        if self.accept("[") {
            return self.elements();
        }
        if self.accept("{") {
            return self.map();
        }
        self.accept(".");
        match self.take() {
            Token::Int(number) => number.try_into().map(Expr::Int).map_err(|_| {
                self.next -= 1;
                SyntaxError::InvalidNumber(number.to_string())
            }),
            Token::Uint(number) => Ok(Expr::Uint(number)),
            Token::Double(number) => Ok(Expr::Double(number)),
            Token::String(text) => Ok(Expr::String(text.into())),
            Token::Bytes(bytes) => Ok(Expr::Bytes(bytes.into())),
            Token::Name(name) => match name.as_str() {
                "true" => Ok(Expr::Bool(true)),
                "false" => Ok(Expr::Bool(false)),
                "null" => Ok(Expr::Null),
                "has" if self.accept("(") => match self.arguments()?.pop() {
                    Some(Expr::Select { of, name, .. }) => Ok(Expr::Has { of, name }),
                    _ => Err(SyntaxError::InvalidHasArgument),
                },
                _ if self.accept("(") => {
                    Ok(Expr::Call { on: None, name: name.into(), arguments: self.arguments()? })
                }
                _ => Ok(Expr::Variable(name.into())),
            },
            Token::Symbol(_) | Token::End => {
                self.next -= 1;
                Err(SyntaxError::ExpectedExpression)
            }
        }
    }

    /// Parses comma-separated items up to a closing symbol.
    fn separated<T>(
        &mut self,
        end: &'static str,
        item: fn(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, SyntaxError> {
        let mut items = Vec::new();
        while !self.accept(end) {
            items.push(item(self)?);
            if !self.accept(",") {
                self.expect(end)?;
                break;
            }
        }
        Ok(items)
    }

    fn arguments(&mut self) -> Result<Vec<Expr>, SyntaxError> {
        self.separated(")", Self::expression)
    }

    fn elements(&mut self) -> Parsed {
        Ok(literal(self.separated("]", |parser| Ok((parser.accept("?"), parser.expression()?)))?, Expr::List))
    }

    fn map(&mut self) -> Parsed {
        let entries = self.separated("}", |parser| {
            let (optional, key) = (parser.accept("?"), parser.expression()?);
            parser.expect(":")?;
            Ok((key, (optional, parser.expression()?)))
        })?;
        let (keys, values): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        Ok(literal(values, |values| Expr::Map(keys.into_iter().zip(values).collect())))
    }
}
