//! Builds the replies of COMMAND from the command table.
//!
//! The format is that of Redis 7: each row has ten fields, and RESP3 clients receive sets and maps
//! wherever Redis sends them.

use bytes::Bytes;

use crate::command::{Keys, Spec};
use crate::glob::matches_ignoring_case;
use crate::table::{self, all, commands};
use crate::{CommandError, Name, Reply, Request, custom, integer};

/// COMMAND: returns a row for every command, including rejected ones.
pub fn table() -> Reply {
    rows(&[], MovableKeys::FirstArgument)
}

/// COMMAND COUNT: returns the number of commands, excluding subcommands.
pub fn count() -> Reply {
    Reply::count(commands().count())
}

/// COMMAND INFO: returns the row for each name, or null for an unknown name. Returns all rows if
/// `names` is empty.
pub fn info(names: &[Bytes]) -> Reply {
    rows(names, MovableKeys::FirstArgument)
}

/// How COMMAND reports keys whose positions depend on other arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovableKeys {
    /// The first argument stands in for them. Any node serves any key, so this spares cluster
    /// clients a COMMAND GETKEYS for each request, and their own check that the keys share a slot.
    FirstArgument,
    /// With the flag `movablekeys`, as in Redis.
    Flagged,
}

/// Like [`info`], with a choice of how movable keys are reported.
pub fn rows(names: &[Bytes], movable: MovableKeys) -> Reply {
    rows_with(&[], names, movable)
}

