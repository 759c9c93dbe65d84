//! Redis ACL rules, such as `+get -@dangerous ~cache:* %R~shared:* &news.*`.
//!
//! Rules are applied in order, as by ACL SETUSER, starting with nothing allowed. Rules in
//! parentheses form additional selectors. A request is allowed if any one selector permits its
//! command, all its keys and all its channels.
//!
//! `keyspace=NAME` is an rkv extension that restricts the user to the named keyspaces.

mod account;
mod inclusion;
mod modifiers;
mod unserved;

use std::fmt::Write as _;

use bytes::Bytes;

use crate::glob::matches;
use crate::{CommandError, Reply, Spec, custom, table};

pub use account::{Account, PasswordHash};
pub use modifiers::HashFn;

/// The keyspace that stores function libraries. No client can access it directly, because writing
/// to it would bypass the permissions of FUNCTION LOAD.
pub const FUNCTIONS_KEYSPACE: &str = "redis-functions";

/// Redis's error text for an unknown name in a rule.
const UNKNOWN: &str = "Unknown command or category name in ACL";

/// The explanation of [`Denied::NotAdministrator`].
const ONLY_ADMINS: &str = ": only a user without restrictions (~* &* +@all) may change users";

/// A user's credentials and permissions, parsed from ACL rules.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct User {
    /// The user's permissions.
    pub rules: Rules,
    /// `>password`: any one of these authenticates the user.
    pub passwords: Vec<String>,
    /// `#hash`: hashes of additional passwords.
    pub password_hashes: Vec<PasswordHash>,
    /// `nopass`: every password is accepted.
    pub needs_no_password: bool,
    /// `off`: the user cannot authenticate.
    pub is_off: bool,
}

/// A user's permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// Never empty. The first selector holds the rules outside parentheses.
    selectors: Vec<Selector>,
    /// The keyspaces that the user may access. Empty means all.
    keyspaces: Vec<String>,
}

/// A set of rules that must permit a request as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Selector {
    /// Whether each command is allowed, by command index.
    allows: Vec<bool>,
    /// `+select|1`: commands, by index, that are allowed with a specific first argument.
    first_args: Vec<(usize, String)>,
    /// The command rules still in effect, in their original order.
    commands: Vec<String>,
    keys: Vec<KeyPattern>,
    channels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    pattern: String,
    access: Access,
}

/// How a command accesses the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Access {
    reads: bool,
    writes: bool,
}

impl Access {
    fn of(key_flags: &[&str]) -> Access {
        let has = |flag| key_flags.contains(&flag);
        Access {
            reads: has("access"),
            writes: has("insert") || has("update") || has("delete"),
        }
    }
}

