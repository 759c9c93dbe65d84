//! Deprecated names of released items.

#![allow(deprecated)]

#[doc(hidden)]
pub use crate::arguments::{connection, expire, kill, node, range, rkv_options, scan, set, slot};
#[doc(hidden)]
pub use crate::frame::inline;

#[doc(hidden)]
#[deprecated(note = "use `reply_parser`")]
pub mod answer {
    pub use crate::reply_parser::*;
}

#[doc(hidden)]
#[deprecated(note = "use `rkv_options`")]
pub mod own {
    pub use crate::arguments::rkv_options::*;
}

#[doc(hidden)]
#[deprecated(note = "use `Name`")]
pub type Label = label::Label;

#[doc(hidden)]
#[deprecated(note = "use `Name` and `table`")]
pub mod label {
    use crate::{Name, table};

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Label(Name);

    impl From<Name> for Label {
        fn from(name: Name) -> Label {
            Label(name)
        }
    }

    impl Label {
        pub fn of(args: &[bytes::Bytes]) -> Option<Label> {
            let command = table::get(args.first()?)?;
            Some(Label(command.resolve(args).unwrap_or(command).name))
        }

        pub fn text(self) -> &'static str {
            self.0.spec().text
        }

        pub fn index(self) -> usize {
            self.0.index()
        }
    }

    pub fn all() -> impl Iterator<Item = Label> {
        table::all().map(|spec| Label(spec.name))
    }
}

#[doc(hidden)]
#[deprecated(note = "use `Spec::rejection`")]
pub mod refusals {
    pub use super::unsupported::*;
}

#[doc(hidden)]
#[deprecated(note = "use `Spec::rejection`")]
pub mod unsupported {
    use std::sync::LazyLock;

    use crate::{Spec, table};

    pub type Refused = UnsupportedCommand;

    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct UnsupportedCommand {
        pub name: &'static str,
        pub usage: &'static str,
        pub arity: i32,
        pub flag: Option<&'static str>,
        pub keys: [i32; 3],
        pub group: &'static str,
        pub summary: Option<&'static str>,
        pub differences: &'static str,
        pub text: &'static str,
    }

    pub fn all() -> &'static [UnsupportedCommand] {
        static ALL: LazyLock<Vec<UnsupportedCommand>> =
            LazyLock::new(|| table::commands().filter_map(of).collect());
        &ALL
    }

    pub fn text_for(name: &[u8]) -> Option<&'static str> {
        table::command(name)?.rejection
    }

    fn of(spec: &Spec) -> Option<UnsupportedCommand> {
        let keys = spec.keys.or_else(|| spec.subcommands().first()?.keys);
        Some(UnsupportedCommand {
            name: spec.text,
            usage: spec.usage,
            arity: spec.arity,
            flag: ["write", "readonly", "admin"]
                .into_iter()
                .find(|it| spec.has_flag(it)),
            keys: keys.map_or([0; 3], |keys| [keys.first, keys.last, keys.step]),
            group: spec.group,
            summary: spec.is_on_raft.then_some(spec.summary),
            differences: spec.on_strong,
            text: spec.rejection?,
        })
    }
}

/// Re-exported by `error`.
pub(crate) mod error_names {
    #[doc(hidden)]
    pub use crate::error::printable as shown;
}

/// Re-exported by `frame`.
pub(crate) mod frame_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_PEEKED_ARGS`")]
    pub const PEEKED_ARGS: usize = crate::frame::MAX_PEEKED_ARGS;
}

/// Re-exported by `table`.
pub(crate) mod table_names {
    use crate::table::ROWS;

    #[doc(hidden)]
    #[deprecated(
        note = "use `table::all`, which includes the commands that quorum keyspaces reject"
    )]
    pub const TABLE: &[crate::Spec] = {
        let mut served = 0;
        while ROWS[served].rejection.is_none() {
            served += 1;
        }
        ROWS.split_at(served).0
    };
}

/// Re-exported by `command`.
pub(crate) mod command_names {
    #[doc(hidden)]
    #[deprecated(
        note = "use `table::all`, which includes the commands that quorum keyspaces reject"
    )]
    pub fn all() -> impl Iterator<Item = &'static crate::Spec> {
        crate::table::TABLE.iter()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `table::commands`")]
    pub fn commands() -> impl Iterator<Item = &'static crate::Spec> {
        all().filter(|spec| !spec.is_subcommand())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{self, tests::request};

    #[test]
    fn released_lists_separate_served_and_rejected_commands() {
        assert!(command::all().all(|spec| refusals::text_for(spec.text.as_bytes()).is_none()));
        let commands = command::commands().count() + refusals::all().len();
        assert_eq!(commands, crate::table::commands().count());
        let lpush = refusals::all()
            .iter()
            .find(|it| it.name == "lpush")
            .unwrap();
        assert_eq!(
            (lpush.arity, lpush.flag, lpush.keys),
            (-3, Some("write"), [1, 1, 1])
        );
        let label = |line: &str| Label::of(&request(line).args).map(Label::text);
        assert_eq!(label("Client ID"), Some("client|id"));
        assert_eq!(label("client nothing"), Some("client"));
        assert_eq!(label("SETNX a b"), Some("setnx"));
    }
}
