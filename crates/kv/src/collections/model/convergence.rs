//! Checks random histories of three sites that exchange only their changes.
//!
//! The sites write with skewed clocks, sometimes without seeing the key's current state. They
//! flush, purge and reap at different times, and receive changes in any order. In the end each must
//! return the same data as a backup, which merges all changes and never purges.
//!
//! The one exception is a SET value that a hash has replaced. A record has room for one type only,
//! so the value stays in it, hidden. A site loses it when it reaps the emptied hash. The backup
//! keeps it, and adds a later increment to it if that comes from a fallback, which has no reap
//! watermark.

use bytes::Bytes;
use rkv_messages::message;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::Object;
use rkv_testkit::Rng;

use super::client::{Client, view};
use super::replica::{Replica, decode, record_key};
use super::{Command, Commands, Flaw, HASH, View};
use crate::collections::Rules;
use crate::collections::text::number_of;

const SITES: usize = 3;
/// The exclusive upper bound on how far a clock lags.
const SKEW_MS: u64 = 40;

const LONG_TTL: Command = Command::Expire(50);
const COMMANDS: [Command; 12] = [
    Command::Set(None),
    Command::Set(Some(1)),
    Command::Delete,
    Command::Expire(0),
    Command::Expire(1),
    Command::Expire(2),
    Command::Persist,
    Command::Increment,
    Command::Increment,
    Command::Add(HASH, 0),
    Command::Add(HASH, 1),
    Command::Remove(HASH, 0),
];

struct Model {
    rng: Rng,
    /// Whether an expiry is turned into a replicated deletion before its data is purged and reaped.
    finalizes: bool,
    sites: [Replica; SITES],
    backup: Replica,
    /// The SET values that a site has reaped with the record of an emptied hash.
    reaped_with_hash: Commands,
    has_increment_on_fallback: bool,
    /// The undelivered changes: the recipient, the sender's flush watermark, the key and the entry.
    in_transit: Vec<(usize, u64, Bytes, Bytes)>,
    now_ms: u64,
    horizon_ms: u64,
    writes: usize,
}

impl Model {
    /// Sends a site's entry to the backup and the other sites.
    fn log(&mut self, site: usize, key: &Bytes) {
        let (flushed, entry) = (self.sites[site].flushed, &self.sites[site].entries[key]);
        let above = Object::cut(entry, flushed);
        assert_eq!(above.as_ref(), Some(entry), "flushed data is stored");
        self.backup.merge(key, entry, Flaw::None);
        for to in (0..SITES).filter(|to| *to != site) {
            self.in_transit
                .push((to, flushed, key.clone(), entry.clone()));
        }
    }

    fn flush(&mut self, site: usize, flushed: u64) {
        self.backup.flush(flushed);
        if self.sites[site].flush(flushed) {
            for survivor in self.sites[site].entries.clone().keys() {
                self.log(site, survivor);
            }
        }
    }

    fn deliver(&mut self) {
        if !self.in_transit.is_empty() {
            let index = self.rng.below(self.in_transit.len() as u64) as usize;
            let (site, flushed, key, entry) = self.in_transit.swap_remove(index);
            self.flush(site, flushed);
            if self.sites[site].merge(&key, &entry, Flaw::None) {
                self.log(site, &key);
            }
        }
    }

    fn advance_horizon(&mut self) {
        (0..SITES).for_each(|site| self.flush(site, self.backup.flushed));
        while !self.in_transit.is_empty() {
            self.deliver();
        }
        self.horizon_ms = self.now_ms - SKEW_MS;
    }

    fn collect(&mut self, site: usize) {
        let (replica, expired_ms) = (&mut self.sites[site], self.now_ms - SKEW_MS);
        let before = view(replica, expired_ms);
        let hidden = value_hidden_by_hash(replica);
        let changes = replica.collect(expired_ms, self.horizon_ms, self.finalizes);
        if replica.entries.is_empty() {
            self.reaped_with_hash |= hidden;
        }
        assert!(view(replica, expired_ms) == before || !self.finalizes);
        changes.iter().for_each(|(key, _)| self.log(site, key));
    }

    fn write_at_random(&mut self, site: usize) {
        let (wall_ms, is_hinted) = (self.now_ms - self.rng.below(SKEW_MS), self.rng.chance(300));
        let mut commands = vec![*self.rng.pick(&COMMANDS)];
        if is_hinted && self.rng.chance(500) {
            commands.push(LONG_TTL);
        }
        self.write(site, &commands, wall_ms, is_hinted);
    }

    /// Executes `commands` at `site`. If `is_hinted` is set, they run on a fallback that has no
    /// entries for the key, and the result is merged into the site.
    fn write(&mut self, site: usize, commands: &[Command], wall_ms: u64, is_hinted: bool) {
        self.writes += 1;
        let mut replicas = [self.sites[site].clone()];
        if is_hinted {
            self.has_increment_on_fallback |= commands.contains(&Command::Increment);
            (replicas[0].entries, replicas[0].reaped) = Default::default();
        }
        let mut client = Client {
            replicas: &mut replicas,
            readers: &[0],
            writers: &[0],
            position: self.writes,
            // After a partial read, a counter starts a new element.
            node: if is_hinted { SITES + self.writes } else { site } as u8,
            wall_ms,
            hybrid_ms: wall_ms,
            is_partial: is_hinted,
            rules: Rules::TimestampOrder,
            flaw: Flaw::None,
        };
        for command in commands {
            client.execute(*command);
        }
        for (key, entry) in &replicas[0].entries {
            if self.sites[site].merge(key, entry, Flaw::None) {
                self.log(site, key);
            }
        }
    }

