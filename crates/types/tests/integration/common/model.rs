//! A reference model that implements commands on standard library collections.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_resp::{Reply, integer};

/// A key's value.
#[derive(Debug, Clone)]
enum Value {
    Text(Vec<u8>),
    Hash(BTreeMap<Bytes, Bytes>),
    Set(BTreeSet<Bytes>),
    Sorted(BTreeMap<Bytes, f64>),
    List(Vec<Bytes>),
}

/// A keyspace.
#[derive(Debug, Default)]
pub struct Model(BTreeMap<Bytes, Value>);

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Commands that the model supports in every generated form.
const KNOWN: [&str; 30] = [
    "GET",
    "APPEND",
    "DEL",
    "UNLINK",
    "EXISTS",
    "RENAME",
    "HSET",
    "HDEL",
    "HGET",
    "HLEN",
    "HGETALL",
    "SADD",
    "SREM",
    "SCARD",
    "SISMEMBER",
    "SMEMBERS",
    "SINTER",
    "SUNION",
    "SDIFF",
    "ZREM",
    "ZSCORE",
    "ZCARD",
    "ZRANK",
    "ZREVRANK",
    "LPUSH",
    "RPUSH",
    "LLEN",
    "LRANGE",
    "LTRIM",
    "LINSERT",
];

type Wrong = &'static str;

/// Returns the key's value, creating an empty one if it is missing. Fails if it has another type.
macro_rules! current {
    ($model:expr, $key:expr, $kind:ident) => {{
        let empty = || Value::$kind(Default::default());
        match $model.0.entry($key.clone()).or_insert_with(empty) {
            Value::$kind(current) => current,
            _ => return Err(WRONG_TYPE),
        }
    }};
}

impl Model {
    /// Returns whether the model supports this form of the command.
    pub fn knows(args: &[Bytes]) -> bool {
        match (str::from_utf8(&args[0]).expect("a name"), args.len()) {
            ("COPY", 4) => args[1] != args[2],
            ("ZADD", 4 | 8) => {
                str::from_utf8(&args[2]).is_ok_and(|score| score.parse::<f64>().is_ok())
            }
            ("SET", 3) | ("LPOP" | "RPOP" | "ZPOPMIN" | "ZPOPMAX", 2) => true,
            ("ZRANGE" | "ZREVRANGE", 4) => true,
            (name, _) => KNOWN.contains(&name),
        }
    }

    /// Executes a supported command and returns its reply.
    pub fn run(&mut self, args: &[Bytes]) -> Reply {
        let name = str::from_utf8(&args[0]).expect("a name");
        let reply = match name.as_bytes()[0] {
            b'H' => self.hash(name, args),
            b'Z' => self.sorted(name, args),
            b'L' | b'R' if name != "RENAME" && name != "RENAMENX" => self.list(name, args),
            _ if name.starts_with("S") && !name.starts_with("SET") && name != "STRLEN" => {
                self.set(name, args)
            }
            _ => self.key(name, args),
        };
        self.0.retain(|_, value| match value {
            Value::Text(_) => true,
            Value::Hash(current) => !current.is_empty(),
            Value::Set(current) => !current.is_empty(),
            Value::Sorted(current) => !current.is_empty(),
            Value::List(current) => !current.is_empty(),
        });
        reply.unwrap_or_else(Reply::error)
    }

