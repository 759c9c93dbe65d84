//! Keyspace events, with the names that Redis publishes.
//!
//! Events are derived from the command, its reply, and the state of its keys before and after it.
//! Command handlers therefore know nothing about events, and disabled events cost nothing.

mod classes;
mod consumers;
mod replica;

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::arguments::set::{Expire, SetOptions};

use crate::commands::field_ttls;
use crate::{Evaluation, ReadError, Spec};

pub use classes::EventClasses;

/// The number of expired fields that a write command deletes first, so that `hexpired` precedes its
/// own events. Active expiry deletes the rest.
const MAX_EXPIRED_FIELDS: usize = 64;

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The event name, such as `set` or `expired`.
    pub name: &'static str,
    /// The key.
    pub key: Bytes,
}

/// The keys that exist, each with its number of separately stored elements.
type Sizes<'a> = BTreeMap<&'a Bytes, u64>;

impl Evaluation<'_> {
    /// Runs a command like [`Evaluation::run_found`], and appends its events in `classes` to
    /// `events`.
    pub fn run_with_events(
        &mut self,
        spec: &Spec,
        args: &[Bytes],
        classes: EventClasses,
        events: &mut Vec<KeyEvent>,
    ) -> Result<Reply, ReadError> {
        let keys = spec.named_keys_of(args);
        if classes.has(b'm') && (!spec.writes || matches!(spec.name, "getex" | "getdel" | "getset"))
        {
            self.report_misses(&keys, events)?;
        }
        if !spec.writes {
            return self.run_found(spec, args);
        }
        let (before, after) = (Sizes::new(), Sizes::new());
        let mut report = Report {
            classes,
            events,
            before,
            after,
        };
        for key in &keys {
            self.delete_expired(key, MAX_EXPIRED_FIELDS, classes, report.events)?;
            report
                .before
                .extend(self.size(key)?.map(|size| (*key, size)));
        }
        let consumer = consumers::named_by(spec.name, args).filter(|_| classes.has(b't'));
        let mut new_consumers = Vec::new();
        for (key, consumer) in keys.iter().filter_map(|key| Some((*key, consumer?))) {
            if !consumers::exists(self, key, consumer)? {
                new_consumers.push((key, consumer));
            }
        }
        let destination = match spec.name {
            "smove" => self.stored_head(&args[2])?,
            _ => None,
        };
        let bytes = self.bytes();
        let reply = self.run_found(spec, args)?;
        for (key, consumer) in new_consumers {
            if consumers::exists(self, key, consumer)? {
                report.add(b't', "xgroup-createconsumer", key);
            }
        }
        if has_effect(spec.name, &reply, self.bytes() != bytes) {
            for key in &keys {
                report
                    .after
                    .extend(self.size(key)?.map(|size| (*key, size)));
            }
            // The destination of SMOVE is unchanged if it already has the member.
            if destination.is_some() && destination == self.stored_head(&args[2])? {
                report.changed(b's', "srem", &args[1]);
                return Ok(reply);
            }
            match field_ttls::events(self, spec.name, args) {
                Some(names) => report.fields(names, &args[1]),
                None => report.command(spec, args, &keys, &reply),
            }
        }
        Ok(reply)
    }

    /// Appends a `keymiss` event for each key that does not exist.
    fn report_misses(
        &mut self,
        keys: &[&Bytes],
        events: &mut Vec<KeyEvent>,
    ) -> Result<(), ReadError> {
        for key in keys {
            if self
                .stored_head(key)?
                .is_none_or(|head| self.has_expired(&head))
            {
                let (name, key) = ("keymiss", (*key).clone());
                events.push(KeyEvent { name, key });
            }
        }
        Ok(())
    }
}

/// Returns whether Redis would count the command as a change, which can differ from whether it
/// wrote anything.
fn has_effect(name: &str, reply: &Reply, has_written: bool) -> bool {
    match (name, reply) {
        (_, Reply::Error(_)) => false,
        ("hset" | "hmset" | "hincrby" | "hincrbyfloat" | "ltrim", _) => true,
        ("hsetex", Reply::Integer(1)) => true,
        ("sadd" | "xtrim" | "xdel", Reply::Integer(0)) => false,
        _ => has_written,
    }
}

/// Returns whether the options of SET or MSETEX assign an expiry time.
fn sets_expiry(options: &[Bytes]) -> bool {
    SetOptions::parse(options).is_ok_and(|it| matches!(it.expire, Expire::At(_) | Expire::In(_)))
}

/// Collects the events of one command.
struct Report<'a> {
    classes: EventClasses,
    events: &'a mut Vec<KeyEvent>,
    before: Sizes<'a>,
    after: Sizes<'a>,
}

