//! The command table.
//!
//! Each command family has its own file. For commands that Redis has, the flags, categories, tips
//! and key specifications are those of Redis 7, because cluster clients route by them and do not
//! send unlisted commands.

mod cluster;
mod collections;
mod command;
mod connection;
mod diagnostics;
mod expiry;
mod extensions;
mod keys;
mod pubsub;
mod rkv;
mod server;
mod strings;
mod transactions;

use crate::Name;
use crate::command::{Keys, Spec};

/// The command families in lookup order, with the most frequent commands first.
const FAMILIES: &[&[Spec]] = &[
    strings::STRINGS,
    keys::KEYS,
    expiry::EXPIRY,
    collections::HASHES,
    collections::SETS,
    collections::SORTED_SETS,
    rkv::RKV_COMMANDS,
    connection::CONNECTIONS,
    transactions::TRANSACTIONS,
    cluster::CLUSTER,
    server::SERVER,
    command::COMMANDS,
    diagnostics::DIAGNOSTICS,
    extensions::EXTENSIONS,
    pubsub::PUBSUB,
];

/// All commands, each followed by its subcommands.
pub const TABLE: &[Spec] = &joined::<{ count() }>();

const fn count() -> usize {
    let (mut family, mut count) = (0, 0);
    while family < FAMILIES.len() {
        let mut row = 0;
        while row < FAMILIES[family].len() {
            count += 1 + FAMILIES[family][row].subcommand_rows.len();
            row += 1;
        }
        family += 1;
    }
    count
}

const fn joined<const COUNT: usize>() -> [Spec; COUNT] {
    let mut joined = [COMMAND; COUNT];
    let (mut family, mut at) = (0, 0);
    while family < FAMILIES.len() {
        let mut row = 0;
        while row < FAMILIES[family].len() {
            let spec = FAMILIES[family][row];
            joined[at] = named(spec, at);
            at += 1;
            let mut subcommand = 0;
            while subcommand < spec.subcommand_rows.len() {
                joined[at] = named(spec.subcommand_rows[subcommand], at);
                at += 1;
                subcommand += 1;
            }
            row += 1;
        }
        family += 1;
    }
    joined
}

const fn named(spec: Spec, at: usize) -> Spec {
    assert!(at <= u16::MAX as usize, "the index must fit in u16");
    Spec {
        name: Name(at as u16),
        ..spec
    }
}

/// Default field values for a row.
const COMMAND: Spec = Spec {
    name: Name(0),
    text: "",
    arity: 0,
    flags: &[],
    keys: None,
    categories: &[],
    tips: &[],
    usage: "",
    summary: "",
    since: "1.0.0",
    group: "generic",
    differences: "",
    on_strong: "",
    subcommand_rows: &[],
};

/// Returns a key specification in which only the first argument is a key.
const fn one_key(access: &'static [&'static str]) -> Option<Keys> {
    Some(Keys {
        first: 1,
        last: 1,
        step: 1,
        access,
        notes: None,
    })
}

/// Returns a key specification in which every argument is a key.
const fn all_keys(access: &'static [&'static str]) -> Option<Keys> {
    Some(Keys {
        first: 1,
        last: -1,
        step: 1,
        access,
        notes: None,
    })
}

/// Tips that make cluster clients split a command by node and sum the replies.
const SUM_OF_SHARDS: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];
