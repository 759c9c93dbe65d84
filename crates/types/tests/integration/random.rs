//! Compares random commands, several per log entry, with a model and with a redis-server.

use crate::common::model::Model;
use crate::common::random::command;
use crate::common::{Keyspace, Redis, shown, words};
use bytes::Bytes;
use proptest::prelude::*;
use rkv_resp::Protocol;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{Format, Limits};

/// Returns limits under which packed collections are split during a run.
fn limits(number: u64) -> Limits {
    Limits {
        packed_parts: [0, 3, 128][number as usize % 3],
        block_members: [2, 4, 512][number as usize / 3 % 3],
        segment_bytes: [1, 3][number as usize % 2],
        inline_deletes: number % 4 / 2,
        ..Limits::default()
    }
}

/// Prepares the next log entry: upgrades the format at entry `upgrade_at`, and lets `number` decide
/// on background work and on whether a split is expected.
fn between_entries(keyspace: &mut Keyspace, (entry, upgrade_at): (usize, usize), number: u64) {
    let [sweeps, relocates, splits, page, ..] = number.to_be_bytes().map(usize::from);
    if entry >= upgrade_at {
        keyspace.context.format = Format::V2;
    }
    keyspace.context.is_unsharded = splits % 8 != 0;
    if sweeps % 4 == 0 {
        keyspace.sweep_page(1 + page % 3);
    }
    if relocates % 2 == 0 {
        keyspace.relocate_page(1 + page % 3);
    }
}

/// Like [`is_of`], with more of the commands that segment strings and hide ranges.
fn is_of_family(number: u64, name: &str) -> bool {
    const OF_STRINGS: [&str; 6] = ["GET", "SET", "APPEND", "BIT", "INCR", "MGET"];
    match number % 5 {
        _ if ["RENAME", "COPY"].contains(&name) => true,
        0 => OF_STRINGS.iter().any(|start| name.starts_with(start)),
        1 => name.starts_with('X'),
        2 => [
            "ZADD", "ZREM", "ZRAN", "ZREV", "ZSC", "ZINCR", "ZPOP", "ZCOUNT",
        ]
        .iter()
        .any(|start| name.starts_with(start)),
        3 => name.starts_with('L') || name.starts_with("RP"),
        _ => true,
    }
}

/// Selects the commands of a run. Most runs use one type plus the generic commands, so that
/// WRONGTYPE errors are rare.
fn is_of(number: u64, name: &str) -> bool {
    const OF_ALL: [&str; 11] = [
        "DEL",
        "UNLINK",
        "EXISTS",
        "TYPE",
        "RENAME",
        "RENAMENX",
        "COPY",
        "EXPIRE",
        "EXPIREAT",
        "EXPIRETIME",
        "PERSIST",
    ];
    match number % 6 {
        _ if OF_ALL.contains(&name) => true,
        0 => name.starts_with('H'),
        1 => name.starts_with('S') && !name.starts_with("SET") && name != "STRLEN",
        2 | 3 => name.starts_with('Z'),
        4 => name.starts_with('L') || name.starts_with("RP"),
        _ => true,
    }
}

/// Returns whether the reply may be in hash order.
fn is_unordered(command: &[Bytes]) -> bool {
    command[0].starts_with(b"H") || command[0] == "ZSCAN" || command[0].starts_with(b"S")
}

/// Returns whether the reply is in insertion order only in the second format.
fn depends_on_format(command: &[Bytes]) -> bool {
    is_unordered(command) && command[0] != "ZSCAN"
}

