//! Reads all parts of a collection, or a page of them.
//!
//! So many owners are asked that one of them has whatever was acknowledged. Each answers with the head and a stretch of the parts as
//! it holds them; what they say is merged, and judged by the merged head once all is there. So a collection that was deleted and begun
//! anew meanwhile is never a mix of both.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::{GetOptions, GetPolicy};
use rkv_ring::NodeName;
use rkv_ring::keyspace::Rule;
use rkv_storage::StoreKey;
use rkv_storage::order::after;
use rkv_vnode::Fault;

use super::{Held, What, living, place_of_whole};
use crate::coordinate::{Place, Question, Reply};
use crate::engine::{Done, Engine};
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::replica::KV;

/// Parts in one answer, at most.
const PAGE: u32 = 4_096;
/// The same where one that is there is enough.
const FEW: u32 = 64;

/// Which parts are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// All; an error if they are larger than `limits.value_bytes`.
    All,
    /// All, without their values.
    Names,
    /// One: whether there is any.
    Any,
    /// About `most` of a collection of this type, from this hash of their names on.
    Page {
        /// The type.
        of: Collection,
        /// The hash.
        from: u64,
        /// How many.
        most: u32,
    },
}

/// A collection that is being read.
struct Reading {
    keyspace: Keyspace,
    place: Place,
    wanted: Wanted,
    from: Bytes,
    to: Bytes,
    n: usize,
    r: usize,
    until_ms: u64,
    head: Option<Object>,
    parts: BTreeMap<Bytes, Object>,
    bytes: usize,
    done: Done<Result<Held, KvError>>,
}

/// A page of it that several owners are asked for.
struct Round {
    reading: Option<Reading>,
    asked: Vec<NodeName>,
    /// So many of their places are still to answer.
    missing: usize,
    under_way: usize,
    lists: Vec<List>,
}

/// What one owner holds.
struct List {
    items: Vec<(Bytes, Bytes)>,
    /// All parts before this are among them.
    end: Bytes,
}

impl Engine {
    /// Reads parts of whatever collection the key is.
    pub fn parts(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        wanted: Wanted,
        done: Done<Result<Held, KvError>>,
    ) {
        let done = self.dated(done);
        if self.is_for_collections(keyspace) {
            return self.read_parts(keyspace, key, wanted, &GetOptions::default(), done);
        }
        // Some members may not know that question yet. What the key itself says tells whether there is a need for it.
        let (engine, space, name) = (self.clone(), keyspace.clone(), Bytes::copy_from_slice(key));
        let told = Box::new(move |got: Result<GetOutcome, KvError>| {
            let head = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let (version, wall_ms) = (head.as_ref().map(Object::version), engine.wall_ms());
            let what = match version {
                Some(version) if version.is_live(wall_ms) => What::String,
                Some(version) if version.collection_at(wall_ms).is_some() => {
                    return engine.read_parts(&space, &name, wanted, &GetOptions::default(), done);
                }
                _ => What::Nothing,
            };
            done(Ok(Held {
                head,
                what,
                ..Held::default()
            }));
        });
        self.get_itself(keyspace, key, &GetOptions::default(), told);
    }

    /// Whether the ring says that this keyspace may hold collections: all members know them then.
    pub(super) fn is_for_collections(&self, keyspace: &Keyspace) -> bool {
        let view = self.view();
        let listed = view.ring().keyspaces.named(&keyspace.name);
        listed.is_some_and(|(_, listed)| {
            let has_texts = listed.properties.counters || listed.rule == Rule::Siblings;
            listed.properties.collections || has_texts
        })
    }

