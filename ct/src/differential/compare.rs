//! Decides whether two replies to a command agree, apart from the differences that DIFFERENCES.md
//! lists.

use bytes::Bytes;

use super::peer::Peer;
use super::value::Value;
use super::{has_option, name};

/// How far two times may be apart, because the servers run a command at different moments.
const TIME_TOLERANCE_MS: i64 = 120_000;

/// Absolute expiry times are generated above this Unix time, and are compared exactly.
const FIXED_EXPIRY_MS: i64 = 4_000_000_000_000;

/// The fields that Redis 8 has added to XINFO STREAM.
const LATER_STREAM_FIELDS: &[&str] = &[
    "idmp-duration",
    "idmp-maxsize",
    "pids-tracked",
    "iids-tracked",
    "iids-added",
    "iids-duplicates",
    "nacked-count",
];

/// A difference that the section "Differences from Redis on a Raft keyspace" of DIFFERENCES.md
/// lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listed {
    /// The order of elements, where Redis specifies none.
    Order,
    /// Elements that are chosen at random or arbitrarily; their number and types are compared.
    Choice,
    /// A page of a scan that is not complete.
    Cursor,
    /// A time that depends on the moment of execution.
    Clock,
    /// A description of the internal representation.
    Representation,
    /// A score of `-0`.
    NegativeZero,
    /// The text of an error about a limit, or of one that quotes binary data.
    ErrorText,
    /// The rounding of INCRBYFLOAT and HINCRBYFLOAT.
    Rounding,
    /// The digits of a score, which denote the same number.
    Digits,
    /// A script's result above the largest integer, which Redis converts with undefined behaviour.
    Overflow,
    /// A reply that changed between the peer's version and Redis 7.4.
    Version,
}

impl Listed {
    /// Whether the servers hold different data afterwards.
    pub(super) fn changes_state(self, args: &[Bytes]) -> bool {
        self == Listed::Rounding
            || self == Listed::Version && (name(args) == "xsetid" || has_option(args, "STORE"))
    }
}

/// Returns the listed difference that explains two unequal replies, or `None` if there is none.
pub(super) fn explain(peer: Peer, args: &[Bytes], redis: &Value, rkv: &Value) -> Option<Listed> {
    if is_version_difference(peer, args, redis, rkv) {
        return Some(Listed::Version);
    } else if redis.is_error() || rkv.is_error() {
        return explain_error(redis, rkv);
    }
    let equal_after = |normalize: &dyn Fn(&mut Value)| {
        let (mut redis, mut rkv) = (redis.clone(), rkv.clone());
        normalize(&mut redis);
        normalize(&mut rkv);
        redis == rkv
    };
    let order = || equal_after(&|it| it.items.sort()).then_some(Listed::Order);
    let choice = || equal_after(&erase_content).then_some(Listed::Choice);
    let has = |option| has_option(args, option);
    let name = name(args);
    match name.as_str() {
        "hkeys" | "hvals" | "smembers" | "sinter" | "sunion" | "sdiff" | "keys" => order(),
        "hgetall" => equal_after(&sort_pairs).then_some(Listed::Order),
        "spop" | "srandmember" | "hrandfield" | "zrandmember" | "randomkey" => choice(),
        "sort" | "sort_ro" if has_unspecified_order(args) && has("LIMIT") => {
            (redis.text == rkv.text && redis.kind == b'*').then_some(Listed::Choice)
        }
        "sort" | "sort_ro" if has_unspecified_order(args) => order(),
        "scan" | "sscan" | "hscan" | "zscan" => {
            let cursor = &args[if name == "scan" { 1 } else { 2 }];
            let is_last = |page: &Value| page.items.first().is_some_and(|it| it.text == b"0");
            if cursor != "0" || !is_last(redis) || !is_last(rkv) {
                return (redis.items.len() == rkv.items.len()).then_some(Listed::Cursor);
            }
            let sort = |page: &mut Value| match (name.as_str(), page.items.last_mut()) {
                (_, Some(elements)) if has("NOVALUES") || has("NOSCORES") => elements.items.sort(),
                ("hscan", Some(elements)) => sort_pairs(elements),
                ("zscan", Some(elements)) => {
                    let (pairs, _) = elements.items.as_chunks_mut();
                    for [_, score] in pairs {
                        let number = score.number::<f64>().map(|number| number + 0.0);
                        score.text = format!("{number:?}").into();
                    }
                    sort_pairs(elements);
                }
                (_, Some(elements)) => elements.items.sort(),
                (_, None) => {}
            };
            equal_after(&sort).then_some(Listed::Order)
        }
        _ if name.starts_with("geo") && has("ANY") => choice(),
        // Redis 8 prints coordinates with the fewest digits.
        _ if name.starts_with("geo") && peer.redis > (7, 4) => {
            equal_after(&|it| it.walk(&mut round_to_17_places)).then_some(Listed::Version)
        }
        "ttl" | "pttl" | "expiretime" | "pexpiretime" => {
            let unit_ms = if name.starts_with('p') { 1 } else { 1_000 };
            let [a, b] = [redis, rkv].map(|it| it.number::<i64>().filter(|time| *time >= 0));
            let is_fixed = name.ends_with("time") && a? > FIXED_EXPIRY_MS / unit_ms;
            (!is_fixed && (a? - b?).abs() <= TIME_TOLERANCE_MS / unit_ms).then_some(Listed::Clock)
        }
        "xpending" | "xinfo" => {
            let (mut redis, mut rkv) = (redis.clone(), rkv.clone());
            if peer.redis < (7, 2) {
                rkv.walk(&mut |it| remove_fields(it, &["inactive", "active-time"]));
            }
            if peer.redis != (7, 4) {
                // Redis 7.4 has corrected these after trimming and deletions, and Redis 8 limits
                // ENTRIESREAD to the number of added entries.
                for reply in [&mut redis, &mut rkv] {
                    reply.walk(&mut |it| remove_fields(it, &["lag", "entries-read"]));
                }
            }
            if peer.redis > (7, 4) {
                redis.walk(&mut |it| remove_fields(it, LATER_STREAM_FIELDS));
            }
            let (a, b) = (take_times(&mut redis), take_times(&mut rkv));
            let is_close = |(a, b): (&i64, &i64)| (a - b).abs() <= TIME_TOLERANCE_MS;
            let listed = match a == b {
                true => Listed::Representation,
                false => Listed::Clock,
            };
            (redis == rkv && a.iter().zip(&b).all(is_close)).then_some(listed)
        }
        "fcall" => {
            let numbers = [redis, rkv].map(Value::number::<i64>);
            (numbers == [Some(i64::MIN), Some(i64::MAX)]).then_some(Listed::Overflow)
        }
        "object" | "memory" => equal_after(&erase_content).then_some(Listed::Representation),
        "incrbyfloat" | "hincrbyfloat" => {
            let (a, b) = (redis.number::<f64>()?, rkv.number::<f64>()?);
            (a == b || (a - b).abs() <= 1e-15 * a.abs().max(1.0)).then_some(Listed::Rounding)
        }
        _ if name.starts_with('z') || name.starts_with("bz") => {
            match equal_after(&|it| it.walk(&mut erase_sign_of_zero)) {
                true => Some(Listed::NegativeZero),
                false => has_same_numbers(redis, rkv).then_some(Listed::Digits),
            }
        }
        _ => None,
    }
}

