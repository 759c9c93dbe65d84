//! A model of copies of one key that exchange only their changes, as two sites do.
//!
//! The copies write with skewed clocks, also without seeing the key. They flush, purge and reap at
//! different times, and receive changes in any order. In the end each must show the same data as a
//! backup, which merges all changes and never purges.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::Command;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Object, Version, WriteVersion};
use rkv_quorum::put::WriteOp;
use rkv_ring::Partition;
use rkv_ring::keyspace::Keyspaces;
use rkv_storage::{Space, StoreKey};
use rkv_testkit::Rng;
use rkv_vnode::{Context, Decision, ElementAction, Merged, Service, Vnode};

use super::sloppy::renewal;
use crate::KvService;

const SITES: usize = 3;
/// No clock is behind by this much.
const SKEW_MS: u64 = 4;

fn vnode() -> Box<dyn Vnode> {
    KvService.vnode(Partition(0))
}

fn head_key() -> Bytes {
    StoreKey::entry(Space::Data, 1, 0, 0, b"k")
}

fn decode(entry: &Bytes) -> Object {
    Object::decode(entry.clone()).unwrap()
}

#[derive(Default)]
struct Replica {
    entries: BTreeMap<Bytes, Bytes>,
    floor: u64,
    reaped: u64,
}

impl Replica {
    fn head(&self) -> Option<Object> {
        self.entries.get(&head_key()).map(decode)
    }

    /// Returns whether the watermark has risen.
    fn flush(&mut self, floor: u64) -> bool {
        let rises = floor > self.floor;
        if rises {
            let cut = |(key, entry)| Some((key, Object::cut(&entry, floor)?));
            let entries = std::mem::take(&mut self.entries).into_iter();
            (self.entries, self.floor) = (entries.filter_map(cut).collect(), floor);
        }
        rises
    }

    fn merged(&self, key: &Bytes, entry: &Bytes) -> Option<Bytes> {
        match vnode().merge(self.entries.get(key), &Object::cut(entry, self.floor)?) {
            Merged::Changed(merged) => Some(merged),
            Merged::Unchanged => None,
        }
    }