/// The reason that a request was denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// The command does not exist.
    Unknown(CommandError),
    /// The user may not run this command.
    Command(&'static str),
    /// The command changes users, and the user has restrictions that it could lift that way.
    NotAdministrator(&'static str),
    /// The user may not access this key.
    Key(Bytes),
    /// The user may not access this channel.
    Channel(Bytes),
    /// The user may not access this keyspace.
    Keyspace(String),
}

impl Denied {
    /// Returns the error reply for a client, worded as in Redis.
    pub fn reply(&self) -> Reply {
        let text = match self {
            Denied::Unknown(error) => return error.clone().into(),
            Denied::Command(name) => format!("run the '{name}' command"),
            Denied::NotAdministrator(name) => format!("run the '{name}' command{ONLY_ADMINS}"),
            Denied::Key(_) => "access one of the keys used as arguments".to_owned(),
            Denied::Channel(_) => "access one of the channels used as arguments".to_owned(),
            Denied::Keyspace(name) => format!("access the keyspace '{name}'"),
        };
        Reply::error(format!("NOPERM this user has no permissions to {text}"))
    }

    /// Returns the error reply for a script.
    pub fn reply_to_script(&self) -> Reply {
        let text = match self {
            Denied::Unknown(error) => return error.clone().into(),
            Denied::Command(_) | Denied::NotAdministrator(_) => "run this command or subcommand",
            Denied::Key(_) | Denied::Keyspace(_) => {
                "access at least one of the keys mentioned in the command arguments"
            }
            Denied::Channel(_) => "publish to the channel mentioned in the command",
        };
        Reply::error(format!("ERR The user executing the script can't {text}"))
    }

    /// Returns the reply of ACL DRYRUN.
    pub fn dry_run(&self) -> Reply {
        let text_of = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        let text = match self {
            Denied::Unknown(error) => return error.clone().into(),
            Denied::Command(name) => format!("run the '{name}' command"),
            Denied::NotAdministrator(name) => format!("run the '{name}' command{ONLY_ADMINS}"),
            Denied::Key(key) => format!("access the '{}' key", text_of(key)),
            Denied::Channel(channel) => format!("access the '{}' channel", text_of(channel)),
            Denied::Keyspace(name) => format!("access the keyspace '{name}'"),
        };
        Reply::bulk(format!("This user has no permissions to {text}"))
    }

    /// Returns the `reason` and `object` fields of the ACL LOG entry.
    pub fn logged(&self) -> (&'static str, Bytes) {
        match self {
            Denied::Unknown(_) => ("command", Bytes::new()),
            Denied::Command(name) | Denied::NotAdministrator(name) => {
                ("command", Bytes::from_static(name.as_bytes()))
            }
            Denied::Key(key) => ("key", key.clone()),
            Denied::Channel(channel) => ("channel", channel.clone()),
            Denied::Keyspace(name) => ("keyspace", name.clone().into()),
        }
    }

    /// Ranks denials: Redis reports the one from the selector that passed the most checks.
    fn weight(&self) -> u8 {
        match self {
            Denied::Unknown(_) | Denied::Keyspace(_) => 0,
            Denied::Command(_) | Denied::NotAdministrator(_) => 1,
            Denied::Key(_) => 2,
            Denied::Channel(_) => 3,
        }
    }
}

impl Default for Rules {
    fn default() -> Rules {
        Rules {
            selectors: vec![Selector::default()],
            keyspaces: Vec::new(),
        }
    }
}

impl User {
    /// Parses rules. The error identifies the invalid rule without quoting a password.
    pub fn parse(text: &str) -> Result<User, String> {
        let mut user = User::default();
        let mut selector: Option<Selector> = None;
        for (position, word) in (1..).zip(text.split_whitespace()) {
            let mut rule = word;
            if let Some(first) = word.strip_prefix('(').filter(|_| selector.is_none()) {
                (rule, selector) = (first, Some(Selector::default()));
            }
            let result = match (&mut selector, rule.strip_suffix(')')) {
                (None, _) => user.apply(rule),
                (Some(_), None) if rule.is_empty() => Ok(()),
                (Some(open), None) => open.apply(rule),
                (Some(open), Some(last)) => {
                    let result = if last.is_empty() {
                        Ok(())
                    } else {
                        open.apply(last)
                    };
                    user.rules.selectors.extend(selector.take());
                    result
                }
            };
            // Any other word may be a password.
            result.map_err(|reason| match rule.starts_with(['+', '-', '~', '%', '&']) {
                true => format!("'{rule}': {reason}"),
                false => format!("word {position} of the rules: {reason}"),
            })?;
        }
        match selector {
            Some(_) => Err("a parenthesis is not closed".to_owned()),
            None => Ok(user),
        }
    }

    /// Returns whether the rules give a password or a password hash.
    pub fn has_password(&self) -> bool {
        !self.passwords.is_empty() || !self.password_hashes.is_empty()
    }

    fn apply(&mut self, rule: &str) -> Result<(), String> {
        let keyword = rule.to_ascii_lowercase();
        match (keyword.as_str(), rule.split_at_checked(1)) {
            ("on", _) => self.is_off = false,
            ("off", _) => self.is_off = true,
            ("nopass" | "resetpass", _) => {
                self.needs_no_password = keyword == "nopass";
                self.passwords.clear();
                self.password_hashes.clear();
            }
            ("reset", _) => *self = User::default(),
            ("clearselectors", _) => self.rules.selectors.truncate(1),
            ("sanitize-payload" | "skip-sanitize-payload", _) => {}
            (_, Some((">", password))) => {
                self.needs_no_password = false;
                self.passwords.push(password.to_owned());
            }
            (_, Some(("#", digits))) => {
                self.needs_no_password = false;
                let hash = parse_hash(digits)?;
                if !self.password_hashes.contains(&hash) {
                    self.password_hashes.push(hash);
                }
            }
            (_, Some(("<", password))) => remove(&mut self.passwords, &password.to_owned())?,
            (_, Some(("!", digits))) => remove(&mut self.password_hashes, &parse_hash(digits)?)?,
            _ if keyword.starts_with("keyspace=") => {
                let names = rule["keyspace=".len()..].split(',');
                self.rules.keyspaces.extend(names.map(str::to_owned));
            }
            _ => self.rules.selectors[0].apply(rule)?,
        }
        Ok(())
    }
}

/// Formats bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_hash(digits: &str) -> Result<PasswordHash, String> {
    let byte = |pair: &[u8]| {
        let digit = |at| char::from(*pair.get(at)?).to_digit(16);
        u8::try_from(digit(0)? * 16 + digit(1)?).ok()
    };
    let bytes: Option<Vec<u8>> = digits.as_bytes().chunks(2).map(byte).collect();
    let hash = bytes.and_then(|bytes| bytes.try_into().ok());
    hash.ok_or_else(|| "a password hash must have 64 hexadecimal digits".to_owned())
}