    /// The same, where all members know parts.
    pub(super) fn read_parts(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        wanted: Wanted,
        options: &GetOptions,
        done: Done<Result<Held, KvError>>,
    ) {
        let view = self.view();
        let checked = self.may_read(&view, keyspace, key).and_then(|()| {
            let ring_n = view.ring().replicas;
            Ok(GetPolicy::new(options, &keyspace.defaults, ring_n)?)
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return done(Err(error)),
        };
        let place = place_of_whole(keyspace, key);
        let (from, to) = match wanted {
            Wanted::Page { of, from, .. } => StoreKey::parts_from(&place.key, of as u8, from),
            _ => StoreKey::parts_of(&place.key),
        };
        self.read_on(Reading {
            keyspace: keyspace.clone(),
            place,
            wanted,
            from,
            to,
            n: usize::from(policy.n),
            r: usize::from(policy.r),
            until_ms: self.now_ms().saturating_add(policy.timeout_ms),
            head: None,
            parts: BTreeMap::new(),
            bytes: 0,
            done,
        });
    }

    /// Asks for the next page.
    fn read_on(self: &Arc<Self>, reading: Reading) {
        let missing = reading.r;
        let round = Arc::new(Mutex::new(Round {
            reading: Some(reading),
            asked: Vec::new(),
            missing,
            under_way: 0,
            lists: Vec::new(),
        }));
        self.ask_owners(&round);
    }

    /// Asks as many owners as are to answer still.
    fn ask_owners(self: &Arc<Self>, round: &Arc<Mutex<Round>>) {
        loop {
            let mut of = round.lock();
            let Some(reading) = &of.reading else {
                return;
            };
            let now_ms = self.now_ms();
            let view = self.view();
            let preflist = view.preflist(view.ring().partition_of(reading.place.slot));
            let places = || preflist.places.iter().take(reading.n);
            let held = |node: &NodeName| places().filter(|it| it.node == *node).count();
            if of.missing <= of.under_way {
                return;
            }
            let next = places().find(|it| it.up && !of.asked.contains(&it.node));
            let Some(node) = next.map(|place| place.node.clone()) else {
                if of.under_way == 0 {
                    let reading = of.reading.take();
                    drop(of);
                    reading.into_iter().for_each(|it| self.read_later(it));
                }
                return;
            };
            let votes = held(&node);
            let question = Question {
                service: KV,
                slot: reading.place.slot,
                ring: preflist.ring,
                command: reading.command(),
                body: Bytes::new(),
                timeout_ms: reading.until_ms.saturating_sub(now_ms).max(1),
            };
            of.asked.push(node.clone());
            of.under_way += votes;
            drop(of);
            let (engine, round) = (self.clone(), round.clone());
            let told = Box::new(move |reply| engine.hear_owner(&round, votes, reply));
            self.coordinator().ask(&node, question, self.now(), told);
        }
    }

    fn hear_owner(self: &Arc<Self>, round: &Arc<Mutex<Round>>, votes: usize, reply: Option<Reply>) {
        let mut of = round.lock();
        of.under_way = of.under_way.saturating_sub(votes);
        let Some(reading) = &of.reading else {
            return;
        };
        if let Some(list) = reading.list(reply) {
            of.lists.push(list);
            of.missing = of.missing.saturating_sub(votes);
        }
        if of.missing > 0 {
            drop(of);
            return self.ask_owners(round);
        }
        let (reading, lists) = (of.reading.take(), std::mem::take(&mut of.lists));
        drop(of);
        if let Some(mut reading) = reading {
            reading.take(lists);
            self.go_on_reading(reading);
        }
    }

    /// Too few owners answer now: as long as there is time they are asked again.
    fn read_later(self: &Arc<Self>, reading: Reading) {
        if self.now_ms() >= reading.until_ms {
            let why = "too few replicas tell what they hold".to_owned();
            return (reading.done)(Err(KvError::NotListed { why }));
        }
        self.later(Box::new(move |engine| engine.read_on(reading)));
    }

    fn go_on_reading(self: &Arc<Self>, reading: Reading) {
        let most = self.bounds().value_bytes;
        let is_whole = reading.from >= reading.to;
        if reading.wanted == Wanted::All && reading.bytes > most {
            let length = reading.bytes;
            return (reading.done)(Err(KvError::Collection { length, most }));
        }
        if is_whole || reading.has_enough(self.wall_ms()) {
            let floor = self.view().floors().of(reading.keyspace.id);
            if self.host().fault() == Fault::PartsOutliveDelete {
                return reading.end_with_all(self.wall_ms());
            }
            return reading.end(floor, self.wall_ms());
        }
        self.read_on(reading);
    }
}

impl Reading {
    fn command(&self) -> Command {
        let most = match self.wanted {
            Wanted::All | Wanted::Names => PAGE,
            Wanted::Any => FEW,
            Wanted::Page { most, .. } => most.clamp(1, PAGE),
        };
        Command::Parts {
            whole: self.place.key.clone(),
            from: Box::new(self.from.clone()),
            to: Box::new(self.to.clone()),
            most,
            bare: matches!(self.wanted, Wanted::Names | Wanted::Any),
        }
    }

