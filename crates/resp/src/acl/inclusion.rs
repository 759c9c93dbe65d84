//! Compares sets of permissions.

use std::sync::LazyLock;

use bytes::Bytes;

use super::{Access, KeyPattern, Rules, Selector};
use crate::{Spec, custom, table};

static EVERYTHING: LazyLock<Rules> = LazyLock::new(Rules::everything);

impl Rules {
    /// Returns whether these rules allow every request that `other` allows. Patterns other than `*`
    /// are compared literally, so the result may be `false` although they do.
    pub fn includes(&self, other: &Rules) -> bool {
        let has_keyspaces = match other.has_keyspaces() {
            true => (other.keyspaces.iter()).all(|name| self.check_keyspace(name).is_ok()),
            false => !self.has_keyspaces(),
        };
        let is_included = |inner| self.selectors.iter().any(|it| it.includes(inner));
        has_keyspaces && other.selectors.iter().all(is_included)
    }

    /// Returns whether the rules allow all commands, keys, channels and keyspaces. Only such a user
    /// may change users, because any other could grant itself the permissions that it lacks.
    pub fn is_administrator(&self) -> bool {
        self.includes(&EVERYTHING)
    }
}

/// Returns whether a request changes users or passwords.
pub(super) fn changes_users(command: &Spec, args: &[Bytes]) -> bool {
    let mut parameters = args.iter().skip(2).step_by(2);
    match command.text {
        "acl|setuser" | "acl|deluser" => true,
        "config|set" => parameters.any(|it| it.eq_ignore_ascii_case(b"requirepass")),
        _ => false,
    }
}

impl Selector {
    fn includes(&self, other: &Selector) -> bool {
        let has_command = |at| self.allows_command(at) || !other.allows_command(at);
        let has_first_arg = |it: &(_, _)| self.allows_command(it.0) || self.first_args.contains(it);
        let has_key = |key| self.keys.iter().any(|it| it.includes(key));
        let has_channel = |it| self.has_all_channels() || self.channels.contains(it);
        (0..table::all().count()).all(has_command)
            && other.first_args.iter().all(has_first_arg)
            && other.keys.iter().all(has_key)
            && other.channels.iter().all(has_channel)
            && self.includes_custom(other)
    }

    /// Returns `false` if the rules for custom commands may allow `other` more.
    fn includes_custom(&self, other: &Selector) -> bool {
        let has_rule = |selector: &Selector, sign: char| {
            let mut names = selector
                .commands
                .iter()
                .filter_map(|it| it.strip_prefix(sign));
            names.any(custom::is_valid_name)
        };
        let added = self.commands.strip_prefix(&other.commands[..]);
        added.is_some_and(|rules| rules.iter().all(|it| it.starts_with('+')))
            || self.commands == ["+@all"]
            || !has_rule(self, '-') && !has_rule(other, '+')
    }
}

impl KeyPattern {
    fn includes(&self, other: &KeyPattern) -> bool {
        (self.pattern == "*" || self.pattern == other.pattern) && self.access.includes(other.access)
    }
}

impl Access {
    pub(super) fn includes(self, other: Access) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}