fn remove<T: PartialEq>(passwords: &mut Vec<T>, password: &T) -> Result<(), String> {
    if !passwords.contains(password) {
        return Err("the password to remove was not given before in the same form".to_owned());
    }
    passwords.retain(|it| it != password);
    Ok(())
}

/// If `channel` carries keyspace events, returns what follows the `@`: the database number first.
pub fn event_channel_suffix(channel: &[u8]) -> Option<&[u8]> {
    let prefixes = [b"__keyspace@", b"__keyevent@"];
    prefixes.iter().find_map(|it| channel.strip_prefix(*it))
}

/// Splits `select|1` into the command's index and the argument. Returns `None` unless the command
/// exists and has no subcommands.
fn with_first_arg(text: &str) -> Option<(usize, String)> {
    let (name, arg) = text.split_once('|')?;
    let spec = table::command(name.as_bytes())?;
    (spec.subcommands().is_empty() && !arg.is_empty()).then(|| (spec.name.index(), arg.to_owned()))
}

/// Returns whether `key`, an element of `args`, directly follows STORE.
fn is_stored(args: &[Bytes], key: &Bytes) -> bool {
    let mut pairs = args.windows(2);
    pairs.any(|pair| std::ptr::eq(&pair[1], key) && pair[0].eq_ignore_ascii_case(b"store"))
}

impl Selector {
    fn apply(&mut self, rule: &str) -> Result<(), String> {
        let both = Access {
            reads: true,
            writes: true,
        };
        match rule.to_ascii_lowercase().as_str() {
            "allcommands" => self.command("+", "@all"),
            "nocommands" => self.command("-", "@all"),
            "allkeys" => self.key("*", both),
            "resetkeys" => {
                self.keys.clear();
                Ok(())
            }
            "allchannels" => self.channel("*"),
            "resetchannels" => {
                self.channels.clear();
                Ok(())
            }
            _ => match rule.split_at_checked(1) {
                Some((sign @ ("+" | "-"), name)) => self.command(sign, name),
                Some(("~", pattern)) => self.key(pattern, both),
                Some(("&", pattern)) => self.channel(pattern),
                Some(("%", rest)) => {
                    let (access, pattern) = rest.split_once('~').ok_or("Syntax error")?;
                    let (reads, writes) = match access.to_ascii_lowercase().as_str() {
                        "r" => (true, false),
                        "w" => (false, true),
                        "rw" | "wr" => (true, true),
                        _ => return Err("Syntax error".to_owned()),
                    };
                    let access = Access { reads, writes };
                    self.key(pattern, access)
                }
                _ => Err("Syntax error".to_owned()),
            },
        }
    }

