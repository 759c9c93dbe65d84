//! Compares random commands, several per log entry, with a model and with a redis-server.

use crate::common::model::Model;
use crate::common::random::command;
use crate::common::{Keyspace, Redis, shown, words};
use bytes::Bytes;
use proptest::prelude::*;
use rkv_resp::Protocol;
use rkv_types::{Limits, apply, sweep};

/// Returns limits under which packed collections are split during a run.
fn limits(number: u64) -> Limits {
    Limits {
        packed_parts: [0, 3, 128][number as usize % 3],
        block_members: [2, 4, 512][number as usize / 3 % 3],
        ..Limits::default()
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
    command[0].starts_with(b"H") || command[0].starts_with(b"S")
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
        cases: 150,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_commands_match_the_model(
        numbers in prop::collection::vec(any::<u64>(), 1..120),
        round in 0u64..54, size in 1usize..5,
    ) {
        let (mut keyspace, mut model) = (Keyspace::new(limits(round)), Model::default());
        let commands = numbers.into_iter().map(|number| command(number, |name| is_of(round / 9, name)));
        let commands: Vec<_> = commands.filter(|command| Model::knows(command)).collect();
        let expected: Vec<_> = commands.iter().map(|command| model.run(command)).collect();
        let replies = commands.chunks(size).flat_map(|commands| keyspace.run(commands));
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
        for note in std::mem::take(&mut keyspace.dropped) {
            while keyspace.table.contains_key(&note) {
                let writes = sweep(&keyspace.table, &note, 2).expect("in-memory reads cannot fail");
                apply(&mut keyspace.table, writes);
            }
        }
        prop_assert!(keyspace.table.is_empty(), "{:?}", keyspace.table);
    }
}