    fn list(&self, reply: Option<Reply>) -> Option<List> {
        let Reply {
            answer: Answer::Keys { next, .. },
            body,
            ..
        } = reply?
        else {
            return None;
        };
        let items = read_items(body).ok()?;
        let end = next.unwrap_or_else(|| self.to.clone());
        Some(List { items, end })
    }

    /// Merges what the owners hold, as far as all have told it.
    fn take(&mut self, lists: Vec<List>) {
        let ends = lists.iter().map(|list| &list.end);
        let end = ends.min().cloned().unwrap_or_else(|| self.to.clone());
        for (key, entry) in lists.into_iter().flat_map(|list| list.items) {
            let Ok(object) = Object::decode(entry) else {
                continue;
            };
            if key == self.place.key {
                match &mut self.head {
                    Some(head) => head.merge(&object),
                    None => self.head = Some(object),
                }
            } else if key < end {
                let bytes = key.len() + object.body().len();
                match self.parts.get_mut(&key) {
                    Some(part) => part.merge(&object),
                    None => {
                        self.bytes += bytes;
                        self.parts.insert(key, object);
                    }
                }
            }
        }
        // An honest answer moves on.
        self.from = end.max(after(&self.from));
    }

    fn has_enough(&self, wall_ms: u64) -> bool {
        let Some(head) = &self.head else {
            return true;
        };
        let lives = |part: &&Object| head.version().holds(part.version(), wall_ms);
        match self.wanted {
            Wanted::All | Wanted::Names => head.version().collection_at(wall_ms).is_none(),
            Wanted::Any if head.version().has_value_beneath() => true,
            Wanted::Any => self.parts.values().any(|part| lives(&part)),
            Wanted::Page { most, .. } => self.parts.values().filter(lives).count() >= most as usize,
        }
    }

    /// The same with a known fault, for tests of the checks.
    fn end_with_all(mut self, wall_ms: u64) {
        let all = self.parts.values();
        let oldest = all.filter_map(|part| part.version().birth()).min();
        if let (Some(head), Some(oldest)) = (&self.head, oldest)
            && head.version().collection().is_some()
        {
            self.head = Some(Object::birth(oldest.of, oldest.as_stamp(), None));
        }
        self.end(0, wall_ms);
    }

    fn end(self, floor: u64, wall_ms: u64) {
        let head = self.head.and_then(|head| head.above(floor));
        let version = head
            .as_ref()
            .map(|head| *head.version())
            .unwrap_or_default();
        let is_above = |part: &Object| part.version().above(floor).is_some();
        let mut parts = Vec::with_capacity(self.parts.len());
        for (key, part) in self.parts.iter().filter(|(_, part)| is_above(part)) {
            if let Some(value) = living(&version, Some(part), wall_ms)
                && let Some((_, _, hash, name)) = StoreKey::split_part(key)
            {
                parts.push((hash, name, value));
            }
        }
        let next = (self.from < self.to).then(|| StoreKey::split_part(&self.from));
        let mut next = next.flatten().map(|(_, _, hash, _)| hash);
        // Those of one hash come together.
        match (next, parts.first()) {
            (Some(cut), Some((first, ..))) if *first < cut => {
                parts.retain(|(hash, ..)| *hash < cut)
            }
            (Some(cut), _) => next = Some(cut + 1),
            _ => {}
        }
        let parts: Vec<_> = parts
            .into_iter()
            .map(|(_, name, value)| (name, value))
            .collect();
        let what = match version.collection_at(wall_ms) {
            Some(birth) if birth.of == Collection::Text => {
                match version.has_value_beneath() || !parts.is_empty() {
                    true => What::String,
                    false => What::Nothing,
                }
            }
            // Of a page nothing can be said that has none.
            Some(birth) if !parts.is_empty() || next.is_some() => What::Collection(birth.of),
            _ if version.is_live(wall_ms) => What::String,
            _ => What::Nothing,
        };
        (self.done)(Ok(Held {
            head,
            what,
            parts,
            next,
            as_of: None,
        }));
    }
}
