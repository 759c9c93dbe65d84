//! Tests that common workloads cost the same however large and however old their key is.

use rkv_types::{Format, Limits};

use crate::common::metered::Metered;

/// The number of rounds of a workload, after its key has been filled.
const ROUNDS: usize = 1_500;

/// A name, the commands that add an element, and the other commands of a round. `#` is the new
/// element's number, `@` that of the oldest one, and `%` that of the previous one.
const WORKLOADS: &[(&str, &str, &str)] = &[
    ("queue", "RPUSH k #", "LPOP k; LINDEX k 0; LRANGE k -3 -1"),
    ("queue from the left", "LPUSH k #", "RPOP k"),
    (
        "reliable queue",
        "RPUSH k #",
        "LMOVE k busy LEFT LEFT; LREM busy -1 @",
    ),
    (
        "capped list",
        "LPUSH k #",
        "LTRIM k 0 -2; LPOS k @ RANK -1 MAXLEN 3",
    ),
    (
        "uneven list",
        "LPUSH k #",
        "LINSERT k AFTER # x; RPOP k; RPOP k",
    ),
    (
        "priority queue",
        "ZADD k # m#",
        "ZRANGE k -inf +inf BYSCORE LIMIT 0 1; ZPOPMIN k",
    ),
    ("priority queue from the top", "ZADD k -# m#", "ZPOPMAX k"),
    (
        "capped sorted set",
        "ZADD k # m#",
        "ZREMRANGEBYRANK k 0 0; ZRANGE k 0 2",
    ),
    (
        "rising leader",
        "ZADD k NX 5 m#",
        "ZINCRBY k 10 top; ZREVRANK k top; ZREVRANGE k 0 0",
    ),
    (
        "falling loser",
        "ZADD k NX 5 m#",
        "ZINCRBY k -10 last; ZRANK k last",
    ),
    (
        "sliding window",
        "ZADD k # m#",
        "ZREMRANGEBYSCORE k -inf @; ZCOUNT k -inf +inf; ZCOUNT k 0 #",
    ),
    (
        "churning hash",
        "HSET k f# v",
        "HDEL k f@; HGET k f#; HLEN k",
    ),
    (
        "capped stream",
        "XADD k 1-# f v",
        "XTRIM k MINID 1-@; XREVRANGE k + - COUNT 1; XRANGE k - + COUNT 1",
    ),
    (
        "consumer group",
        "XADD k 1-# f v",
        "XREADGROUP GROUP g ann COUNT 1 STREAMS k >; XPENDING k g; XACK k g 1-%; \
         XPENDING k g - + 10; XTRIM k MINID 1-@; XINFO STREAM k",
    ),
];

/// Returns the highest average number of entries that one of the workload's commands reads, and
/// likewise writes, in the last third of the rounds.
fn aged_cost(
    format: Format,
    size: usize,
    (name, add, others): (&str, &str, &str),
) -> (usize, usize) {
    let limits = Limits {
        packed_parts: 8,
        block_members: 32,
        ..Limits::default()
    };
    let mut keyspace = Metered::new(format, limits);
    let text = |line: &str, number: usize| {
        let numbers = [("#", number), ("@", number - size), ("%", number - 1)];
        let replace = |line: String, (mark, it): (&str, usize)| line.replace(mark, &it.to_string());
        numbers.into_iter().fold(line.to_owned(), replace)
    };
    let first = 100_000;
    for number in first..first + size {
        keyspace.run(&text(add, number));
    }
    if name == "consumer group" {
        keyspace.run("XGROUP CREATE k g $");
    }
    let lines = Vec::from_iter([add].into_iter().chain(others.split("; ")));
    let mut sums = vec![(0, 0); lines.len()];
    for round in 0..ROUNDS {
        for (line, sum) in lines.iter().zip(&mut sums) {
            let (reply, cost) = keyspace.measure(&text(line, first + size + round));
            assert!(
                !matches!(reply, rkv_resp::Reply::Error(_)),
                "{line}: {reply:?}"
            );
            if round >= ROUNDS / 3 * 2 {
                *sum = (sum.0 + cost.read, sum.1 + cost.written);
            }
        }
    }
    let highest = |of: fn(&(usize, usize)) -> usize| {
        sums.iter().map(of).max().unwrap_or(0).div_ceil(ROUNDS / 3)
    };
    (highest(|sum| sum.0), highest(|sum| sum.1))
}

#[test]
#[ignore = "system tier: slow"]
fn aged_keys_cost_few_entries_per_command_at_two_sizes() {
    let mut costly = Vec::new();
    for workload in WORKLOADS {
        for (format, size) in [(Format::V1, 200), (Format::V2, 2_000)] {
            let (read, written) = aged_cost(format, size, *workload);
            if read > 20 || written > 6 {
                costly.push(format!(
                    "{} of {size}: {read} read, {written} written",
                    workload.0
                ));
            }
        }
    }
    assert!(costly.is_empty(), "{costly:#?}");
}

#[test]
fn rank_reads_a_fraction_of_one_block_once_the_blocks_are_cached() {
    let limits = Limits {
        block_members: 32,
        ..Limits::default()
    };
    let mut keyspace = Metered::new(Format::V2, limits);
    keyspace.blocks = Some(Default::default());
    for number in 0..4_000 {
        keyspace.run(&format!("ZADD k {number} m{number}"));
    }
    // A new leader starts with an empty cache.
    keyspace.blocks = Some(Default::default());
    let mut read = 0;
    for number in (0..4_000).map(|it| it * 7 % 4_000) {
        let (reply, cost) = keyspace.measure(&format!("ZRANK k m{number}"));
        assert_eq!(reply, rkv_resp::Reply::Integer(number));
        read += cost.read;
    }
    assert!(read / 4_000 <= 8, "{read}");
}