fn find(custom: &[&'static Spec], name: &[u8]) -> Option<&'static Spec> {
    table::get(name).or_else(|| custom::find(custom, name))
}

/// Like [`rows`], for a node with `custom` commands.
pub fn rows_with(custom: &[&'static Spec], names: &[Bytes], movable: MovableKeys) -> Reply {
    let row = |spec| row(spec, movable);
    if names.is_empty() {
        return Reply::Array(commands().chain(custom.iter().copied()).map(row).collect());
    }
    let row_of = |name: &Bytes| find(custom, name).map_or(Reply::Null, row);
    Reply::Array(names.iter().map(row_of).collect())
}

/// COMMAND DOCS: returns a map from name to documentation, skipping the names that no keyspace
/// serves. Covers all commands if `names` is empty.
pub fn docs(names: &[Bytes]) -> Reply {
    docs_with(&[], names)
}

/// Like [`docs`], for a node with `custom` commands.
pub fn docs_with(custom: &[&'static Spec], names: &[Bytes]) -> Reply {
    let specs: Vec<&Spec> = match names {
        [] => commands().chain(custom.iter().copied()).collect(),
        names => names.iter().filter_map(|name| find(custom, name)).collect(),
    };
    let served = specs.into_iter().filter(|spec| spec.is_served());
    Reply::fields(served.map(|spec| (spec.text, documentation(spec))))
}

/// The FILTERBY option of COMMAND LIST.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListFilter {
    /// No filter.
    None,
    /// The commands of a module. Always empty, because rkv has no modules.
    Module,
    /// Commands and subcommands in an ACL category.
    Category(Bytes),
    /// Commands and subcommands that match a glob pattern.
    Pattern(Bytes),
}

impl ListFilter {
    /// Parses the arguments of COMMAND LIST.
    pub fn parse(args: &[Bytes]) -> Result<ListFilter, CommandError> {
        let (kind, value) = match args {
            [] => return Ok(ListFilter::None),
            [option, kind, value] if option.eq_ignore_ascii_case(b"FILTERBY") => (kind, value),
            _ => return Err(CommandError::Syntax),
        };
        let is = |text: &str| kind.eq_ignore_ascii_case(text.as_bytes());
        if is("MODULE") {
            Ok(ListFilter::Module)
        } else if is("ACLCAT") {
            Ok(ListFilter::Category(value.clone()))
        } else if is("PATTERN") {
            Ok(ListFilter::Pattern(value.clone()))
        } else {
            Err(CommandError::Syntax)
        }
    }
}

/// COMMAND LIST: returns the names that pass `filter`.
pub fn list(filter: &ListFilter) -> Reply {
    list_with(&[], filter)
}

/// Like [`list`], for a node with `custom` commands.
pub fn list_with(custom: &[&'static Spec], filter: &ListFilter) -> Reply {
    let passes = |spec: &&Spec| match filter {
        ListFilter::None => true,
        ListFilter::Module => false,
        ListFilter::Category(category) => spec.is_in_category(category),
        ListFilter::Pattern(pattern) => matches_ignoring_case(pattern, spec.text.as_bytes()),
    };
    let specs = all().chain(custom.iter().copied());
    Reply::bulks(specs.filter(passes).map(|spec| spec.text))
}

/// COMMAND GETKEYS: returns the keys among the arguments of `command`.
pub fn get_keys(command: &Request) -> Result<Reply, CommandError> {
    get_keys_with(&[], command)
}

/// Like [`get_keys`], for a node with `custom` commands.
pub fn get_keys_with(custom: &[&'static Spec], command: &Request) -> Result<Reply, CommandError> {
    describe_keys(custom, command, |key, _| key)
}

/// COMMAND GETKEYSANDFLAGS: returns each key with its access flags.
pub fn get_keys_and_flags(command: &Request) -> Result<Reply, CommandError> {
    get_keys_and_flags_with(&[], command)
}

/// Like [`get_keys_and_flags`], for a node with `custom` commands.
pub fn get_keys_and_flags_with(
    custom: &[&'static Spec],
    command: &Request,
) -> Result<Reply, CommandError> {
    describe_keys(custom, command, |key, flags| {
        Reply::Array(vec![key, simple_set(flags)])
    })
}

fn describe_keys(
    custom: &[&'static Spec],
    command: &Request,
    describe: fn(Reply, &'static [&'static str]) -> Reply,
) -> Result<Reply, CommandError> {
    let args = &command.args;
    let spec = custom::resolve(custom, args).map_err(|_| CommandError::NotACommand)?;
    if spec.keys.is_none() {
        return Err(CommandError::NoKeys);
    }
    if !spec.takes(args.len()) {
        return Err(CommandError::GetKeysArity);
    }
    let keys = spec.layout.named_keys_of(args);
    if spec.group == "scripting" {
        // A script may have no keys. As in Redis, it has none if the count is too large.
        if integer::parse(&args[2]) != keys.len().try_into().ok() {
            return Ok(Reply::EMPTY);
        }
    } else if keys.is_empty() && spec.layout.range().is_some() {
        return Err(CommandError::NoKeys);
    } else if keys.is_empty() {
        return Ok(Reply::error("ERR Invalid arguments specified for command"));
    }
    let describe = |(index, key): (usize, &Bytes)| {
        describe(Reply::Bulk(key.clone()), spec.key_flags(args, index))
    };
    Ok(Reply::Array(
        keys.into_iter().enumerate().map(describe).collect(),
    ))
}

/// Returns the keys of `request`, in argument order.
pub fn keys<'a>(spec: &Spec, request: &'a Request) -> impl Iterator<Item = &'a Bytes> {
    spec.layout.keys_of(&request.args).into_iter()
}

/// Returns the HELP reply, in Redis's format, for a container command or for the container of a
/// subcommand.
pub fn help(name: Name) -> Reply {
    let text = name.spec().text;
    let container = text.split('|').next().unwrap_or(text);
    let spec = Name::of(container).spec();
    let title = format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        spec.text.to_ascii_uppercase()
    );
    let mut lines = vec![title];
    if spec.takes(1) {
        lines.extend([
            "(no subcommand)".to_owned(),
            format!("    {}", spec.summary),
        ]);
    }
    for subcommand in spec.subcommands() {
        let name = subcommand.short_text().to_ascii_uppercase();
        lines.push(format!("{name} {}", subcommand.usage).trim_end().to_owned());
        lines.push(format!("    {}", subcommand.summary));
    }
    Reply::Array(lines.into_iter().map(Reply::simple).collect())
}

fn row(spec: &Spec, movable: MovableKeys) -> Reply {
    let flagged = spec.layout.movable_range();
    let flagged = flagged.filter(|_| movable == MovableKeys::Flagged);
    let fixed = spec.keys.map(|keys| (keys.first, keys.last, keys.step));
    let (first, last, step) = flagged.or(fixed).unwrap_or_default();
    let flags = spec.flags.iter().copied();
    let flags = flags.chain(flagged.map(|_| "movablekeys"));
    // Keys that one specification cannot describe get none; COMMAND GETKEYSANDFLAGS finds them.
    let is_uniform = spec.layout.range().is_some() && spec.other_access.is_empty();
    let keys = spec.keys.filter(|_| is_uniform);
    Reply::Array(vec![
        Reply::bulk(spec.text),
        Reply::Integer(spec.arity.into()),
        Reply::Set(flags.map(Reply::simple).collect()),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        simple_set(spec.categories),
        Reply::Set(spec.tips.iter().map(|tip| Reply::bulk(*tip)).collect()),
        Reply::Set(keys.iter().map(key_specification).collect()),
        match spec.subcommands() {
            [] => Reply::Set(Vec::new()),
            subcommands => Reply::Array(subcommands.iter().map(|it| row(it, movable)).collect()),
        },
    ])
}

fn simple_set(texts: &'static [&'static str]) -> Reply {
    Reply::Set(texts.iter().map(|text| Reply::simple(*text)).collect())
}

/// Builds a key specification: the first key's index, and the range relative to it.
fn key_specification(keys: &Keys) -> Reply {
    let begin = Reply::fields([
        ("type", Reply::bulk("index")),
        (
            "spec",
            Reply::fields([("index", Reply::Integer(keys.first.into()))]),
        ),
    ]);
    let last = match keys.last {
        last @ ..0 => last,
        last => last - keys.first,
    };
    let range = Reply::fields([
        ("lastkey", Reply::Integer(last.into())),
        ("keystep", Reply::Integer(keys.step.into())),
        ("limit", Reply::Integer(0)),
    ]);
    let find = Reply::fields([("type", Reply::bulk("range")), ("spec", range)]);
    let notes = keys.notes.map(|notes| ("notes", Reply::bulk(notes)));
    let rest = [
        ("flags", simple_set(keys.access)),
        ("begin_search", begin),
        ("find_keys", find),
    ];
    Reply::fields(notes.into_iter().chain(rest))
}

fn documentation(spec: &Spec) -> Reply {
    let texts = [
        ("summary", spec.summary),
        ("since", spec.since),
        ("group", spec.group),
    ];
    let texts = texts.map(|(name, text)| (name, Reply::bulk(text)));
    let subcommands = spec.subcommands().iter();
    let subcommands = Reply::fields(subcommands.map(|it| (it.text, documentation(it))));
    let subcommands = (!spec.subcommands().is_empty()).then_some(("subcommands", subcommands));
    Reply::fields(texts.into_iter().chain(subcommands))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::Protocol;
    use crate::command::tests::request;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.write(protocol, &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn rows_match_redis_byte_for_byte() {
        // Cluster clients parse these rows on connect. The bytes come from redis-server 7.0.15.
        let row = info(&["SET".into(), "nosuch".into()]);
        assert_eq!(
            written(&row, Protocol::Resp2),
            "*2\r\n*10\r\n$3\r\nset\r\n:-3\r\n*2\r\n+write\r\n+denyoom\r\n:1\r\n:1\r\n:1\r\n*3\r\n+@write\r\n+@string\r\n\
             +@slow\r\n*0\r\n*1\r\n*8\r\n$5\r\nnotes\r\n$48\r\nRW and ACCESS due to the optional `GET` argument\r\n$5\r\n\
             flags\r\n*4\r\n+RW\r\n+access\r\n+update\r\n+variable_flags\r\n$12\r\nbegin_search\r\n*4\r\n$4\r\ntype\r\n$5\r\n\
             index\r\n$4\r\nspec\r\n*2\r\n$5\r\nindex\r\n:1\r\n$9\r\nfind_keys\r\n*4\r\n$4\r\ntype\r\n$5\r\nrange\r\n$4\r\n\
             spec\r\n*6\r\n$7\r\nlastkey\r\n:0\r\n$7\r\nkeystep\r\n:1\r\n$5\r\nlimit\r\n:0\r\n*0\r\n$-1\r\n"
        );
        assert_eq!(
            written(&info(&["ping".into()]), Protocol::Resp3),
            "*1\r\n*10\r\n$4\r\nping\r\n:-1\r\n~1\r\n+fast\r\n:0\r\n:0\r\n:0\r\n~2\r\n+@fast\r\n+@connection\r\n~2\r\n$25\r\n\
             request_policy:all_shards\r\n$29\r\nresponse_policy:all_succeeded\r\n~0\r\n~0\r\n"
        );
    }

    #[test]
    fn movable_keys_are_flagged_on_request() {
        let row = |name: &'static str, movable| {
            written(&rows(&[name.into()], movable), Protocol::Resp2).replace("\r\n", " ")
        };
        for (name, expected) in [
            ("eval", "+movablekeys :0 :0 :0"),
            ("zunionstore", "+movablekeys :1 :1 :1"),
            ("migrate", "+movablekeys :3 :3 :1"),
            ("mset", "+denyoom :1 :-1 :2"),
        ] {
            assert!(row(name, MovableKeys::Flagged).contains(expected), "{name}");
        }
        let stand_in = row("eval", MovableKeys::FirstArgument);
        assert!(stand_in.contains("+no_mandatory_keys :1 :1 :1"));
    }

    #[test]
    fn getkeys_finds_the_keys_of_migrate() {
        let mut migrate = request("migrate host 1 k 0 5 AUTH2 keys keys KEYS a b");
        assert_eq!(get_keys(&migrate), Ok(Reply::bulks(["k"])));
        migrate.args[3] = Bytes::new();
        assert_eq!(get_keys(&migrate), Ok(Reply::bulks(["a", "b"])));
    }

    #[test]
    fn command_lists_every_row() {
        let Reply::Array(rows) = table() else {
            panic!("an array")
        };
        assert_eq!(count(), Reply::Integer(rows.len() as i64));
        assert!(
            rows.iter()
                .all(|row| matches!(row, Reply::Array(fields) if fields.len() == 10))
        );
        assert_eq!(table(), info(&[]));
        let Reply::Map(docs) = docs(&[]) else {
            panic!("a map")
        };
        let undocumented = commands().filter(|spec| !spec.is_served());
        assert_eq!(docs.len() + undocumented.count(), rows.len());
    }

    #[test]
    fn list_filters_names_and_help_lists_subcommands() {
        let list_of = |line: &str| list(&ListFilter::parse(&request(line).args).unwrap());
        assert_eq!(
            list_of("filterby pattern *|ID"),
            Reply::bulks(["client|id"])
        );
        assert_eq!(
            list_of("FILTERBY ACLCAT hyperloglog"),
            Reply::bulks(["pfadd", "pfcount", "pfmerge", "pfdebug", "pfselftest"])
        );
        assert_eq!(list_of("filterby module x"), Reply::EMPTY);
        assert_eq!(list_of("filterby pattern incrby"), Reply::bulks(["incrby"]));
        let Reply::Array(names) = list(&ListFilter::None) else {
            panic!("an array")
        };
        for name in ["get", "client|id", "incr"] {
            assert!(names.contains(&Reply::bulk(name)), "{name}");
        }
        assert_eq!(
            ListFilter::parse(&request("foo").args),
            Err(CommandError::Syntax)
        );
        let help = written(&help(Name::of("client")), Protocol::Resp2);
        assert!(help.contains("CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        assert!(help.contains("+SETNAME connection-name\r\n+    Names the connection.\r\n"));
    }

    #[test]
    fn getkeys_returns_key_arguments() {
        let of = |line: &str| get_keys(&request(line));
        assert_eq!(of("get a"), Ok(Reply::bulks(["a"])));
        assert_eq!(of("set a b EX 1"), Ok(Reply::bulks(["a"])));
        assert_eq!(of("del a b"), Ok(Reply::bulks(["a", "b"])));
        assert_eq!(of("mset a 1 b 2"), Ok(Reply::bulks(["a", "b"])));
        assert_eq!(of("blpop a b 0"), Ok(Reply::bulks(["a", "b"])));
        assert_eq!(of("xgroup create s g $"), Ok(Reply::bulks(["s"])));
        assert_eq!(of("eval x 1 a b"), Ok(Reply::bulks(["a"])));
        assert_eq!(of("eval x 3 a b"), Ok(Reply::EMPTY));
        assert_eq!(of("ping"), Err(CommandError::NoKeys));
        assert_eq!(of("echo a b"), Err(CommandError::NoKeys));
        assert_eq!(of("object encoding k"), Ok(Reply::bulks(["k"])));
        assert_eq!(of("get"), Err(CommandError::GetKeysArity));
        assert_eq!(of("foo a"), Err(CommandError::NotACommand));
    }
}
