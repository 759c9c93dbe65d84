//! Builds the replies of COMMAND from the command table.
//!
//! The format is that of Redis 7: each row has ten fields, and RESP3 clients receive sets and maps
//! wherever Redis sends them.

use bytes::Bytes;

use crate::command::{Keys, Spec, all, by_text, commands};
use crate::glob::matches_ignoring_case;
use crate::unsupported::{self, UnsupportedCommand};
use crate::{CommandError, Name, Reply, Request};

/// COMMAND: returns a row for every command, with the [`unsupported`] last.
pub fn table() -> Reply {
    let refused = unsupported::all().iter().map(refused_row);
    Reply::Array(commands().map(row).chain(refused).collect())
}

/// COMMAND COUNT: returns the number of commands, excluding subcommands.
pub fn count() -> Reply {
    let all = commands().count() + unsupported::all().len();
    Reply::Integer(i64::try_from(all).unwrap_or(i64::MAX))
}

/// COMMAND INFO: returns the row for each name, or null for an unknown name. Returns all rows if
/// `names` is empty.
pub fn info(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        return table();
    }
    Reply::Array(
        names
            .iter()
            .map(|name| match by_text(name) {
                Some(spec) => row(spec),
                None => unsupported::find(name).map_or(Reply::Null, refused_row),
            })
            .collect(),
    )
}

/// COMMAND DOCS: returns a map from name to documentation, skipping unknown names. Covers all
/// commands if `names` is empty.
pub fn docs(names: &[Bytes]) -> Reply {
    let entry = |spec: &Spec| (Reply::bulk(spec.text), documentation(spec));
    let refused = |row: &UnsupportedCommand| {
        let texts = [("summary", row.summary?), ("group", row.group)];
        let texts = texts.map(|(name, text)| (name, Reply::bulk(text)));
        Some((Reply::bulk(row.name), map(texts)))
    };
    Reply::Map(match names {
        [] => {
            let refused = unsupported::all().iter().filter_map(refused);
            commands().map(entry).chain(refused).collect()
        }
        names => {
            let one = |name: &Bytes| match by_text(name) {
                Some(spec) => Some(entry(spec)),
                None => unsupported::find(name).and_then(refused),
            };
            names.iter().filter_map(one).collect()
        }
    })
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
    let is_of = |category: &&str, wanted: &[u8]| {
        wanted.eq_ignore_ascii_case(category.trim_start_matches('@').as_bytes())
    };
    let specs: Vec<&Spec> = match filter {
        ListFilter::None => all().collect(),
        ListFilter::Module => Vec::new(),
        ListFilter::Category(wanted) => all()
            .filter(|spec| {
                spec.categories
                    .iter()
                    .any(|category| is_of(category, wanted))
            })
            .collect(),
        ListFilter::Pattern(pattern) => all()
            .filter(|spec| matches_ignoring_case(pattern, spec.text.as_bytes()))
            .collect(),
    };
    let refused = unsupported::all()
        .iter()
        .map(|row| row.name)
        .filter(|name| match filter {
            ListFilter::None => true,
            ListFilter::Module | ListFilter::Category(_) => false,
            ListFilter::Pattern(pattern) => matches_ignoring_case(pattern, name.as_bytes()),
        });
    Reply::bulks(specs.into_iter().map(|spec| spec.text).chain(refused))
}

/// COMMAND GETKEYS: returns the keys among the arguments of `command`.
pub fn get_keys(command: &Request) -> Result<Reply, CommandError> {
    let spec =
        crate::command::find_ignoring_arity(command).map_err(|_| CommandError::NotACommand)?;
    if spec.keys.is_none() {
        return Err(CommandError::NoKeys);
    }
    if !spec.takes(command.args.len()) {
        return Err(CommandError::GetKeysArity);
    }
    let keys: Vec<Bytes> = keys(spec, command).cloned().collect();
    if keys.is_empty() {
        Err(CommandError::NoKeys)
    } else {
        Ok(Reply::bulks(keys))
    }
}

/// COMMAND GETKEYSANDFLAGS: returns each key with its access flags.
pub fn get_keys_and_flags(command: &Request) -> Result<Reply, CommandError> {
    let Reply::Array(keys) = get_keys(command)? else {
        return Err(CommandError::NoKeys);
    };
    let access = access(crate::command::find(command)?, command);
    let row = |key| Reply::Array(vec![key, simple_set(access)]);
    Ok(Reply::Array(keys.into_iter().map(row).collect()))
}

/// Returns the access flags of a request's keys. For SET they depend on the GET option.
fn access(spec: &Spec, request: &Request) -> &'static [&'static str] {
    let gets = |arg: &Bytes| arg.eq_ignore_ascii_case(b"GET");
    match spec.keys {
        None => &[],
        Some(_) if spec.name == Name::SET => {
            if request.args.iter().skip(3).any(gets) {
                &["RW", "access", "update"]
            } else {
                &["OW", "update"]
            }
        }
        Some(keys) => keys.access,
    }
}