    fn key(&mut self, name: &str, args: &[Bytes]) -> Result<Reply, Wrong> {
        let key = &args[1];
        let text = |value: Option<Value>| match value {
            Some(Value::Text(text)) => Ok(Some(text)),
            None => Ok(None),
            _ => Err(WRONG_TYPE),
        };
        Ok(match (name, args.len()) {
            ("GET", _) => text(self.0.get(key).cloned())?.map_or(Reply::Null, Reply::bulk),
            ("SET", 3) => {
                self.0.insert(key.clone(), Value::Text(args[2].to_vec()));
                Reply::OK
            }
            ("APPEND", _) => {
                let mut all = text(self.0.get(key).cloned())?.unwrap_or_default();
                all.extend_from_slice(&args[2]);
                let length = all.len();
                self.0.insert(key.clone(), Value::Text(all));
                count(length)
            }
            ("DEL" | "UNLINK", _) => {
                let keys = args[1..].iter();
                count(keys.filter(|key| self.0.remove(*key).is_some()).count())
            }
            ("EXISTS", _) => count(
                args[1..]
                    .iter()
                    .filter(|key| self.0.contains_key(*key))
                    .count(),
            ),
            ("RENAME", _) => match self.0.remove(key) {
                None => Reply::error("ERR no such key"),
                Some(value) => {
                    self.0.insert(args[2].clone(), value);
                    Reply::OK
                }
            },
            ("COPY", 4) if args[1] != args[2] => match self.0.get(key).cloned() {
                None => count(0),
                Some(value) => {
                    self.0.insert(args[2].clone(), value);
                    count(1)
                }
            },
            _ => unreachable!("{name} is not known"),
        })
    }

    fn hash(&mut self, name: &str, args: &[Bytes]) -> Result<Reply, Wrong> {
        let current = current!(self, args[1], Hash);
        Ok(match name {
            "HSET" => {
                let before = current.len();
                let pairs = args[2..].chunks(2);
                current.extend(pairs.map(|pair| (pair[0].clone(), pair[1].clone())));
                count(current.len() - before)
            }
            "HDEL" => count(
                args[2..]
                    .iter()
                    .filter(|field| current.remove(*field).is_some())
                    .count(),
            ),
            "HGET" => current
                .get(&args[2])
                .map_or(Reply::Null, |value| Reply::bulk(value.clone())),
            "HLEN" => count(current.len()),
            "HGETALL" => {
                let pair = |(field, value): (&Bytes, &Bytes)| {
                    (Reply::bulk(field.clone()), Reply::bulk(value.clone()))
                };
                Reply::Map(current.iter().map(pair).collect())
            }
            _ => unreachable!("{name} is not known"),
        })
    }

    fn set(&mut self, name: &str, args: &[Bytes]) -> Result<Reply, Wrong> {
        let current = current!(self, args[1], Set);
        Ok(match name {
            "SADD" => count(
                args[2..]
                    .iter()
                    .filter(|member| current.insert((*member).clone()))
                    .count(),
            ),
            "SREM" => count(
                args[2..]
                    .iter()
                    .filter(|member| current.remove(*member))
                    .count(),
            ),
            "SCARD" => count(current.len()),
            "SISMEMBER" => count(current.contains(&args[2]).into()),
            "SMEMBERS" => Reply::Set(current.iter().cloned().map(Reply::Bulk).collect()),
            "SINTER" | "SUNION" | "SDIFF" => {
                let first = current.clone();
                let second = current!(self, args[2], Set);
                let members: Vec<&Bytes> = match name {
                    "SINTER" => first.intersection(second).collect(),
                    "SUNION" => first.union(second).collect(),
                    _ => first.difference(second).collect(),
                };
                Reply::Set(members.into_iter().cloned().map(Reply::Bulk).collect())
            }
            _ => unreachable!("{name} is not known"),
        })
    }