impl<'a> Report<'a> {
    fn command(&mut self, spec: &Spec, args: &'a [Bytes], keys: &[&'a Bytes], reply: &Reply) {
        let (Some(&first), Some(&last)) = (keys.first(), keys.last()) else {
            return;
        };
        let name = spec.name;
        let is = |at: usize, word: &str| {
            args.get(at)
                .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
        };
        // A multi-key pop names the chosen key first in its reply.
        let popped = match reply {
            Reply::Array(all) => keys
                .iter()
                .find(|key| matches!(all.first(), Some(Reply::Bulk(it)) if it == **key)),
            _ => None,
        };
        let popped = popped.map_or(first, |key| *key);
        let side = keys.len() + if name.starts_with('b') { 3 } else { 2 };
        match name {
            "set" | "setnx" | "getset" | "setex" | "psetex" | "mset" | "msetnx" | "rkv.swap" => {
                keys.iter().for_each(|key| self.changed(b'$', "set", key));
                if name.ends_with("setex") || name == "set" && sets_expiry(&args[3..]) {
                    self.changed(b'g', "expire", first);
                }
            }
            "msetex" => {
                let sets_expiry = args.get(2 + 2 * keys.len()..).is_some_and(sets_expiry);
                for key in keys {
                    self.changed(b'$', "set", key);
                    if sets_expiry {
                        self.changed(b'g', "expire", key);
                    }
                }
            }
            "rkv.cas" | "rkv.lock" | "rkv.lease" => {
                self.stored(b'$', "set", first);
                if name == "rkv.cas" && !is(4, "0") && !is(6, "0") {
                    self.changed(b'g', "expire", first);
                }
            }
            "del" | "unlink" | "getdel" | "delex" | "delifeq" => {
                keys.iter().for_each(|key| self.deleted(key))
            }
            "getex" if is(2, "persist") => self.add(b'g', "persist", first),
            "expire" | "pexpire" | "expireat" | "pexpireat" | "getex" => {
                self.stored(b'g', "expire", first)
            }
            "rename" | "renamenx" => {
                self.add(b'n', "new", last);
                self.add(b'g', "rename_from", first);
                self.add(b'g', "rename_to", last);
            }
            "restore" | "restore-asking" if self.after.contains_key(first) => {
                self.add(b'n', "new", first);
                self.add(b'g', "restore", first);
            }
            "restore" | "restore-asking" => self.deleted(first),
            "copy" => {
                self.add(b'n', "new", last);
                self.add(b'g', "copy_to", last);
            }
            "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => {
                self.changed(b'l', if is(4, "right") { "rpush" } else { "lpush" }, last);
                self.changed(b'l', if is(3, "left") { "lpop" } else { "rpop" }, first);
            }
            "blpop" | "brpop" => self.changed(b'l', &name[1..], popped),
            "bzpopmin" | "bzpopmax" => self.changed(b'z', &name[1..], popped),
            "lmpop" | "blmpop" if is(side, "left") => self.changed(b'l', "lpop", popped),
            "lmpop" | "blmpop" => self.changed(b'l', "rpop", popped),
            "zmpop" | "bzmpop" if is(side, "min") => self.changed(b'z', "zpopmin", popped),
            "zmpop" | "bzmpop" => self.changed(b'z', "zpopmax", popped),
            "smove" => {
                self.changed(b's', "srem", first);
                self.changed(b's', "sadd", last);
            }
            "zadd" if matches!(reply, Reply::Double(_)) => self.changed(b'z', "zincr", first),
            "bitop" => self.stored(b'$', "set", first),
            "sinterstore" | "sunionstore" | "sdiffstore" => self.stored(b's', name, first),
            "zinterstore" | "zunionstore" | "zdiffstore" | "zrangestore" | "geosearchstore" => {
                self.stored(b'z', name, first)
            }
            "georadius" | "georadiusbymember" => self.stored(b'z', "georadiusstore", last),
            "sort" if matches!(reply, Reply::Integer(_)) => self.stored(b'l', "sortstore", last),
            "xdelex" | "xackdel" if self.after.get(first) < self.before.get(first) => {
                self.add(b't', "xdel", first)
            }
            "xadd" => {
                let before = self.before.get(first).copied().unwrap_or(0);
                self.changed(b't', name, first);
                if self.after.get(first).is_some_and(|after| *after <= before) {
                    self.add(b't', "xtrim", first);
                }
            }
            _ => {
                if let Some(row) = spec.row(args)
                    && let Some(event) = row.event
                {
                    self.changed(class_of(row.group), event, first);
                }
            }
        }
    }

    /// Emits the events of a command on field TTLs, which may both create and empty its key.
    fn fields(&mut self, names: &[&'static str], key: &'a Bytes) {
        if self.before.insert(key, 0).is_none() {
            self.add(b'n', "new", key);
        }
        names.iter().for_each(|name| self.add(b'h', name, key));
        self.deleted(key);
    }

    /// Emits the event, preceded by `new` if it created the key and followed by `del` if it emptied
    /// the key.
    fn changed(&mut self, class: u8, name: &'static str, key: &'a Bytes) {
        if !self.before.contains_key(key) {
            if !self.after.contains_key(key) {
                return;
            }
            self.before.insert(key, 0);
            self.add(b'n', "new", key);
        }
        self.add(class, name, key);
        self.deleted(key);
    }

    /// Emits the event if the key now exists. Otherwise emits only `del`, if the key existed
    /// before.
    fn stored(&mut self, class: u8, name: &'static str, key: &'a Bytes) {
        match self.after.contains_key(key) {
            true => self.changed(class, name, key),
            false => self.deleted(key),
        }
    }

    /// Emits `del`, at most once, if the key was deleted.
    fn deleted(&mut self, key: &'a Bytes) {
        if !self.after.contains_key(key) && self.before.remove(key).is_some() {
            self.add(b'g', "del", key);
        }
    }

    fn add(&mut self, class: u8, name: &'static str, key: &Bytes) {
        debug_assert!(replica::is_known(name, class), "unlisted event {name}");
        if self.classes.has(class) {
            let key = key.clone();
            self.events.push(KeyEvent { name, key });
        }
    }
}

/// Returns the event class of the commands in a command group.
fn class_of(group: &str) -> u8 {
    match group {
        "string" | "bitmap" | "hyperloglog" => b'$',
        "hash" => b'h',
        "list" => b'l',
        "set" => b's',
        "sorted-set" | "geo" => b'z',
        "stream" => b't',
        _ => b'g',
    }
}