    /// Applies `+name`, `-name`, `+@category` or `-@category`.
    fn command(&mut self, sign: &str, name: &str) -> Result<(), String> {
        let name = name.to_ascii_lowercase();
        self.allows.resize(table::all().count(), false);
        let is_named = |spec: &&Spec| match name.strip_prefix('@') {
            Some(category) => category == "all" || spec.is_in_category(category.as_bytes()),
            None => spec.text == name || spec.text.split('|').next() == Some(&name),
        };
        let named = Vec::from_iter(table::all().filter(is_named).map(|spec| spec.name.index()));
        if name == "@all" {
            // `@all` overrides every earlier command rule.
            self.commands.clear();
        }
        if named.is_empty() && !unserved::contains(&name) && !custom::is_valid_name(&name) {
            let first_arg = with_first_arg(&name).filter(|_| sign == "+");
            let first_arg = first_arg.ok_or(UNKNOWN)?;
            self.first_args.retain(|existing| *existing != first_arg);
            self.first_args.push(first_arg);
        }
        self.first_args.retain(|(at, _)| !named.contains(at));
        for at in named {
            self.allows[at] = sign == "+";
        }
        // The rule overrides earlier ones for the same name and for its subcommands.
        self.commands.retain(|rule| {
            let rest = rule[1..].strip_prefix(name.as_str());
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        self.commands.push(format!("{sign}{name}"));
        Ok(())
    }

    fn key(&mut self, pattern: &str, access: Access) -> Result<(), String> {
        match self.keys.iter_mut().find(|it| it.pattern == pattern) {
            Some(existing) => {
                existing.access.reads |= access.reads;
                existing.access.writes |= access.writes;
            }
            None => {
                let pattern = pattern.to_owned();
                self.keys.push(KeyPattern { pattern, access });
            }
        }
        if self.has_all_keys() {
            self.keys.retain(|it| it.pattern == "*");
        }
        Ok(())
    }

    fn channel(&mut self, pattern: &str) -> Result<(), String> {
        if self.channels.iter().all(|existing| existing != pattern) {
            self.channels.push(pattern.to_owned());
        }
        if self.has_all_channels() {
            self.channels.retain(|it| it == "*");
        }
        Ok(())
    }

    fn has_all_keys(&self) -> bool {
        let mut keys = self.keys.iter();
        keys.any(|it| it.pattern == "*" && it.access.reads && it.access.writes)
    }

    fn has_all_channels(&self) -> bool {
        self.channels.iter().any(|it| it == "*")
    }

    fn allows_command(&self, index: usize) -> bool {
        self.allows.get(index) == Some(&true)
    }

    /// A custom command has no index, so the last rule that covers it decides.
    fn allows_custom(&self, command: &Spec) -> bool {
        let covers = |rule: &&String| match rule[1..].strip_prefix('@') {
            Some(category) => category == "all" || command.is_in_category(category.as_bytes()),
            None => rule[1..] == *command.text,
        };
        self.commands
            .iter()
            .rfind(covers)
            .is_some_and(|rule| rule.starts_with('+'))
    }

    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.channels.iter().any(|existing| match is_pattern {
            // Like Redis, compare patterns literally instead of testing containment.
            true => existing == "*" || existing.as_bytes() == name,
            false => matches(existing.as_bytes(), name),
        })
    }

    fn check(&self, command: &Spec, args: &[Bytes], keys: &[&Bytes]) -> Result<(), Denied> {
        let at = command.name.index();
        let allows_first_arg = |(number, arg): &(usize, String)| {
            *number == at
                && args
                    .get(1)
                    .is_some_and(|it| it.eq_ignore_ascii_case(arg.as_bytes()))
        };
        let is_allowed = self.allows_command(at)
            || self.first_args.iter().any(allows_first_arg)
            || command.is_custom() && self.allows_custom(command);
        if !command.is_free_of_auth() && !is_allowed {
            return Err(Denied::Command(command.text));
        }
        for (number, key) in keys.iter().enumerate() {
            let is_allowed = match command.text {
                // A BY or GET pattern can read any key, so Redis requires read access to all.
                "sort" | "sort_ro" if number > 0 && !is_stored(args, key) => self.reads_all(),
                _ => {
                    let access = Access::of(command.key_flags(args, number));
                    self.keys.iter().any(|it| it.allows(key, access))
                }
            };
            if !is_allowed {
                return Err(Denied::Key(Bytes::clone(key)));
            }
        }
        let (channels, are_patterns) = match command.text {
            "publish" | "spublish" => (&args[1..args.len().min(2)], false),
            "subscribe" | "ssubscribe" => (&args[1..], false),
            "psubscribe" => (&args[1..], true),
            _ => (&[][..], false),
        };
        let is_allowed = |channel: &Bytes| self.allows_channel(channel, are_patterns);
        match channels.iter().find(|channel| !is_allowed(channel)) {
            Some(channel) => Err(Denied::Channel(channel.clone())),
            None => Ok(()),
        }
    }

    fn reads_all(&self) -> bool {
        let mut keys = self.keys.iter();
        keys.any(|it| it.pattern == "*" && it.access.reads)
    }

    fn keys_text(&self) -> String {
        let texts = self.keys.iter().map(|it| {
            let (pattern, access) = (&it.pattern, it.access);
            match (access.reads, access.writes) {
                (true, true) => format!("~{pattern}"),
                (true, false) => format!("%R~{pattern}"),
                _ => format!("%W~{pattern}"),
            }
        });
        texts.collect::<Vec<_>>().join(" ")
    }

    fn channels_text(&self) -> String {
        let texts = self.channels.iter().map(|it| format!("&{it}"));
        texts.collect::<Vec<_>>().join(" ")
    }

    fn commands_text(&self) -> String {
        match self.commands.first().map(String::as_str) {
            Some("+@all" | "-@all") => self.commands.join(" "),
            Some(_) => format!("-@all {}", self.commands.join(" ")),
            None => "-@all".to_owned(),
        }
    }

    /// Formats the selector's rules as in ACL LIST.
    fn text(&self) -> String {
        let mut text = self.keys_text();
        let space = if text.is_empty() { "" } else { " " };
        let channels = match self.channels_text().as_str() {
            "&*" => "&*".to_owned(),
            "" => "resetchannels".to_owned(),
            some => format!("resetchannels {some}"),
        };
        let _ = write!(text, "{space}{channels} {}", self.commands_text());
        text
    }

    /// Returns the selector's fields for ACL GETUSER.
    fn described(&self) -> Vec<(Reply, Reply)> {
        let texts = [
            ("commands", self.commands_text()),
            ("keys", self.keys_text()),
            ("channels", self.channels_text()),
        ];
        let texts = texts.map(|(name, text)| (Reply::bulk(name), Reply::bulk(text)));
        texts.into()
    }
}

impl KeyPattern {
    fn allows(&self, key: &[u8], access: Access) -> bool {
        self.access.includes(access) && matches(self.pattern.as_bytes(), key)
    }
}

impl Rules {
    /// Returns unrestricted permissions, the default for a user without rules.
    pub fn everything() -> Rules {
        let mut user = User::default();
        for rule in ["allkeys", "allchannels", "allcommands"] {
            user.apply(rule).expect("the built-in rules are valid");
        }
        user.rules
    }

