//! Translates commands to requests, and replies to outcomes.

use rkv_testkit::Rng;

use super::history::{Command, Elements, Keyspace, Outcome, SetTtl, Ttl, Type};
use crate::redis::Reply;

/// The value of a SET is a multiple of this, and increments are distinct powers of two below it.
/// The value of a counter therefore shows which writes it includes.
pub(super) const SET_UNIT: u64 = 10_000_000_000;
/// Maximum number of increments of one key.
pub(super) const MAX_INCREMENTS: u32 = SET_UNIT.ilog2();
pub(super) const HOUR_MS: i64 = 3_600_000;

/// One of the four ways to state an expiry time, and the commands that use it.
struct TimeFormat {
    unit_ms: i64,
    is_absolute: bool,
    option: &'static str,
    expire: &'static str,
    read: &'static str,
}

#[rustfmt::skip]
const TIME_FORMATS: [TimeFormat; 4] = [
    TimeFormat { unit_ms: 1_000, is_absolute: false, option: "EX", expire: "EXPIRE", read: "TTL" },
    TimeFormat { unit_ms: 1, is_absolute: false, option: "PX", expire: "PEXPIRE", read: "PTTL" },
    TimeFormat { unit_ms: 1_000, is_absolute: true, option: "EXAT", expire: "EXPIREAT", read: "EXPIRETIME" },
    TimeFormat { unit_ms: 1, is_absolute: true, option: "PXAT", expire: "PEXPIREAT", read: "PEXPIRETIME" },
];

/// A command, with a choice among its equivalent spellings.
pub(super) struct Request {
    command: Command,
    keyspace: Keyspace,
    format: &'static TimeFormat,
    /// The Unix time from which a TTL counts in `format`; 0 for a relative one.
    origin_ms: i64,
    /// Selects SETEX, UNLINK and the like.
    uses_alias: bool,
}

impl Request {
    pub(super) fn new(command: Command, keyspace: Keyspace, now_ms: i64, rng: &mut Rng) -> Request {
        // SET and GETEX reject a negative TTL, but accept a time in the past.
        let needs_absolute = matches!(
            command,
            Command::Set(_, SetTtl::Hours(..0)) | Command::Get(Some(Ttl::Hours(..0)))
        );
        let format = rng.pick(&TIME_FORMATS[if needs_absolute { 2 } else { 0 }..]);
        Request {
            command,
            keyspace,
            format,
            origin_ms: if format.is_absolute { now_ms } else { 0 },
            uses_alias: rng.chance(300),
        }
    }

    /// Returns the words of the request, separated by spaces.
    pub(super) fn line(&self, key: &str) -> String {
        let time = |hours: i64| (self.origin_ms + hours * HOUR_MS) / self.format.unit_ms;
        let option = self.format.option;
        let has_siblings = self.keyspace.has_siblings();
        match self.command {
            Command::Add(Type::String, name, _) => match name {
                _ if has_siblings => format!("RKV.PUT {key} {name}"),
                1 => format!("INCR {key}"),
                _ if self.uses_alias => format!("DECRBY {key} -{name}"),
                _ => format!("INCRBY {key} {name}"),
            },
            Command::Add(Type::Hash, name, value) => format!("HSET {key} {name} {value}"),
            Command::Add(Type::Set, name, _) => format!("SADD {key} {name}"),
            Command::Add(Type::SortedSet, name, score) => format!("ZADD {key} {score} {name}"),
            Command::Remove(Type::Hash, name) => format!("HDEL {key} {name}"),
            Command::Remove(Type::Set, name) => format!("SREM {key} {name}"),
            Command::Remove(_, name) => format!("ZREM {key} {name}"),
            Command::Set(name, SetTtl::Default) if self.uses_alias => format!("MSET {key} {name}"),
            Command::Set(name, SetTtl::Default) => format!("SET {key} {name}"),
            Command::Set(name, SetTtl::Keep) => format!("SET {key} {name} KEEPTTL"),
            Command::Set(name, SetTtl::Hours(hours)) => match option {
                "EX" if self.uses_alias => format!("SETEX {key} {} {name}", time(hours)),
                "PX" if self.uses_alias => format!("PSETEX {key} {} {name}", time(hours)),
                _ => format!("SET {key} {name} {option} {}", time(hours)),
            },
            Command::Delete if self.uses_alias => format!("UNLINK {key}"),
            Command::Delete => format!("DEL {key}"),
            Command::Expire(Ttl::Persistent) => format!("PERSIST {key}"),
            Command::Expire(Ttl::Hours(hours)) => {
                format!("{} {key} {}", self.format.expire, time(hours))
            }
            Command::Get(None) if self.uses_alias => format!("GETEX {key}"),
            Command::Get(None) => format!("GET {key}"),
            Command::Get(Some(Ttl::Persistent)) => format!("GETEX {key} PERSIST"),
            Command::Get(Some(Ttl::Hours(hours))) => {
                format!("GETEX {key} {option} {}", time(hours))
            }
            Command::Exists => format!("EXISTS {key}"),
            Command::Type => format!("TYPE {key}"),
            Command::Ttl => format!("{} {key}", self.format.read),
            Command::Count(Type::Hash) => format!("HLEN {key}"),
            Command::Count(Type::Set) => format!("SCARD {key}"),
            Command::Count(_) => format!("ZCARD {key}"),
            Command::Read(Type::String) if has_siblings => format!("RKV.GET {key}"),
            Command::Read(Type::String) => format!("GET {key}"),
            Command::Read(Type::Hash) => format!("HGETALL {key}"),
            Command::Read(Type::Set) => format!("SMEMBERS {key}"),
            Command::Read(Type::SortedSet) => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        }
    }

