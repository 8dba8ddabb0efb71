//! The shell's variables; exported ones are the environment of programs.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use super::arithmetic;
use crate::process::Environment;

/// A variable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variable {
    /// `None`: it has attributes but no value.
    pub value: Option<String>,
    pub exported: bool,
    pub read_only: bool,
}

/// What has variables of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// A function, by `local`.
    Function,
    /// A command, by the assignments before its name.
    Command,
}

#[derive(Clone)]
struct Scope {
    owner: Owner,
    /// The previous states of its variables.
    saved: Vec<(String, Option<Variable>)>,
}

/// All variables.
#[derive(Clone, Default)]
pub struct Variables {
    all: HashMap<String, Variable>,
    scopes: Vec<Scope>,
    /// The cached environment, until an exported variable changes.
    environment: RefCell<Option<Environment>>,
}

impl Variables {
    pub fn new(environment: &Environment) -> Self {
        let variable =
            |value: &String| Variable { value: Some(value.clone()), exported: true, read_only: false };
        let all = environment.iter().filter(|(name, _)| is_name(name));
        Self {
            all: all.map(|(name, value)| (name.clone(), variable(value))).collect(),
            scopes: Vec::new(),
            environment: RefCell::new(Some(environment.clone())),
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.all.get(name)?.value.as_deref()
    }

    /// # Errors
    /// When the variable is read-only.
    pub fn set(&mut self, name: &str, value: impl Into<String>) -> Result<(), String> {
        let variable = self.change(name)?;
        variable.value = Some(value.into());
        Ok(())
    }

    /// Prepares a variable for a change.
    fn change(&mut self, name: &str) -> Result<&mut Variable, String> {
        if !self.all.contains_key(name) {
            self.all.insert(name.to_owned(), Variable::default());
        }
        let variable = self.all.get_mut(name).ok_or_else(String::new)?;
        if variable.read_only {
            return Err(format!("{name}: is read only"));
        }
        if variable.exported {
            self.environment.take();
        }
        Ok(variable)
    }

    /// # Errors
    /// When the variable is read-only.
    pub fn unset(&mut self, name: &str) -> Result<(), String> {
        if self.all.contains_key(name) {
            self.change(name)?;
            self.all.remove(name);
        }
        Ok(())
    }

    pub fn export(&mut self, name: &str, exported: bool) {
        self.environment.take();
        self.all.entry(name.to_owned()).or_default().exported = exported;
    }

    pub fn protect(&mut self, name: &str) {
        self.all.entry(name.to_owned()).or_default().read_only = true;
    }

    /// The environment for programs.
    pub fn environment(&self) -> Environment {
        let mut known = self.environment.borrow_mut();
        let make = || {
            let exported = self.all.iter().filter(|(_, variable)| variable.exported);
            let values =
                exported.filter_map(|(name, variable)| Some((name.clone(), variable.value.clone()?)));
            Rc::new(values.collect())
        };
        known.get_or_insert_with(make).clone()
    }

    /// All with their values, by name.
    pub fn sorted(&self) -> BTreeMap<&str, &Variable> {
        self.all.iter().map(|(name, variable)| (name.as_str(), variable)).collect()
    }

    /// Begins a scope; returns the depth before it.
    pub fn enter(&mut self, owner: Owner) -> usize {
        self.scopes.push(Scope { owner, saved: Vec::new() });
        self.scopes.len() - 1
    }

    /// Ends the scopes beyond a depth, and their variables with them.
    pub fn leave(&mut self, depth: usize) {
        for scope in self.scopes.split_off(depth).into_iter().rev() {
            for (name, before) in scope.saved.into_iter().rev() {
                self.restore(name, before);
            }
        }
    }

    /// Makes a variable local to the current function or command. Returns `false` if there is none.
    pub fn localise(&mut self, name: &str, owner: Owner) -> bool {
        let before = self.all.get(name).cloned();
        let scope = self.scopes.iter_mut().rfind(|scope| scope.owner == owner);
        scope.map(|scope| scope.saved.push((name.to_owned(), before))).is_some()
    }

    fn restore(&mut self, name: String, before: Option<Variable>) {
        self.environment.take();
        match before {
            Some(variable) => drop(self.all.insert(name, variable)),
            None => drop(self.all.remove(&name)),
        }
    }
}

impl arithmetic::Variables for Variables {
    fn get(&self, name: &str) -> Option<String> {
        Self::get(self, name).map(str::to_owned)
    }

    fn set(&mut self, name: &str, value: i64) -> Result<(), String> {
        Self::set(self, name, value.to_string())
    }
}

/// Whether a variable can have this name.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}