    /// Checks that the rules permit a request. `keys` are its keys, in argument order.
    pub fn check(&self, args: &[Bytes], keys: &[&Bytes]) -> Result<(), Denied> {
        // An unknown command must not be allowed merely because no rule covers it.
        let command = table::resolve(args).map_err(Denied::Unknown)?;
        self.check_command(command, args, keys)
    }

    /// Checks that the rules permit a request that may read and write every key.
    pub fn check_all_keys(&self, args: &[Bytes]) -> Result<(), Denied> {
        self.check(args, &[])?;
        let command = table::resolve(args).map_err(Denied::Unknown)?;
        let mut selectors = self.selectors.iter();
        match selectors.any(|it| it.has_all_keys() && it.check(command, args, &[]).is_ok()) {
            true => Ok(()),
            false => Err(Denied::Key(Bytes::from_static(b"*"))),
        }
    }

    /// Like [`Rules::check`], for a command that has already been looked up.
    pub fn check_command(
        &self,
        command: &Spec,
        args: &[Bytes],
        keys: &[&Bytes],
    ) -> Result<(), Denied> {
        // Subscribers could not tell such a message from an event of another keyspace.
        if self.has_keyspaces()
            && command.text == "publish"
            && let Some(channel) = args.get(1).filter(|it| event_channel_suffix(it).is_some())
        {
            return Err(Denied::Channel(channel.clone()));
        }
        let mut denied: Option<Denied> = None;
        for selector in &self.selectors {
            match selector.check(command, args, keys) {
                Ok(()) if inclusion::changes_users(command, args) && !self.is_administrator() => {
                    return Err(Denied::NotAdministrator(command.text));
                }
                Ok(()) => return Ok(()),
                Err(denial)
                    if denied
                        .as_ref()
                        .is_none_or(|it| it.weight() < denial.weight()) =>
                {
                    denied = Some(denial);
                }
                Err(_) => {}
            }
        }
        denied.map_or(Ok(()), Err)
    }

