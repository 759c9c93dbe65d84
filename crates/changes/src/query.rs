//! Parses the Redis commands that read a feed, which is a `__changes__` stream.

use bytes::Bytes;
use rkv_resp::arguments::node::MAX_TIMEOUT_MS;
use rkv_resp::change_feed::{Feed, is_reserved};
use rkv_resp::{CommandError, Reply, integer};

use crate::Position;

/// Maximum number of feeds in one XREAD. Each one polls the keyspace's leaders.
const MAX_FEEDS: usize = 16;

/// A command on feeds.
#[derive(Debug, PartialEq, Eq)]
pub enum Query {
    /// XREAD.
    Read {
        /// The feeds with their exclusive starts. `None` is `$`.
        feeds: Vec<(Feed, Option<Position>)>,
        /// Maximum number of changes per feed.
        count: usize,
    },
    /// XRANGE.
    Range {
        /// The feed.
        feed: Feed,
        /// The exclusive start, or `None` for `-`.
        after: Option<Position>,
        /// The inclusive end, without a timeline.
        through: Position,
        /// Maximum number of changes.
        count: usize,
    },
    /// XINFO STREAM.
    Info(Feed),
}

impl Query {
    /// Fails with the error reply.
    pub fn parse(args: &[Bytes]) -> Result<Query, Reply> {
        match args {
            [name, options @ ..] if is(name, "XREAD") => parse_read(options),
            [name, key, start, end, options @ ..] if is(name, "XRANGE") => Ok(Query::Range {
                feed: feed(key)?,
                after: range_start(start)?,
                through: range_end(end)?,
                count: match options {
                    [] => usize::MAX,
                    [option, value] if is(option, "COUNT") => parse_count(value)?,
                    _ => return Err(CommandError::Syntax.into()),
                },
            }),
            [_, _, key] => feed(key).map(Query::Info),
            _ => Err(Reply::error(
                "ERR XINFO STREAM takes no options on a __changes__ stream",
            )),
        }
    }
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

fn parse_read(mut args: &[Bytes]) -> Result<Query, Reply> {
    let mut count = 0;
    let streams = loop {
        match args {
            [option, value, ..] if is(option, "COUNT") => count = parse_count(value)?,
            [option, value, ..] if is(option, "BLOCK") => check_timeout(value)?,
            [option, _, ..] if is(option, "STREAMS") && args.len() % 2 == 1 => break &args[1..],
            _ => return Err(CommandError::Syntax.into()),
        }
        args = &args[2..];
    };
    let (keys, ids) = streams.split_at(streams.len() / 2);
    if keys.len() > MAX_FEEDS {
        let text = format!("ERR one XREAD can read at most {MAX_FEEDS} __changes__ streams");
        return Err(Reply::error(text));
    }
    let feeds = keys.iter().zip(ids);
    let feeds =
        feeds.map(|(key, id)| Ok((feed(key)?, (id != "$").then(|| position(id)).transpose()?)));
    Ok(Query::Read {
        feeds: feeds.collect::<Result<_, Reply>>()?,
        count: if count == 0 { usize::MAX } else { count },
    })
}

fn check_timeout(value: &[u8]) -> Result<(), Reply> {
    match integer::parse(value) {
        Some(0..MAX_TIMEOUT_MS) => Ok(()),
        Some(..0) => Err(Reply::error("ERR timeout is negative")),
        _ => Err(Reply::error(
            "ERR timeout is not an integer or out of range",
        )),
    }
}

fn parse_count(value: &[u8]) -> Result<usize, Reply> {
    let count = integer::parse(value).ok_or(CommandError::NotInteger)?;
    Ok(usize::try_from(count).unwrap_or(0))
}

fn feed(key: &[u8]) -> Result<Feed, Reply> {
    Feed::parse(key).ok_or(Reply::error(match is_reserved(key) {
        true => "ERR the stream must be named __changes__:prefix:PREFIX or __changes__:key:KEY",
        false => "ERR one XREAD cannot read both __changes__ streams and ordinary streams",
    }))
}

fn position(id: &[u8]) -> Result<Position, Reply> {
    let position = str::from_utf8(id).ok().and_then(|id| id.parse().ok());
    position.ok_or(Reply::error(
        "ERR Invalid stream ID specified as stream command argument",
    ))
}

/// Returns a position that precedes a change at `position`, and no earlier change.
fn before(position: Position) -> Position {
    // No change has the first position of a millisecond.
    let seq = position.seq - u64::from(position.with_timeline(0).seq > 0);
    Position { seq, ..position }
}

fn range_start(id: &[u8]) -> Result<Option<Position>, Reply> {
    Ok(match id {
        b"-" => None,
        [b'(', id @ ..] => Some(position(id)?),
        _ => Some(before(position(id)?)),
    })
}

fn range_end(id: &[u8]) -> Result<Position, Reply> {
    let inclusive = |id: &[u8]| {
        let end = position(id)?;
        let seq = if id.contains(&b'-') {
            end.seq
        } else {
            u64::MAX
        };
        Ok(Position { seq, ..end }.with_timeline(0))
    };
    match id {
        b"+" => Ok(Position::at_ms(u64::MAX)),
        [b'(', id @ ..] => inclusive(id).map(before),
        _ => inclusive(id),
    }
}

#[cfg(test)]
mod tests {
    use rkv_resp::table;
    use rkv_testkit::Rng;

    use super::*;

    #[test]
    fn range_bounds_keep_the_timeline_of_the_start() {
        let at = |seq| Position { ms: 5, seq }.with_timeline(9);
        let start = |text: String| range_start(text.as_bytes()).unwrap().unwrap();
        assert_eq!(start(at(2).to_string()), at(1));
        assert_eq!(start(at(0).to_string()), at(0));
        assert_eq!(start(format!("({}", at(2))), at(2));
        let end = |text: String| range_end(text.as_bytes()).unwrap().with_timeline(9);
        assert_eq!(end(format!("({}", at(2))), at(1));
        assert!(end("5".to_owned()) > at(1 << 45));
    }

    #[test]
    fn random_ids_round_trip_and_are_within_their_own_range() {
        let mut rng = Rng(1);
        for _ in 0..1_000 {
            let change = Position::from((rng.draw() >> rng.below(64), rng.draw() | 1));
            let id = change.to_string();
            assert_eq!(position(id.as_bytes()), Ok(change));
            assert!(range_start(id.as_bytes()).unwrap().unwrap() < change);
            assert_eq!(range_end(id.as_bytes()), Ok(change.with_timeline(0)));
            assert!(position(format!("{id}-1").as_bytes()).is_err());
        }
    }

    /// The table's keys are those that the dispatcher authorises.
    #[test]
    fn random_xread_has_the_keys_that_the_command_table_finds() {
        let parts = "COUNT 2,block 0,BLOCK,-1,STREAMS,streams __changes__:key:a,__changes__:prefix:,$,7-1,(,";
        let parts = Vec::from_iter(parts.split(','));
        let (mut rng, mut accepted) = (Rng(1), 0);
        for round in 0..20_000 {
            let words =
                (0..round % 6).flat_map(|_| parts[rng.draw() as usize % parts.len()].split(' '));
            let args = Vec::from_iter(["XREAD"].into_iter().chain(words).map(Bytes::from));
            if let Ok(Query::Read { feeds, count }) = Query::parse(&args) {
                let keys = table::resolve(&args).unwrap().layout.keys_of(&args);
                assert_eq!(Vec::from_iter(feeds.iter().map(|it| it.0.name())), keys);
                assert!(count > 0 && !feeds.is_empty());
                accepted += 1;
            }
        }
        assert!(accepted > 20);
    }
}