    /// Runs until only live data remains.
    fn settle(&mut self) {
        for _ in 0..3 {
            self.now_ms += 2 * SKEW_MS;
            self.advance_horizon();
            (0..2 * SITES).for_each(|site| self.collect(site % SITES));
        }
        self.advance_horizon();
    }

    fn new(seed: u64, finalizes: bool) -> Model {
        Model {
            rng: Rng(seed),
            finalizes,
            sites: Default::default(),
            backup: Replica::default(),
            reaped_with_hash: 0,
            has_increment_on_fallback: false,
            in_transit: Vec::new(),
            now_ms: 1_000,
            horizon_ms: 0,
            writes: 0,
        }
    }

    /// Fails unless all sites converge to the state of the backup.
    fn check(mut self) -> Result<(), String> {
        self.settle();
        let shown = |it: &Replica| view(it, self.now_ms);
        let describe = |it: &Replica| {
            let objects = Vec::from_iter(it.entries.values().map(decode));
            format!("{:?} of {objects:?}", shown(it))
        };
        let mut expected = shown(&self.backup);
        if self.has_increment_on_fallback {
            expected.values &= shown(&self.sites[0]).values | !self.reaped_with_hash;
        }
        if expected.values == 0 {
            expected = View::default();
        }
        match self.sites.iter().find(|it| shown(it) != expected) {
            Some(site) => Err(format!(
                "{}, not {}",
                describe(site),
                describe(&self.backup)
            )),
            None => Ok(()),
        }
    }
}

/// Returns the SET value in the replica's record if that is the record of a hash, and otherwise 0.
fn value_hidden_by_hash(replica: &Replica) -> Commands {
    let is_hash = |record: &Object| {
        record
            .version()
            .collection()
            .is_some_and(|it| it.of == HASH)
    };
    let record = replica
        .entries
        .get(&record_key())
        .map(decode)
        .filter(is_hash);
    record
        .and_then(|record| number_of(record.body()))
        .unwrap_or(0) as Commands
}

fn random_history(seed: u64) -> Model {
    let mut model = Model::new(seed, true);
    for _ in 0..10 + seed % 40 {
        let site = model.rng.below(SITES as u64) as usize;
        match model.rng.below(24) {
            0..7 => model.write_at_random(site),
            7..12 => model.deliver(),
            12..16 => model.collect(site),
            16..18 => model.advance_horizon(),
            18 => model.settle(),
            19 => model.flush(site, (model.now_ms - site as u64) << 16),
            _ => model.now_ms += model.rng.below(100),
        }
    }
    model
}

#[test]
fn copies_converge_whenever_they_flush_purge_and_reap() {
    for seed in rkv_testkit::seeds_by_each_tier(300, 2_000, 10_000) {
        assert_eq!(random_history(seed).check(), Ok(()), "seed {seed}");
    }
}

#[test]
fn backup_keeps_a_replaced_set_value_that_the_sites_have_reaped() {
    let mut model = Model::new(0, true);
    model.write(0, &[Command::Set(None)], model.now_ms, false);
    // This site has not seen the string.
    let emptied_hash = [Command::Add(HASH, 0), Command::Remove(HASH, 0)];
    model.write(1, &emptied_hash, model.now_ms + 1, false);
    model.settle();
    // An owner would add its reap watermark, which deletes the value in the backup too.
    model.write(0, &[Command::Increment], model.now_ms, true);
    model.settle();
    let (set, increment) = (1 << 1, 1 << 3);
    assert_eq!(view(&model.sites[0], model.now_ms).values, increment);
    assert_eq!(view(&model.backup, model.now_ms).values, set | increment);
    assert_eq!(model.check(), Ok(()));
}

#[test]
fn new_collection_gets_no_flushed_reap_watermark() {
    let mut replica = Replica {
        flushed: 7,
        reaped: 5,
        ..Replica::default()
    };
    let record = Bytes::from(Object::birth(HASH, Timestamp::last_of(9), None).encode());
    let (key, hint_for) = (record_key(), Vec::new());
    replica.execute(message::Command::Put { key, hint_for }, &record, Flaw::None);
    assert_eq!(replica.entries[&record_key()], record);
}

#[test]
fn copies_diverge_if_they_purge_without_a_final_deletion() {
    for finalizes in [true, false] {
        let mut model = Model::new(0, finalizes);
        model.write(
            0,
            &[Command::Add(HASH, 0), Command::Expire(0)],
            model.now_ms,
            false,
        );
        model.settle();
        model.write(1, &[Command::Add(HASH, 1), LONG_TTL], model.now_ms, true);
        assert_eq!(model.check().is_ok(), finalizes);
    }
}