    fn after_put(&self, key: Bytes, entry: Bytes, wall_ms: u64) -> Option<Bytes> {
        let mut keyspaces = Keyspaces::default();
        keyspaces.raise(0, self.floor);
        let cx = Context {
            node: &"a".into(),
            partition: Partition(0),
            wall_ms,
            floor: None,
            floors: &keyspaces.floors(),
            reaped: self.reaped,
            held: &|key| Ok(self.entries.get(&key[..]).cloned()),
            look: &|key, see| {
                see(self.entries.get(&key[..]).map(|it| &it[..]));
                Ok(())
            },
        };
        let hint_for = Vec::new();
        match vnode().handle_command(&cx, Command::Put { key, hint_for }, entry) {
            Decision::Write { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns the readable values, each with the key's expiry time.
    fn visible(&self, now_ms: u64) -> Vec<(Bytes, Option<u64>)> {
        let head = self.head().map(|it| *it.version()).unwrap_or_default();
        let has_base = head.has_value_beneath() && head.collection_at(now_ms).is_some();
        let is_visible = |it: &Object| match it.version().is_part() {
            true => head.holds(it.version(), now_ms),
            false => has_base || head.is_live(now_ms),
        };
        let objects = self.entries.values().map(decode).filter(is_visible);
        objects.map(|it| (it.into_body(), head.ends_ms())).collect()
    }
}

struct Model {
    rng: Rng,
    /// If false, expired data is purged and reaped without a final deletion.
    finalizes: bool,
    sites: [Replica; SITES],
    backup: Replica,
    /// Each change has its recipient, and the flush watermark of its sender.
    in_transit: Vec<(usize, u64, Bytes, Bytes)>,
    now_ms: u64,
    horizon_ms: u64,
    writes: u32,
}

impl Model {
    fn store(&mut self, site: usize, key: Bytes, entry: Bytes) {
        let floor = self.sites[site].floor;
        let above = Object::cut(&entry, floor);
        assert_eq!(above.as_ref(), Some(&entry), "flushed data is stored");
        if let Some(merged) = self.backup.merged(&key, &entry) {
            self.backup.entries.insert(key.clone(), merged);
        }
        for to in (0..SITES).filter(|to| *to != site) {
            self.in_transit
                .push((to, floor, key.clone(), entry.clone()));
        }
        self.sites[site].entries.insert(key, entry);
    }

    fn flush(&mut self, site: usize, floor: u64) {
        self.backup.flush(floor);
        if self.sites[site].flush(floor) {
            for (key, survivor) in self.sites[site].entries.clone() {
                self.store(site, key, survivor);
            }
        }
    }

    fn deliver(&mut self) {
        if !self.in_transit.is_empty() {
            let index = self.rng.below(self.in_transit.len() as u64) as usize;
            let (site, floor, key, entry) = self.in_transit.swap_remove(index);
            self.flush(site, floor);
            if let Some(merged) = self.sites[site].merged(&key, &entry) {
                self.store(site, key, merged);
            }
        }
    }

    fn advance_horizon(&mut self) {
        (0..SITES).for_each(|site| self.flush(site, self.backup.floor));
        while !self.in_transit.is_empty() {
            self.deliver();
        }
        self.horizon_ms = self.now_ms - SKEW_MS;
    }

    /// Takes one step of garbage collection for each entry.
    fn collect(&mut self, site: usize) {
        let (vnode, expired_ms) = (vnode(), self.now_ms - SKEW_MS);
        let purged_ms = if self.finalizes { 0 } else { self.horizon_ms };
        for (key, entry) in self.sites[site].entries.clone() {
            let replica = &mut self.sites[site];
            let (head, meta) = (replica.entries.get(&head_key()), vnode.nature(&entry));
            let action = head.map(|head| vnode.fate(head, &entry, purged_ms));
            let finalized = vnode.finalized(&entry, self.now_ms);
            if let Some(ElementAction::Becomes(stub)) = action {
                replica.entries.insert(key, stub);
            } else if let Some(stub) = vnode.shrunk(&entry, expired_ms) {
                self.store(site, key, stub);
            } else if let Some((deleted, due_ms)) = finalized.filter(|_| self.finalizes) {
                if due_ms <= self.horizon_ms {
                    let before = replica.visible(expired_ms);
                    self.store(site, key, deleted);
                    assert_eq!(self.sites[site].visible(expired_ms), before);
                }
            } else if meta.trace_ms.is_some_and(|it| it <= self.horizon_ms)
                && (StoreKey::is_part(&key) || replica.entries.len() == 1)
            {
                replica.entries.remove(&key);
                replica.reaped = replica.reaped.max(meta.newest);
            }
        }
    }

    /// Returns the writes of a random command: that of the key, and the type of an element.
    fn command(
        &mut self,
        head: Option<Object>,
        wall_ms: u64,
    ) -> (Option<WriteOp>, Option<Collection>) {
        let version = head.as_ref().map(|it| *it.version()).unwrap_or_default();
        let at_ms = Some(wall_ms + self.rng.below(12)).filter(|_| self.rng.chance(700));
        let exists = version.is_live(wall_ms) || version.collection_at(wall_ms).is_some();
        let (body, text) = (self.writes.to_string().into(), Collection::Text);
        match (self.rng.below(10), head) {
            (0 | 1, _) => (Some(WriteOp::Value { body, at_ms }), None),
            (2, _) => (Some(WriteOp::Tombstone), None),
            (3..6, Some(value)) if exists => {
                let lasting = version.lasting_ending().filter(|_| self.rng.chance(800));
                let of = lasting.or(version.ending()).unwrap();
                (Some(WriteOp::Deadline { at_ms, of, value }), None)
            }
            (6, head) => (Some(renewal(head, wall_ms)), Some(text)),
            (_, Some(above)) if version.is_live(wall_ms) => {
                (Some(WriteOp::Text { above }), Some(text))
            }
            _ => {
                let of = *self.rng.pick(&[text, Collection::Hash]);
                let floor = match version.under(of, wall_ms) {
                    WriteVersion::Other => return (None, None),
                    _ if of != text && self.rng.chance(300) => version.stamp(),
                    WriteVersion::Birth(_) => return (None, Some(of)),
                    WriteVersion::New(floor) => floor,
                };
                (Some(WriteOp::Birth { of, floor }), Some(of))
            }
        }
    }

    fn write(&mut self, site: usize) {
        self.writes += 1;
        let (wall_ms, is_hinted) = (self.now_ms - self.rng.below(SKEW_MS), self.rng.chance(300));
        let head = self.sites[site].head().filter(|_| !is_hinted);
        let version: Version = head.as_ref().map(|it| *it.version()).unwrap_or_default();
        let stamp = Timestamp {
            time: (wall_ms << 16).max(version.newest()) + 1,
            boot: 1,
            seq: self.writes,
        };
        let (head_op, element_type) = self.command(head, wall_ms);
        let element = element_type.map(|of| {
            let body = self.rng.chance(850).then(|| self.writes.to_string().into());
            let kept = version
                .collection()
                .filter(|_| head_op.is_none() && body.is_some());
            let birth = kept.unwrap_or(CollectionVersion::new(stamp.time, of));
            let key = StoreKey::part(&head_key(), of as u8, &[self.rng.below(2) as u8]);
            (key, WriteOp::Part { birth, body })
        });
        for (key, op) in head_op
            .map(|it| (head_key(), it))
            .into_iter()
            .chain(element)
        {
            let entry = op.whole(stamp).encode().into();
            let stored = match is_hinted {
                true => self.sites[site].merged(&key, &entry),
                false => self.sites[site].after_put(key.clone(), entry, wall_ms),
            };
            let Some(stored) = stored else { return };
            self.store(site, key, stored);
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
}

fn converges(seed: u64, finalizes: bool) -> bool {
    let mut model = Model {
        rng: Rng(seed),
        finalizes,
        sites: Default::default(),
        backup: Replica::default(),
        in_transit: Vec::new(),
        now_ms: 100,
        horizon_ms: 0,
        writes: 0,
    };
    for _ in 0..10 + seed % 40 {
        let site = model.rng.below(SITES as u64) as usize;
        match model.rng.below(24) {
            0..7 => model.write(site),
            7..12 => model.deliver(),
            12..16 => model.collect(site),
            16..18 => model.advance_horizon(),
            18 => model.settle(),
            19 => model.flush(site, (model.now_ms - site as u64) << 16),
            _ => model.now_ms += model.rng.below(10),
        }
    }
    model.settle();
    let expected = model.backup.visible(model.now_ms);
    model
        .sites
        .iter()
        .all(|it| it.visible(model.now_ms) == expected)
}

#[test]
fn copies_converge_whenever_they_flush_purge_and_reap() {
    for seed in 0..rkv_testkit::by_tier(300, 10_000) {
        assert!(converges(seed, true), "seed {seed}");
    }
}

#[test]
fn new_collection_gets_no_flushed_reap_watermark() {
    let replica = Replica {
        floor: 7,
        reaped: 5,
        ..Replica::default()
    };
    let head = Bytes::from(Object::birth(Collection::Hash, Timestamp::last_of(9), None).encode());
    assert_eq!(replica.after_put(head_key(), head.clone(), 0), Some(head));
}

#[test]
fn copies_diverge_if_they_purge_without_a_final_deletion() {
    assert!((0..5_000).any(|seed| !converges(seed, false)));
}
