//! Verifies on generated commands that a command touches only the keys by which it is authorised
//! and routed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::acl::User;
use rkv_ring::Slot;
use rkv_types::store::key_layout;
use rkv_types::{Context, Entry, Evaluation, ReadError, Table};

use super::generator::Generator;
use super::grammar::Grammar;
use super::peer::Peer;
use super::{Command, command, name, shown};

/// A table that records the store keys that are read.
#[derive(Default)]
struct Recorder {
    entries: BTreeMap<Bytes, Bytes>,
    read: RefCell<Vec<Bytes>>,
}

impl Recorder {
    fn record(&self, entries: Vec<Entry>) -> Vec<Entry> {
        let keys = entries.iter().map(|(key, _)| key.clone());
        self.read.borrow_mut().extend(keys);
        entries
    }
}

impl Table for Recorder {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.read.borrow_mut().push(Bytes::copy_from_slice(key));
        Table::get(&self.entries, key)
    }

    fn range(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(self.record(Table::range(&self.entries, from, to, most)?))
    }

    fn range_back(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(self.record(self.entries.range_back(from, to, most)?))
    }
}

#[derive(Default)]
struct Checker {
    table: Recorder,
    last_id: u64,
    succeeded: BTreeSet<String>,
    /// The first violation of each kind and command.
    violations: BTreeMap<(String, &'static str), String>,
}

impl Checker {
    fn run(&mut self, args: &Command) {
        let mut context = Context {
            now_ms: 1_800_000_000_000,
            last_id: self.last_id,
            ..Context::default()
        };
        context.limits.value_bytes = 1 << 16;
        let mut evaluation = Evaluation::new(&self.table, context);
        let reply = evaluation.run(args).unwrap();
        let outcome = evaluation.finish();
        self.last_id = outcome.last_id;
        let read = self.table.read.take();
        let written = Vec::from_iter(outcome.writes.iter().map(|(key, _)| key.clone()));
        rkv_types::apply(&mut self.table.entries, outcome.writes);
        if !matches!(reply, Reply::Error(_)) {
            self.succeeded.insert(name(args));
        }
        // These list key names, and are authorised by the command alone.
        if !["scan", "keys", "randomkey"].contains(&name(args).as_str()) {
            self.check(args, &read, &written);
        }
    }

    fn check(&mut self, args: &Command, read: &[Bytes], written: &[Bytes]) {
        let mut violate = |kind, detail: String| {
            let text = || format!("{}: {kind}: {detail}", shown(args));
            self.violations
                .entry((name(args), kind))
                .or_insert_with(text);
        };
        let declared = rkv_groups::keys_of(args).unwrap_or_default();
        let request = std::slice::from_ref(args);
        let routed = rkv_groups::slot_of(request).filter(|_| !rkv_groups::crosses_slots(request));
        let mut touched = BTreeSet::new();
        for (entries, is_write) in [(read, false), (written, true)] {
            for entry in entries {
                let (slot, is_head) = key_layout::slot_of(entry);
                if routed.is_some_and(|routed| routed != slot) {
                    violate("touches a slot that it was not routed to", slot.to_string());
                }
                if is_head {
                    touched.insert((key_layout::key_of(entry).0, is_write));
                } else if !declared.iter().any(|key| Slot::of(key).0 == slot) {
                    violate(
                        "touches the elements of an undeclared key",
                        slot.to_string(),
                    );
                }
            }
        }
        for (key, is_write) in touched {
            // A user with full access to every other argument, and at most read access to the key.
            let others = args.iter().filter(|arg| **arg != key);
            let mut rules = Vec::from_iter(others.filter_map(|arg| exact_pattern(arg)));
            rules.sort();
            rules.dedup();
            let read_all = if is_write { "%R~*" } else { "" };
            let user = User::parse(&format!("+@all {read_all} {}", rules.join(" "))).unwrap();
            if user.rules.check(args, &declared).is_ok() {
                let kind = match is_write {
                    true => "writes a key without permission",
                    false => "reads a key without permission",
                };
                violate(kind, key.escape_ascii().to_string());
            }
        }
    }
}

/// Returns the ACL rule that matches exactly this key, if it can be written as one word.
fn exact_pattern(key: &[u8]) -> Option<String> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"{}_*->.".contains(byte);
    let key = str::from_utf8(key)
        .ok()
        .filter(|_| key.iter().all(is_plain))?;
    (!key.is_empty()).then(|| format!("~{}", key.replace('*', "[*]")))
}

#[test]
fn commands_touch_only_authorised_and_routed_keys() {
    let grammar = Grammar::load(Peer::NEWEST).unwrap();
    let mut checker = Checker::default();
    for seed in 0..100 {
        checker.table.entries.clear();
        let mut generator = Generator::new(&grammar, seed);
        for args in (0..200).flat_map(|_| generator.unrestricted_step()) {
            checker.run(&args);
        }
    }
    for line in [
        "RPUSH {*}l a",
        "SORT {*}l BY {*}w",
        "SORT {*}l ALPHA GET w_*->{*}",
        "SORT {*}l ALPHA GET w_* STORE w_*",
        "RKV.ID {*}l",
        "RKV.LIST {*}l 0 1",
        "RKV.HASH {*}h 0 1",
        "XGROUP CREATE {*}x g 0 MKSTREAM",
        "RKV.CONSUMERS {*}x g c 1 1",
        "RKV.PENDING {*}x g 1-0 c 1 1",
        "RKV.XDELEX {*}x DELREF ANY 1-0",
        "RKV.SWAP k a b",
        "RKV.CAS {*}c 0 a 1 b 0",
        "RKV.LOCK {*}k owner 1000",
        "RKV.LEASE {*}k 1 1000",
    ] {
        checker.run(&command(&Vec::from_iter(line.split(' '))));
    }
    let violations = Vec::from_iter(checker.violations.into_values());
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    let names = rkv_types::command::all().map(|spec| spec.name);
    let missing = Vec::from_iter(names.filter(|name| !checker.succeeded.contains(*name)));
    assert!(missing.is_empty(), "add to grammar.txt: {missing:?}");
}