/// `REDIS=127.0.0.1:PORT cargo test -p rkv-types --test integration random:: -- --ignored`
#[test]
#[ignore = "needs a redis-server, and flushes it"]
#[allow(
    clippy::disallowed_methods,
    reason = "the reference server is external"
)]
fn random_commands_match_redis() {
    let address = std::env::var("REDIS").expect("REDIS names a server's address");
    let rounds = std::env::var("ROUNDS").map_or(300, |rounds| rounds.parse().expect("a number"));
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let mut redis = Redis::connect(&address, protocol);
        for round in 0..rounds {
            redis.query(&words("FLUSHALL"), false);
            let mut keyspace = Keyspace::new(limits(round));
            let mut history = String::new();
            for number in 0..100 {
                let chance = (round << 8 | number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                between_entries(
                    &mut keyspace,
                    (number as usize, round as usize % 120),
                    chance,
                );
                let size = 1 + number % 4;
                let commands: Vec<_> = (0..size)
                    .map(|at| command(round << 32 | number << 8 | at, |name| is_of(round, name)))
                    .collect();
                let replies = keyspace.run(&commands);
                for (command, reply) in commands.iter().zip(replies) {
                    let is_unordered = is_unordered(command);
                    let expected = redis.query(command, is_unordered);
                    let reply = shown(&reply, protocol, is_unordered);
                    let line = command.join(&b' ').escape_ascii().to_string();
                    history += &format!("{line}\n  {reply}\n");
                    assert_eq!(reply, expected, "round {round}\n{history}");
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: rkv_testkit::by_tier(8, 150),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_commands_match_the_model(
        numbers in prop::collection::vec(any::<u64>(), 1..120),
        round in 0u64..54, size in 1usize..5, upgrade_at in 0usize..40,
    ) {
        let (mut keyspace, mut model) = (Keyspace::new(limits(round)), Model::default());
        let commands = numbers.iter().map(|number| command(*number, |name| is_of(round / 9, name)));
        let commands: Vec<_> = commands.filter(|command| Model::knows(command)).collect();
        let expected: Vec<_> = commands.iter().map(|command| model.run(command)).collect();
        let replies = commands.chunks(size).enumerate().flat_map(|(entry, commands)| {
            between_entries(&mut keyspace, (entry, upgrade_at), numbers[entry]);
            keyspace.run(commands)
        });
        let replies: Vec<_> = replies.collect();
        for ((command, reply), expected) in commands.iter().zip(&replies).zip(&expected) {
            let text = |reply| shown(reply, Protocol::Resp3, is_unordered(command));
            prop_assert_eq!(text(reply), text(expected), "{:?}", command);
        }
    }

    #[test]
    fn delete_and_sweep_leave_no_entries(
        numbers in prop::collection::vec(any::<u64>(), 1..120), round in 0u64..54,
    ) {
        let mut keyspace = Keyspace::new(limits(round));
        let commands = numbers.into_iter().map(|number| command(number, |name| is_of(round / 9, name)));
        for command in commands.chain([words("DEL a b c {a}1 {a}2")]) {
            keyspace.run(&[command]);
        }
        while keyspace.sweep_page(2) {}
        prop_assert!(keyspace.table.is_empty(), "{:?}", keyspace.table);
    }

    /// The reference stays in the first format with default limits, so it has no segments, hidden
    /// ranges or displaced collections.
    #[test]
    fn upgraded_keyspace_replies_the_same_and_leaks_nothing(
        numbers in prop::collection::vec(any::<u64>(), 100..400),
        round in 0u64..180, size in 1usize..4, upgrade_at in 0usize..30,
    ) {
        let mut keyspace = Keyspace::new(limits(round));
        let mut reference = Keyspace::new(Limits::default());
        for (entry, numbers) in numbers.chunks(size).enumerate() {
            between_entries(&mut keyspace, (entry, upgrade_at), numbers[0]);
            let commands = numbers.iter().map(|number| command(*number, |name| is_of_family(round, name)));
            let commands = Vec::from_iter(commands);
            let replies = keyspace.run(&commands).into_iter().zip(reference.run(&commands));
            for (command, (reply, expected)) in commands.iter().zip(replies) {
                let text = |reply| shown(reply, Protocol::Resp3, depends_on_format(command));
                prop_assert_eq!(text(&reply), text(&expected), "{:?}", command);
            }
        }
        while keyspace.relocate_page(2) {}
        while keyspace.sweep_page(2) {}
        // After that, a shard with only one slot has all data of that slot's keys.
        for key in ["a", "b", "c", "{a}1", "{a}2"] {
            let mut shard = Keyspace::new(limits(round));
            shard.table = keyspace.table.clone();
            shard.table.retain(|it, _| slot_of(it).0 == rkv_ring::Slot::of(key.as_bytes()).0);
            let reads = ["GET #", "HGETALL #", "SMEMBERS #", "LRANGE # 0 -1", "ZRANGE # 0 -1", "ZSCAN # 0 COUNT 100", "XINFO STREAM # FULL"];
            let reads = reads.map(|line| words(&line.replace('#', key)));
            let text = |replies: Vec<_>| {
                let replies = replies.iter().zip(&reads);
                Vec::from_iter(replies.map(|(it, read)| shown(it, Protocol::Resp3, depends_on_format(read))))
            };
            prop_assert_eq!(text(shard.run(&reads)), text(reference.run(&reads)));
        }
        keyspace.run(&[words("DEL a b c {a}1 {a}2")]);
        while keyspace.sweep_page(2) {}
        prop_assert!(keyspace.table.is_empty(), "{:?}", keyspace.table);
    }
}