/// Returns whether two replies differ because the peer is not Redis 7.4.
fn is_version_difference(peer: Peer, args: &[Bytes], redis: &Value, rkv: &Value) -> bool {
    let starts = |reply: &Value, text: &str| reply.text.starts_with(text.as_bytes());
    let is_7_0 = peer.redis < (7, 2);
    let is_later = peer.redis > (7, 4) || peer.valkey.is_some();
    match name(args).as_str() {
        // Later versions word and order their errors differently, and check more arguments.
        _ if is_later && redis.is_error() && rkv.is_error() => true,
        "getex" | "scan" | "sort" | "sort_ro" if is_later => redis.is_error(),
        // Valkey rejects a leading space in a score range.
        _ if peer.valkey.is_some() && starts(redis, "ERR min or max is not a float") => {
            args.iter().any(|it| it.starts_with(b" "))
        }
        // Redis 7.0 looks at the key before it parses the range.
        "bitcount" | "bitpos" => is_7_0 && rkv.is_error() && !starts(rkv, "WRONGTYPE"),
        "scan" | "hscan" | "sscan" | "zscan" => {
            is_7_0 && starts(redis, "ERR invalid cursor") != starts(rkv, "ERR invalid cursor")
        }
        // Redis 7.0 adds the time to the timeout without checking for an overflow.
        "wait" => {
            let is_maximum = args.last().is_some_and(|it| *it == i64::MAX.to_string());
            is_7_0 && is_maximum && starts(rkv, "ERR timeout is out of range")
        }
        "xsetid" => is_7_0 && rkv.text.ends_with(b"current max_deleted_entry_id"),
        "xread" | "xreadgroup" => is_7_0 && starts(redis, "ERR Unbalanced") && rkv.is_error(),
        _ => false,
    }
}

/// Returns whether two replies are equal apart from the notation of scores. Redis 7.0 prints 17
/// digits, and later versions do not always find the shortest form.
fn has_same_numbers(redis: &Value, rkv: &Value) -> bool {
    let [a, b] = [redis, rkv].map(|it| it.number::<f64>().filter(|_| it.kind != b':'));
    let mut items = redis.items.iter().zip(&rkv.items);
    redis.kind == rkv.kind
        && (redis.text == rkv.text || a.is_some() && a == b)
        && items.all(|(redis, rkv)| has_same_numbers(redis, rkv))
}