    /// Returns whether any selector grants read access to the key, whatever its commands.
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        let mut patterns = self.selectors.iter().flat_map(|it| &it.keys);
        patterns.any(|it| it.access.reads && matches(it.pattern.as_bytes(), key))
    }

    /// Returns whether any selector grants access to the channel, or to the pattern of PSUBSCRIBE.
    pub fn may_access_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|it| it.allows_channel(name, is_pattern))
    }

    /// Checks that the user may access the named keyspace.
    pub fn check_keyspace(&self, name: &str) -> Result<(), Denied> {
        let allows_all = self.keyspaces.is_empty() && name != FUNCTIONS_KEYSPACE;
        match allows_all || self.keyspaces.iter().any(|it| it == name) {
            true => Ok(()),
            false => Err(Denied::Keyspace(name.to_owned())),
        }
    }

    /// Returns whether the user is restricted to specific keyspaces.
    pub fn has_keyspaces(&self) -> bool {
        !self.keyspaces.is_empty()
    }

    /// Returns whether a request accesses the contents of a keyspace.
    pub fn is_about_keys(args: &[Bytes]) -> bool {
        table::resolve(args).is_ok_and(Spec::is_about_keys)
    }

    /// Formats the rules in the syntax that [`User::parse`] accepts.
    pub fn text(&self) -> String {
        let mut text = self.selectors[0].text();
        for selector in &self.selectors[1..] {
            let _ = write!(text, " ({})", selector.text());
        }
        for keyspace in &self.keyspaces {
            let _ = write!(text, " keyspace={keyspace}");
        }
        text
    }

    /// Returns the permission fields for ACL GETUSER.
    pub fn described(&self) -> Vec<(Reply, Reply)> {
        let mut fields = self.selectors[0].described();
        let others = self.selectors[1..].iter();
        let others = others.map(|selector| Reply::Map(selector.described()));
        fields.push((Reply::bulk("selectors"), Reply::Array(others.collect())));
        if !self.keyspaces.is_empty() {
            let keyspaces = Reply::bulks(self.keyspaces.clone());
            fields.push((Reply::bulk("keyspaces"), keyspaces));
        }
        fields
    }
}

