//! Command labels for statistics. They cover both the command table and `refused.txt`, which lists
//! the commands that only strong keyspaces serve.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::command::subcommand_of;
use crate::names::Names;
use crate::table::TABLE;
use crate::{Name, unsupported};

/// Identifies a command in statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Label(u16);

static BY_TEXT: LazyLock<Names<Label>> =
    LazyLock::new(|| Names::new(all().map(|label| (label.text(), label))));

impl From<Name> for Label {
    fn from(name: Name) -> Label {
        Label(name.0)
    }
}

impl Label {
    /// Returns the label of the command that `args` start with, or `None` if it is unknown.
    pub fn of(args: &[Bytes]) -> Option<Label> {
        let label = BY_TEXT.find(args.first()?)?;
        let spec = TABLE.get(label.index());
        let part = spec.zip(args.get(1));
        let part = part.and_then(|(spec, part)| subcommand_of(spec, part));
        Some(part.map_or(label, |part| part.name.into()))
    }

    /// Returns the lowercase name. Subcommands have the form `client|id`.
    pub fn text(self) -> &'static str {
        match self.index().checked_sub(TABLE.len()) {
            None => TABLE[self.index()].text,
            Some(at) => unsupported::all()[at].name,
        }
    }

    /// Returns the label's index in [`all`].
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Returns all labels in index order.
pub fn all() -> impl Iterator<Item = Label> {
    let count = TABLE.len() + unsupported::all().len();
    let count = u16::try_from(count).expect("the command count fits in u16");
    (0..count).map(Label)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    #[test]
    fn each_command_has_its_label() {
        let text = |line: &str| Label::of(&request(line).args).map(Label::text);
        assert_eq!(text("GET a"), Some("get"));
        assert_eq!(text("Client ID"), Some("client|id"));
        assert_eq!(text("client nothing"), Some("client"));
        assert_eq!(text("SETNX a b"), Some("setnx"));
        assert_eq!(text("eval x 0"), Some("eval"));
        assert_eq!(text("nosuch"), None);
        assert_eq!(Label::from(Name::GET).text(), "get");
        assert!(all().enumerate().all(|(at, label)| label.index() == at));
    }
}