    fn sorted(&mut self, name: &str, args: &[Bytes]) -> Result<Reply, Wrong> {
        let score = |text: &Bytes| str::from_utf8(text).ok()?.parse::<f64>().ok();
        if matches!(name, "ZRANGE" | "ZREVRANGE") {
            index_range(&args[2], &args[3], 0)?;
        }
        let current = current!(self, args[1], Sorted);
        let mut ranked: Vec<_> = current
            .iter()
            .map(|(member, score)| (*score, member.clone()))
            .collect();
        ranked.sort_by(|a, b| a.partial_cmp(b).expect("scores are numbers"));
        Ok(match (name, args.len()) {
            ("ZADD", _) => {
                let before = current.len();
                for pair in args[2..].chunks(2) {
                    current.insert(pair[1].clone(), score(&pair[0]).expect("a score"));
                }
                count(current.len() - before)
            }
            ("ZREM", _) => count(
                args[2..]
                    .iter()
                    .filter(|member| current.remove(*member).is_some())
                    .count(),
            ),
            ("ZSCORE", _) => current
                .get(&args[2])
                .map_or(Reply::Null, |score| Reply::Double(*score)),
            ("ZCARD", _) => count(current.len()),
            ("ZRANK" | "ZREVRANK", _) => {
                let index = ranked.iter().position(|(_, member)| *member == args[2]);
                let from_end = name == "ZREVRANK";
                let rank = |index| {
                    if from_end {
                        ranked.len() - 1 - index
                    } else {
                        index
                    }
                };
                index.map_or(Reply::Null, |index| count(rank(index)))
            }
            ("ZRANGE" | "ZREVRANGE", 4) => {
                if name == "ZREVRANGE" {
                    ranked.reverse();
                }
                let (from, to) = index_range(&args[2], &args[3], ranked.len())?;
                Reply::bulks(ranked[from..to].iter().map(|(_, member)| member.clone()))
            }
            ("ZPOPMIN" | "ZPOPMAX", 2) => {
                let popped = if name == "ZPOPMIN" {
                    ranked.first()
                } else {
                    ranked.last()
                };
                popped.map_or(Reply::EMPTY, |(score, member)| {
                    current.remove(member);
                    Reply::Array(vec![Reply::bulk(member.clone()), Reply::Double(*score)])
                })
            }
            _ => unreachable!("{name} is not known"),
        })
    }

    fn list(&mut self, name: &str, args: &[Bytes]) -> Result<Reply, Wrong> {
        if matches!(name, "LRANGE" | "LTRIM") {
            index_range(&args[2], &args[3], 0)?;
        }
        let current = current!(self, args[1], List);
        Ok(match (name, args.len()) {
            ("LPUSH", _) => {
                current.splice(0..0, args[2..].iter().rev().cloned());
                count(current.len())
            }
            ("RPUSH", _) => {
                current.extend_from_slice(&args[2..]);
                count(current.len())
            }
            ("LPOP", 2) if !current.is_empty() => Reply::Bulk(current.remove(0)),
            ("LPOP" | "RPOP", 2) => current.pop().map_or(Reply::Null, Reply::Bulk),
            ("LLEN", _) => count(current.len()),
            ("LRANGE", _) => {
                let (from, to) = index_range(&args[2], &args[3], current.len())?;
                Reply::bulks(current[from..to].iter().cloned())
            }
            ("LTRIM", _) => {
                let (from, to) = index_range(&args[2], &args[3], current.len())?;
                *current = current[from..to].to_vec();
                Reply::OK
            }
            ("LINSERT", _) if current.is_empty() => count(0),
            ("LINSERT", _) => match current.iter().position(|element| *element == args[3]) {
                None => Reply::Integer(-1),
                Some(at) => {
                    current.insert(at + usize::from(args[2] == "AFTER"), args[4].clone());
                    count(current.len())
                }
            },
            _ => unreachable!("{name} is not known"),
        })
    }
}

fn count(count: usize) -> Reply {
    Reply::Integer(count as i64)
}

/// Converts an inclusive index range to slice bounds.
fn index_range(first: &[u8], last: &[u8], length: usize) -> Result<(usize, usize), Wrong> {
    const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
    let length = length as i64;
    let index = |text: &[u8]| -> Result<i64, Wrong> {
        let index = integer::parse(text).ok_or(NOT_AN_INTEGER)?;
        Ok(if index < 0 { index + length } else { index })
    };
    let (first, last) = (index(first)?.max(0), index(last)?.min(length - 1));
    Ok(if first <= last {
        (first as usize, last as usize + 1)
    } else {
        (0, 0)
    })
}