/// Returns the keys of `request`, in argument order.
pub fn keys<'a>(spec: &Spec, request: &'a Request) -> impl Iterator<Item = &'a Bytes> {
    let indexes = spec.keys.map_or(0..0, |keys| {
        let end = match usize::try_from(keys.last) {
            Ok(last) => last + 1,
            Err(_) => request.args.len(),
        };
        keys.first.unsigned_abs() as usize..end
    });
    let step = spec.keys.map_or(1, |keys| keys.step.unsigned_abs().max(1));
    indexes
        .step_by(step as usize)
        .filter_map(|index| request.args.get(index))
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
        let name = subcommand.own_text().to_ascii_uppercase();
        lines.push(format!("{name} {}", subcommand.usage).trim_end().to_owned());
        lines.push(format!("    {}", subcommand.summary));
    }
    Reply::Array(lines.into_iter().map(Reply::simple).collect())
}

fn row(spec: &Spec) -> Reply {
    let (first, last, step) = spec
        .keys
        .map_or((0, 0, 0), |keys| (keys.first, keys.last, keys.step));
    Reply::Array(vec![
        Reply::bulk(spec.text),
        Reply::Integer(spec.arity.into()),
        simple_set(spec.flags),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        simple_set(spec.categories),
        Reply::Set(spec.tips.iter().map(|tip| Reply::bulk(*tip)).collect()),
        Reply::Set(spec.keys.iter().map(key_specification).collect()),
        match spec.subcommands() {
            [] => Reply::Set(Vec::new()),
            subcommands => Reply::Array(subcommands.iter().map(row).collect()),
        },
    ])
}

/// Builds the row of an [`UnsupportedCommand`], with only the fields that a client needs to route
/// it.
fn refused_row(row: &UnsupportedCommand) -> Reply {
    let [first, last, step] = row.keys.map(|index| Reply::Integer(index.into()));
    let flags = row.flag.iter().map(|flag| Reply::simple(*flag));
    let none = || Reply::Set(Vec::new());
    Reply::Array(vec![
        Reply::bulk(row.name),
        Reply::Integer(row.arity.into()),
        Reply::Set(flags.collect()),
        first,
        last,
        step,
        none(),
        none(),
        none(),
        none(),
    ])
}

fn simple_set(texts: &'static [&'static str]) -> Reply {
    Reply::Set(texts.iter().map(|text| Reply::simple(*text)).collect())
}

/// Builds a key specification: the first key's index, and the range relative to it.
fn key_specification(keys: &Keys) -> Reply {
    let begin = map([
        ("type", Reply::bulk("index")),
        ("spec", map([("index", Reply::Integer(keys.first.into()))])),
    ]);
    let last = match keys.last {
        -1 => -1,
        last => last - keys.first,
    };
    let range = map([
        ("lastkey", Reply::Integer(last.into())),
        ("keystep", Reply::Integer(keys.step.into())),
        ("limit", Reply::Integer(0)),
    ]);
    let find = map([("type", Reply::bulk("range")), ("spec", range)]);
    let notes = keys.notes.map(|notes| ("notes", Reply::bulk(notes)));
    let rest = [
        ("flags", simple_set(keys.access)),
        ("begin_search", begin),
        ("find_keys", find),
    ];
    map(notes.into_iter().chain(rest))
}

fn documentation(spec: &Spec) -> Reply {
    let texts = [
        ("summary", spec.summary),
        ("since", spec.since),
        ("group", spec.group),
    ];
    let texts = texts.map(|(name, text)| (name, Reply::bulk(text)));
    let subcommands = spec
        .subcommands()
        .iter()
        .map(|spec| (Reply::bulk(spec.text), documentation(spec)));
    let subcommands =
        Some(Reply::Map(subcommands.collect())).filter(|_| !spec.subcommands().is_empty());
    map(texts
        .into_iter()
        .chain(subcommands.map(|map| ("subcommands", map))))
}

fn map(pairs: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(
        pairs
            .into_iter()
            .map(|(name, value)| (Reply::bulk(name), value))
            .collect(),
    )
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
        let undocumented = unsupported::all()
            .iter()
            .filter(|row| row.summary.is_none());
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
            list_of("FILTERBY ACLCAT string"),
            Reply::bulks([
                "get", "set", "mget", "mset", "setex", "psetex", "getex", "getrange", "substr",
                "strlen", "incr", "decr", "incrby", "decrby", "rkv.put", "rkv.get"
            ])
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
        assert_eq!(of("ping"), Err(CommandError::NoKeys));
        assert_eq!(of("echo a b"), Err(CommandError::NoKeys));
        assert_eq!(of("object encoding k"), Ok(Reply::bulks(["k"])));
        assert_eq!(of("get"), Err(CommandError::GetKeysArity));
        assert_eq!(of("foo a"), Err(CommandError::NotACommand));
    }
}