/// Returns all distinct ACL categories, including those of commands that only Raft keyspaces
/// serve.
pub fn categories() -> Vec<&'static str> {
    let mut distinct: Vec<&str> = Vec::new();
    for category in table::all().flat_map(|it| it.categories) {
        let category = &category[1..];
        if !distinct.contains(&category) {
            distinct.push(category);
        }
    }
    distinct
}

/// Returns the commands in a category, or `None` if the category does not exist.
pub fn commands_of(category: &[u8]) -> Option<Vec<&'static str>> {
    let commands = table::all().filter(|spec| spec.is_in_category(category));
    let commands = Vec::from_iter(commands.map(|spec| spec.text));
    (!commands.is_empty()).then_some(commands)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    /// Simulates ACL DRYRUN, treating arguments that start with `k:` as keys. The expected results
    /// come from redis-server 7.0.15.
    fn dry_run(rules: &str, line: &str) -> String {
        let user = User::parse(rules).unwrap();
        let request = request(line);
        let keys: Vec<&Bytes> = request
            .args
            .iter()
            .filter(|arg| arg.starts_with(b"k:"))
            .collect();
        match user.rules.check(&request.args, &keys) {
            Ok(()) => "OK".to_owned(),
            Err(denied) => match denied.dry_run() {
                Reply::Bulk(text) => String::from_utf8_lossy(&text)
                    .trim_start_matches("This user has no permissions to ")
                    .to_owned(),
                other => panic!("{other:?}"),
            },
        }
    }

    #[test]
    fn permission_checks_match_redis() {
        let ann = "~k:a* %R~k:r* %W~k:w* &news.* +get +set +incr +@hash -hdel +config|get +publish +subscribe +psubscribe +copy +sort \
                   (+getdel ~k:n)";
        for (line, expected) in [
            ("get k:a1", "OK"),
            ("get k:x", "access the 'k:x' key"),
            ("get k:r", "OK"),
            ("set k:r 1", "access the 'k:r' key"),
            ("set k:w 1", "OK"),
            ("set k:w 1 get", "access the 'k:w' key"),
            ("incr k:w", "access the 'k:w' key"),
            ("sort k:r store k:w", "OK"),
            ("sort k:r by k:a*", "access the 'k:a*' key"),
            ("copy k:r k:w", "OK"),
            ("copy k:w k:r", "access the 'k:w' key"),
            ("hget k:a f", "OK"),
            ("hdel k:a f", "run the 'hdel' command"),
            ("config get port", "OK"),
            ("config set port 1", "run the 'config|set' command"),
            ("getdel k:n", "OK"),
            ("getdel k:a", "access the 'k:a' key"),
            ("get k:n", "access the 'k:n' key"),
            ("publish news.a x", "OK"),
            ("publish other x", "access the 'other' channel"),
            ("subscribe news.a other", "access the 'other' channel"),
            ("psubscribe news.*", "OK"),
            ("psubscribe news.a*", "access the 'news.a*' channel"),
            ("auth a b", "OK"),
            ("ping", "run the 'ping' command"),
        ] {
            assert_eq!(dry_run(ann, line), expected, "{line}");
        }
        let operator = "allkeys allchannels +@all -@dangerous";
        assert_eq!(dry_run(operator, "lpush k:a 1"), "OK");
        let refused = dry_run(operator, "flushall");
        assert_eq!(refused, "run the 'flushall' command");
        assert_eq!(dry_run("", "get k:a"), "run the 'get' command");
    }

    #[test]
    fn rules_round_trip_through_text() {
        for (rules, expected) in [
            ("", "resetchannels -@all"),
            ("allkeys allcommands allchannels", "~* &* +@all"),
            ("+get -get +get ~a ~a &x", "~a resetchannels &x -@all +get"),
            ("-@all +@READ -get", "resetchannels -@all +@read -get"),
            (
                "+@all ~b (%R~c +get) keyspace=orders,default",
                "~b resetchannels +@all (%R~c resetchannels -@all +get) keyspace=orders keyspace=default",
            ),
        ] {
            let user = User::parse(rules).unwrap();
            assert_eq!(user.rules.text(), expected);
            assert_eq!(User::parse(expected).unwrap().rules.text(), expected);
        }
        for wrong in [
            "foo",
            "+nosuch",
            "+@nosuch",
            "%X~a",
            "%~a",
            "(+get ~a",
            "#abc",
            "+client|nosuch",
            "(foo)",
        ] {
            assert!(User::parse(wrong).is_err(), "{wrong}");
        }
        let user = User::parse("on >one >two off").unwrap();
        assert_eq!((user.passwords.len(), user.is_off), (2, true));
        assert!(User::parse(">one nopass").unwrap().passwords.is_empty());
        assert_eq!(Rules::everything().text(), "~* &* +@all");
        let limited = User::parse("+@all keyspace=orders").unwrap().rules;
        assert!(limited.check_keyspace("orders").is_ok());
        assert!(limited.check_keyspace("default").is_err());
        assert!(Rules::everything().check_keyspace("default").is_ok());
    }

    #[test]
    fn rules_are_parsed_as_redis_writes_them() {
        for (rules, line, expected) in [
            ("ON ALLKEYS AllCommands", "get k:a", "OK"),
            ("+incr %WR~k:*", "incr k:a", "OK"),
            ("(~k:(a)b +get) +ping", "get k:(a)b", "OK"),
            ("( ~k:a +get )", "get k:a", "OK"),
            ("+@all -client|pause +acl|setuser", "ping", "OK"),
            ("+select|1", "select 1", "OK"),
            ("+select|1", "select 0", "run the 'select' command"),
            (
                "+select|1 -@connection",
                "select 1",
                "run the 'select' command",
            ),
        ] {
            assert_eq!(dry_run(rules, line), expected, "{rules}");
            // Scripts receive the rules in this form.
            let text = User::parse(rules).unwrap().rules.text();
            assert_eq!(dry_run(&text, line), expected, "{text}");
        }
        assert!(User::parse("+@all -select|1").is_err());
    }

    #[test]
    fn passwords_and_hashes_are_added_and_removed() {
        let (one, two) = ("0a".repeat(32), "Ff".repeat(32));
        let user = User::parse(&format!("nopass #{one} #{two} !{one} >a >b <a")).unwrap();
        assert_eq!(user.password_hashes, [[0xff; 32]]);
        assert_eq!(user.passwords, ["b"]);
        assert!(!user.needs_no_password);
        assert!(
            !User::parse(&format!("#{one} RESETPASS"))
                .unwrap()
                .has_password()
        );
        for invalid in [
            format!("#{one}0"),
            format!("!{one}"),
            "#".to_owned() + &"+a".repeat(32),
        ] {
            assert!(User::parse(&invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parse_errors_do_not_quote_passwords() {
        for rules in [
            "(+get >hunter2",
            "(>hunter2 +get)",
            "<hunter2",
            "#hunter2",
            "hunter2",
        ] {
            let error = User::parse(rules).err().unwrap();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn categories_match_redis() {
        let mut all = categories();
        all.sort_unstable();
        let redis = "admin bitmap blocking connection dangerous fast geo hash hyperloglog keyspace list pubsub read scripting set \
                     slow sortedset stream string transaction write";
        assert_eq!(all.join(" "), redis);
        assert!(commands_of(b"LIST").unwrap().contains(&"lpush"));
        assert_eq!(commands_of(b"nosuch"), None);
    }
}