    /// Decodes the reply to this request. `None` if it is malformed, or an error other than
    /// WRONGTYPE.
    pub(super) fn outcome(&self, reply: &Reply) -> Option<Outcome> {
        let has_siblings = self.keyspace.has_siblings();
        Some(match (self.command, reply) {
            (_, Reply::Error(text)) => text
                .starts_with("WRONGTYPE")
                .then_some(Outcome::WrongType)?,
            (Command::Set(..), Reply::Simple(_)) => Outcome::Done,
            (Command::Add(Type::String, ..), _) if has_siblings => Outcome::Done,
            (Command::Type, Reply::Simple(name)) => Outcome::Type(match name.as_str() {
                "none" => None,
                "string" => Some(Type::String),
                "hash" => Some(Type::Hash),
                "set" => Some(Type::Set),
                "zset" => Some(Type::SortedSet),
                _ => return None,
            }),
            (Command::Ttl, Reply::Integer(-2)) => Outcome::Ttl(None),
            (Command::Ttl, Reply::Integer(-1)) => Outcome::Ttl(Some(Ttl::Persistent)),
            (Command::Ttl, Reply::Integer(time)) => {
                let ttl_ms = time.checked_mul(self.format.unit_ms)? - self.origin_ms;
                Outcome::Ttl(Some(Ttl::Hours((ttl_ms + HOUR_MS / 2) / HOUR_MS)))
            }
            (Command::Read(Type::String), Reply::Array(parts)) => match parts.first()? {
                Reply::Array(values) => Outcome::Elements(elements(values, 1)?),
                _ => return None,
            },
            (Command::Read(Type::Set), Reply::Array(items)) => {
                Outcome::Elements(elements(items, 1)?)
            }
            (Command::Read(_), Reply::Array(items)) => Outcome::Elements(elements(items, 2)?),
            (Command::Get(_) | Command::Read(Type::String), Reply::Bulk(None)) => {
                Outcome::Elements(Elements::new())
            }
            (Command::Get(_) | Command::Read(Type::String) | Command::Add(Type::String, ..), _) => {
                Outcome::Elements(summands(number(reply)?))
            }
            (_, Reply::Integer(count)) => Outcome::Integer(*count),
            _ => return None,
        })
    }
}

fn number(reply: &Reply) -> Option<u64> {
    reply.text().parse().ok()
}

/// Decodes names if `width` is 1, and pairs of a name and a value if it is 2. `None` if a name
/// occurs twice.
fn elements(items: &[Reply], width: usize) -> Option<Elements> {
    let decode = |item: &[Reply]| Some((number(&item[0])?, item.get(1).map_or(Some(0), number)?));
    let elements: Elements = items.chunks(width).map(decode).collect::<Option<_>>()?;
    (elements.len() * width == items.len()).then_some(elements)
}

/// Splits the value of a string into that of its SET and its increments.
fn summands(sum: u64) -> Elements {
    let increments = sum % SET_UNIT;
    let bits = (0..u64::BITS).map(|bit| increments & (1 << bit));
    let names = bits.chain([sum - increments]).filter(|name| *name != 0);
    names.map(|name| (name, 0)).collect()
}
