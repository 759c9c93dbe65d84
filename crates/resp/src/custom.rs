//! The metadata of the commands that an application adds to a node.
//!
//! They have no row in the [`table`]. Their names have the form `prefix.name`, so that a program
//! without them can still parse the ACL rules that name them.

use bytes::Bytes;

use crate::keys::KeyLayout;
use crate::{CommandError, Name, Spec, table};

/// Returns whether a custom command may have this name.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(is_allowed);
    let prefix = name.split_once('.').map(|(prefix, _)| prefix);
    prefix.is_some_and(|it| !it.eq_ignore_ascii_case("rkv")) && name.split('.').all(is_word)
}

/// Returns the custom commands that ACL rules allow or deny by name.
pub fn names_in_rules(rules: &str) -> impl Iterator<Item = &str> {
    let rules = rules.split(' ').map(|rule| rule.trim_matches(['(', ')']));
    let names = rules.filter_map(|rule| rule.strip_prefix(['+', '-']));
    names.filter(|name| is_valid_name(name))
}

/// Looks up one of the `custom` commands, ignoring case.
pub fn find(custom: &[&'static Spec], name: &[u8]) -> Option<&'static Spec> {
    let is_named = |spec: &&Spec| spec.text.as_bytes().eq_ignore_ascii_case(name);
    custom.iter().copied().find(is_named)
}

/// Like [`table::resolve`], but also finds the `custom` commands.
pub fn resolve(custom: &[&'static Spec], args: &[Bytes]) -> Result<&'static Spec, CommandError> {
    table::resolve(args).or_else(|error| args.first().and_then(|it| find(custom, it)).ok_or(error))
}

/// A custom command as the application declares it.
#[derive(Debug, Clone, Default)]
pub struct Declaration {
    /// The name, in any case.
    pub name: String,
    /// The number of arguments, including the name. A negative value is a minimum.
    pub arity: i32,
    /// Whether the command may change data.
    pub writes: bool,
    /// The first key's index, the last key's index and the step, as COMMAND reports them.
    pub keys: Option<(i32, i32, i32)>,
    /// ACL categories besides `read` or `write`.
    pub categories: Vec<&'static str>,
    /// A one-line description.
    pub summary: &'static str,
}

impl Declaration {
    /// Builds the specification, which is never freed. Fails with the reason if it is invalid.
    pub fn leak(&self) -> Result<&'static Spec, String> {
        if !is_valid_name(&self.name) {
            return Err(
                "the name must be PREFIX.NAME, of letters, digits, '_' and '-', and the \
                 prefix must not be RKV"
                    .to_owned(),
            );
        }
        if self.arity == 0 {
            return Err("the arity counts the name, so it cannot be 0".to_owned());
        }
        let layout = self.keys.map(|keys| self.layout(keys)).transpose()?;
        let (flags, access): (&[&str], &[&str]) = match self.writes {
            true => (
                &["write", "noscript", "no_multi"],
                &["RW", "access", "update"],
            ),
            false => (&["readonly", "noscript", "no_multi"], &["RO", "access"]),
        };
        let spec = Spec {
            name: Name::CUSTOM,
            categories: self.all_categories()?.leak(),
            text: self.name.to_ascii_lowercase().leak(),
            arity: self.arity,
            flags,
            summary: self.summary,
            group: "module",
            ..Spec::BLANK
        };
        let spec = layout.map_or(spec, |layout| spec.with_keys(layout, access, &[]));
        Ok(Box::leak(Box::new(spec)))
    }

    fn layout(&self, keys: (i32, i32, i32)) -> Result<KeyLayout, String> {
        use KeyLayout::{All, ButLast, First, FromSecond, Pairs, Second};
        let highest = keys.0.max(keys.1).max(1).unsigned_abs();
        if highest >= self.arity.unsigned_abs() {
            return Err(format!(
                "the arity {} leaves no room for a key at position {highest}",
                self.arity
            ));
        }
        let layouts = [
            First(highest as usize),
            All,
            ButLast,
            Pairs,
            Second,
            FromSecond,
        ];
        let layout = layouts.into_iter().find(|it| it.range() == Some(keys));
        layout.ok_or_else(|| {
            format!(
                "the key positions {keys:?} are not supported: use (1, N, 1), (1, -1, 1), \
                 (1, -2, 1), (1, -1, 2), (2, 2, 1) or (2, -1, 1)"
            )
        })
    }

    fn all_categories(&self) -> Result<Vec<&'static str>, String> {
        let mut categories = vec![if self.writes { "@write" } else { "@read" }];
        for name in &self.categories {
            let category = table::all()
                .flat_map(|spec| spec.categories)
                .find(|it| it[1..].eq_ignore_ascii_case(name.trim_start_matches('@')))
                .ok_or_else(|| format!("'{name}' is not a category that ACL CAT lists"))?;
            if !categories.contains(category) {
                categories.push(category);
            }
        }
        Ok(categories)
    }
}
