//! The state of a conversion: the directives that remain, and the keys and notes so far.

use std::path::PathBuf;

use serde::Serialize;
use toml::{Table, Value};

use super::directives;
use super::syntax::Directive;
use crate::keys;

/// A converted configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Conversion {
    /// The configuration file, which contains any passwords of the original, and random secrets.
    pub toml: String,
    /// Steps that remain for the operator, and directives that were converted only in part.
    pub notes: Vec<String>,
    /// The directives without an equivalent, in the order of the file.
    pub omitted: Vec<Omitted>,
}

/// A directive without an equivalent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Omitted {
    /// Its name. The arguments are left out, because they may be secrets.
    pub directive: String,
    /// The file that contains it.
    pub file: String,
    /// Its line number.
    pub line: usize,
    /// The reason, with the alternative if there is one.
    pub reason: &'static str,
}

pub(super) struct Converter {
    remaining: Vec<Directive>,
    sections: Table,
    notes: Vec<String>,
    /// The value of `dir`, against which Redis resolves relative paths.
    pub(super) working_dir: PathBuf,
}

impl Converter {
    pub(super) fn new(directives: Vec<Directive>) -> Converter {
        Converter {
            remaining: directives,
            sections: Table::new(),
            notes: Vec::new(),
            working_dir: PathBuf::new(),
        }
    }

    /// Removes and returns all directives with one of these names.
    pub(super) fn take_all(&mut self, names: &[&str]) -> Vec<Directive> {
        let is_named = |it: &mut Directive| names.contains(&it.name.as_str());
        self.remaining.extract_if(.., is_named).collect()
    }

    /// Removes all directives with this name, and returns the last, which is the one in effect.
    pub(super) fn take(&mut self, name: &str) -> Option<Directive> {
        self.take_all(&[name]).pop()
    }

    /// Like [`Converter::take`], and parses the argument.
    pub(super) fn parse<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&Directive) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        self.take(name).as_ref().map(parse).transpose()
    }

    /// Like [`Converter::take`], for a directive that the empty string unsets.
    pub(super) fn take_unless_empty(&mut self, name: &str) -> Option<Directive> {
        self.take(name).filter(|it| it.args != [b""])
    }

    /// Returns the value of a key that has been set.
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        let (section, name) = key.split_once('.')?;
        self.sections.get(section)?.get(name)
    }

    /// Sets a key to a value that is known to be valid.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        let (section, name) = key.split_once('.').expect("every key has a section");
        let section = self.sections.entry(section).or_insert(Table::new().into());
        if let Value::Table(section) = section {
            section.insert(name.to_owned(), value.into());
        }
    }

    /// Sets a key to a value that comes from `source`. Fails if the key does not accept it.
    pub(super) fn set_from(
        &mut self,
        source: &Directive,
        key: &str,
        value: impl Into<Value>,
    ) -> Result<(), String> {
        let definition = keys::find(key).expect("the converter names existing keys");
        let value = definition.check(value.into());
        let value =
            value.map_err(|problem| source.error(&format!("cannot be converted: {problem}")))?;
        self.set(key, value);
        Ok(())
    }

    /// Converts a directive whose argument is a path. Returns whether it is set.
    pub(super) fn path(&mut self, name: &str, key: &str) -> Result<bool, String> {
        let Some(directive) = self.take_unless_empty(name) else {
            return Ok(false);
        };
        let path = self.working_dir.join(directive.text()?);
        self.set_from(&directive, key, &*path.to_string_lossy())?;
        Ok(true)
    }

    pub(super) fn add_note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Lists the remaining directives as omitted.
    pub(super) fn finish(self) -> Conversion {
        let omitted = self.remaining.into_iter().map(|it| Omitted {
            reason: directives::reason(&it.name).unwrap_or("unknown directive"),
            directive: it.name,
            file: it.file.display().to_string(),
            line: it.line,
        });
        Conversion {
            toml: self.sections.to_string(),
            notes: self.notes,
            omitted: omitted.collect(),
        }
    }
}