/// Removes fields from a map, or from an array in which names and values alternate.
fn remove_fields(value: &mut Value, names: &[&str]) {
    let is_named = |pair: &[Value; 2]| names.iter().any(|name| pair[0].text == name.as_bytes());
    while let Some(at) = value.items.as_chunks::<2>().0.iter().position(is_named) {
        value.items.drain(2 * at..2 * at + 2);
        let length = value.items.len() / if value.kind == b'%' { 2 } else { 1 };
        value.text = length.to_string().into();
    }
}

fn explain_error(redis: &Value, rkv: &Value) -> Option<Listed> {
    let [a, b] = [redis, rkv].map(|error| String::from_utf8_lossy(&error.text));
    let is_limit = a.contains("proto-max-bulk-len") && b.contains("limits.value_bytes")
        || a == "ERR timeout is negative" && b == "ERR timeout is out of range";
    let [a, b] = [&a, &b].map(|text| text.split_once(char::REPLACEMENT_CHARACTER));
    let quotes_binary = a.zip(b).is_some_and(|(a, b)| a.0 == b.0);
    (redis.kind == rkv.kind && (is_limit || quotes_binary)).then_some(Listed::ErrorText)
}

/// Whether SORT may meet equal weights, or may return a set unsorted.
fn has_unspecified_order(args: &[Bytes]) -> bool {
    let mut patterns = args
        .windows(2)
        .filter(|it| it[0].eq_ignore_ascii_case(b"BY"));
    patterns.any(|by| has_option(args, "ALPHA") || !by[1].contains(&b'*'))
}

fn sort_pairs(value: &mut Value) {
    value.items.as_chunks_mut::<2>().0.sort();
}

fn erase_content(value: &mut Value) {
    value.walk(&mut |it| {
        if matches!(it.kind, b'$' | b',' | b':') {
            it.text.clear();
        }
    });
}

fn round_to_17_places(value: &mut Value) {
    if let Some(number) = value.number::<f64>().filter(|_| value.text.contains(&b'.')) {
        value.text = format!("{number:.17}").into();
    }
}

fn erase_sign_of_zero(value: &mut Value) {
    if value.text == b"-0" {
        value.text.remove(0);
    }
}

/// Removes and returns the times in a reply of XPENDING or XINFO, and erases the radix tree sizes.
fn take_times(reply: &mut Value) -> Vec<i64> {
    let mut times = Vec::new();
    let mut take = |value: &mut Value| {
        times.extend(value.number::<i64>());
        value.text.clear();
    };
    reply.walk(&mut |value| match &mut value.items[..] {
        // A pending entry: its ID, perhaps its consumer, a time and the delivery count.
        [id, .., time, count]
            if id.text.last().is_some_and(u8::is_ascii_digit)
                && [time.kind, count.kind] == *b"::" =>
        {
            take(time);
        }
        items => {
            for [field, value] in items.as_chunks_mut().0 {
                match &field.text[..] {
                    b"idle" | b"seen-time" | b"inactive" | b"active-time"
                        if value.text != b"-1" =>
                    {
                        take(value);
                    }
                    b"radix-tree-keys" | b"radix-tree-nodes" => value.text.clear(),
                    _ => {}
                }
            }
        }
    });
    times
}

#[cfg(test)]
mod tests {
    use super::super::command;
    use super::*;

    fn explained(line: &str, redis: &str, rkv: &str) -> Option<Listed> {
        let parse = |text: &str| Value::parse(format!("{text} ").replace(' ', "\r\n").as_bytes());
        let args = command(&Vec::from_iter(line.split(' ')));
        explain(
            Peer::of("redis_version:7.4.0").unwrap(),
            &args,
            &parse(redis),
            &parse(rkv),
        )
    }

    #[test]
    fn only_listed_differences_are_explained() {
        let (ab, ba) = ("*2 $1 a $1 b", "*2 $1 b $1 a");
        assert_eq!(explained("SMEMBERS t", ab, ba), Some(Listed::Order));
        assert_eq!(explained("SPOP t", "$1 a", "$1 b"), Some(Listed::Choice));
        assert_eq!(explained("TTL k", ":900", ":899"), Some(Listed::Clock));
        for (line, redis, rkv) in [
            ("SMEMBERS t", ab, "*2 $1 a $1 c"),
            ("LRANGE l 0 -1", ab, ba),
            ("HGETALL h", ab, ba),
            ("SORT l BY w_*", ab, ba),
            ("GEOSEARCH g ASC", ab, ba),
            ("SPOP t", "$1 a", "$-1"),
            ("SPOP t 2", ab, "*1 $1 a"),
            ("TTL k", ":-1", ":-2"),
            ("TTL k", ":900", ":100"),
            ("PEXPIRETIME k", ":7000000000000", ":7000000000001"),
            ("XPENDING x g", "*3 $3 1-0 :5 :1", "*3 $3 1-0 :5 :2"),
            ("INCRBYFLOAT k 1", "$3 1.5", "$3 2.5"),
            ("ZSCORE z a", "$3 0.1", "$3 0.2"),
            ("GET k", "-ERR", "-WRONGTYPE"),
        ] {
            assert_eq!(explained(line, redis, rkv), None, "{line}: {redis}, {rkv}");
        }
    }
}
