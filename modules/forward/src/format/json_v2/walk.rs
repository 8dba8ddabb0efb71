//! Turns a value of JSON into rows: an object's members are joined, and an array gives rows for each of its items.
//!
//! The recursion is as deep as the JSON, whose depth is checked beforehand.

use std::collections::BTreeMap;

use gjson::{Kind, Value as Json};

use super::path::address;
use super::rows::{Cell, Row, product};
use super::{Keys, Role, Selector, check_name, parse_time, scalar};
use crate::convert::Type;
use crate::format::parser::Limit;

pub struct Walk<'a> {
    pub keys: &'a Keys,
    /// The only values that are taken, by their addresses, if the object has sections `field` or `tag`.
    pub selected: Option<BTreeMap<usize, &'a Selector>>,
    pub limit: &'a mut Limit,
}

/// What a value becomes.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    /// The keys that lead to it, joined with `_`.
    pub key: &'a str,
    pub name: &'a str,
    pub role: Role,
    pub wanted: Option<Type>,
    /// The section that has selected it, or an array around it.
    pub selector: Option<&'a Selector>,
}

/// What the members of an object have given so far.
#[derive(Default)]
struct Members {
    rows: Vec<Row>,
    /// The values since the last array.
    scalars: Option<Row>,
}

impl<'a> Walk<'a> {
    pub fn rows(&mut self, json: &Json<'_>, node: Node<'_>) -> Result<Vec<Row>, String> {
        let mut members = Members::default();
        self.add(json, node, &mut members)?;
        self.join(members)
    }

    fn join(&mut self, Members { rows, scalars }: Members) -> Result<Vec<Row>, String> {
        product(Vec::from_iter(scalars), rows, self.limit)
    }

    fn add(&mut self, json: &Json<'_>, node: Node<'_>, members: &mut Members) -> Result<(), String> {
        if json.kind() == Kind::Object {
            return each(json, |key, member| self.add_member(key, member, node, members));
        }
        let node = Node { selector: node.selector.or_else(|| self.selector(json)), ..node };
        if json.kind() != Kind::Array || node.wanted == Some(Type::String) {
            return self.add_scalar(json, node, &mut members.scalars);
        }
        let mut items = Vec::new();
        each(json, |_, item| {
            items.extend(self.rows(item, node)?);
            Ok(())
        })?;
        let earlier = self.join(std::mem::take(members))?;
        members.rows = product(items, earlier, self.limit)?;
        Ok(())
    }

    fn selector(&self, json: &Json<'_>) -> Option<&'a Selector> {
        self.selected.as_ref()?.get(&address(json)).copied()
    }

    fn add_member(
        &mut self,
        own_key: &str,
        json: &Json<'_>,
        parent: Node<'_>,
        members: &mut Members,
    ) -> Result<(), String> {
        let keys = self.keys;
        let own_key = own_key.replace(' ', "_");
        let key = if parent.key.is_empty() { own_key.clone() } else { format!("{}_{own_key}", parent.key) };
        if !keys.includes(&key, json.kind()) {
            return Ok(());
        }
        check_name(&key)?;
        let default_name = if keys.omits_parents { &own_key } else { &key };
        let node = Node {
            key: &key,
            name: keys.renames.get(&key).unwrap_or(default_name),
            role: if keys.tags.contains(&key) { Role::Tag } else { Role::Field },
            wanted: keys.types.get(&key).copied().or(parent.wanted),
            selector: parent.selector,
        };
        self.add(json, node, members)
    }

    /// Adds a value as a whole to a row, which it begins if there is none.
    pub fn add_scalar(
        &mut self,
        json: &Json<'_>,
        node: Node<'_>,
        row: &mut Option<Row>,
    ) -> Result<(), String> {
        let timestamp = self.keys.timestamp.as_ref().filter(|(key, _)| key == node.key);
        let is_left_out = self.selected.is_some() && node.selector.is_none();
        if is_left_out && timestamp.is_none() {
            return Ok(());
        }
        let row = match row {
            Some(row) => row,
            None => row.insert(Row::new(self.limit)?),
        };
        if let Some((key, format)) = timestamp {
            row.time = Some(parse_time(json, format, key)?);
        } else if json.kind() != Kind::Null {
            row.push(cell(json, node)?, self.limit)?;
        }
        Ok(())
    }
}

fn cell(json: &Json<'_>, node: Node<'_>) -> Result<Cell, String> {
    let name = node.selector.and_then(|selector| selector.rename.as_deref()).unwrap_or(node.name);
    if name.is_empty() {
        return Err("a value has no key: read it with a section field instead of object".into());
    }
    if node.role == Role::Tag || node.selector.is_some_and(|selector| selector.role == Role::Tag) {
        return Ok(Cell::Tag(name.into(), scalar::string(json)));
    }
    let value = match node.selector.map_or(node.wanted, |selector| selector.wanted) {
        Some(wanted) => scalar::convert(json, wanted)
            .ok_or_else(|| format!("the value of the field {name:?} is not {}", wanted.noun()))?,
        None => scalar::value(json),
    };
    Ok(Cell::Field(name.into(), value))
}

/// Visits the members of an object or the items of an array, up to the first error.
fn each(json: &Json<'_>, mut visit: impl FnMut(&str, &Json<'_>) -> Result<(), String>) -> Result<(), String> {
    let mut result = Ok(());
    json.each(|key, value| {
        result = visit(key.str(), &value);
        result.is_ok()
    });
    result
}
