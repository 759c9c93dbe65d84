//! The syntax of a table row, and its options.

use crate::command::{Keys, Name, Spec};
use crate::keys::KeyLayout;

/// Parses the rows of [`command_table!`] and expands to one column.
#[doc(hidden)]
#[macro_export]
macro_rules! select_command_column {
    ($column:ident $($group:literal { $(
        $name:literal $arity:literal [$($flag:ident)*] [$($category:ident)*]
        $(keys($layout:expr, [$($first:ident)*] $(, [$($other:ident)*])?))?
        $(quorum($quorum:expr))? $(node($node:expr))? $(session($session:expr))?
        $(transaction($step:expr))? $(rejected($reason:ident))?
        $(raft($raft:expr))? $(raft_group($raft_group:expr))?
        docs($since:literal, $usage:literal, $summary:literal) $(.$option:ident($value:expr))*;
    )* })*) => {{
        macro_rules! column {
            (quorum) => { &[$($($(($name, $quorum),)?)*)*] };
            (node) => { &[$($($(($name, $node),)?)*)*] };
            (session) => { &[$($($(($name, $session),)?)*)*] };
            (transaction) => { &[$($($(($name, $step),)?)*)*] };
            (raft) => { &[$($($(($name, $raft),)?)*)*] };
            (raft_group) => { &[$($($(($name, $raft_group),)?)*)*] };
            (specs) => { &[$($(
                Spec {
                    text: $name,
                    arity: $arity,
                    flags: &[$(stringify!($flag)),*],
                    categories: &[$(concat!("@", stringify!($category))),*],
                    usage: $usage,
                    summary: $summary,
                    since: $since,
                    group: $group,
                    $(rejection: Some(rejections::$reason),)?
                    is_on_raft: !concat!($(stringify!($raft),)? $(stringify!($raft_group))?).is_empty(),
                    ..Spec::BLANK
                }
                $(.with_keys($layout, &[$(stringify!($first)),*], &[$($(stringify!($other)),*)?]))?
                $(.$option($value))*,
            )*)*] };
        }
        column!($column)
    }};
}

type Words = &'static [&'static str];

impl Spec {
    pub(crate) const BLANK: Spec = Spec {
        name: Name(0),
        text: "",
        arity: 0,
        flags: &[],
        keys: None,
        layout: KeyLayout::First(0),
        other_access: &[],
        categories: &[],
        tips: &[],
        usage: "",
        summary: "",
        since: "",
        group: "",
        differences: "",
        on_strong: "",
        rejection: None,
        is_on_raft: false,
        event: None,
        subcommand_count: 0,
    };

    /// Sets the key positions, and the flags of the first key and of the others if they differ.
    pub(crate) const fn with_keys(
        mut self,
        layout: KeyLayout,
        access: Words,
        other: Words,
    ) -> Spec {
        // Any node serves any key, so the first argument can stand in for keys that move.
        let (first, last, step) = match layout.range() {
            Some(range) => range,
            None => (1, 1, 1),
        };
        self.keys = Some(Keys {
            first,
            last,
            step,
            access,
            notes: None,
        });
        self.layout = layout;
        self.other_access = other;
        self
    }

    /// Names the keyspace event that the command publishes for its first key. `types/src/events.rs`
    /// handles the commands whose events depend on their arguments or concern several keys.
    pub(super) const fn event(mut self, event: &'static str) -> Spec {
        self.event = Some(event);
        self
    }

    /// Sets the command tips.
    pub(super) const fn tips(self, tips: Words) -> Spec {
        Spec { tips, ..self }
    }

    /// Explains unusual key flags.
    pub(super) const fn key_notes(mut self, notes: &'static str) -> Spec {
        if let Some(keys) = &mut self.keys {
            keys.notes = Some(notes);
        }
        self
    }

    /// Documents a difference from Redis on quorum keyspaces, or of a command that accesses no keys.
    pub(super) const fn differs(self, differences: &'static str) -> Spec {
        Spec {
            differences,
            ..self
        }
    }

    /// Documents a difference from Redis on Raft keyspaces.
    pub(super) const fn differs_on_raft(self, on_strong: &'static str) -> Spec {
        Spec { on_strong, ..self }
    }
}
