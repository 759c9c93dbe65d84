//! Put, get and delete with quorums, and commands to any service.
//!
//! Each call returns at once; the caller is called back once, perhaps before the call returns.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::Get;
use rkv_quorum::clock::Stamp;
use rkv_quorum::object::{Kind, Version};
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, GetPolicy, PutOptions, PutPolicy};
use rkv_quorum::put::Draft;
use rkv_ring::{DEFAULT_KEYSPACE, NodeName, Partition, Preflist, Slot};
use rkv_vnode::{Fault, View};
use rkv_wire::message::{Answer, Command, CopyState, ServiceId};

use crate::coordinate::{Now, Place, Question, Reply, Times};
use crate::engine::{Done, Engine, Errand};
use crate::error::KvError;
use crate::figures::{End, Op};
use crate::keyspace::{Keyspace, NOWHERE, Strings};
use crate::replica::KV;

/// What is to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// A value, until a deadline if it has one (unix milliseconds).
    Value {
        /// The value.
        body: Bytes,
        /// When it ends.
        at_ms: Option<u64>,
    },
    /// A value that keeps the deadline of the one it replaces: the deadline is read first, the value is not.
    ValueKeepingDeadline {
        /// The value.
        body: Bytes,
    },
    /// Nothing any more: a tombstone.
    Delete,
}

impl Write {
    fn op(&self) -> Op {
        match self {
            Write::Value { .. } | Write::ValueKeepingDeadline { .. } => Op::Put,
            Write::Delete => Op::Delete,
        }
    }
}

/// What one replica holds now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaView {
    /// Who.
    pub node: NodeName,
    /// For which partition.
    pub partition: Partition,
    /// Which place of the row.
    pub replica: u8,
    /// What it holds, in a word: value, tombstone, missing, filling, unreachable.
    pub state: &'static str,
    /// The version held.
    pub version: String,
    /// A hash of the value held.
    pub digest: String,
}

impl Engine {
    /// Writes.
    pub fn put(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        write: Write,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        if keyspace.strings == Strings::Siblings {
            return self.put_over_all(keyspace, key, write, options, done);
        }
        let length = match &write {
            Write::Value { body, .. } | Write::ValueKeepingDeadline { body } => body.len(),
            Write::Delete => 0,
        };
        let view = self.host().view_now();
        let checked = self.may_write(&view, keyspace, key, length).and_then(|()| {
            let ring_n = view.ring().replicas;
            Ok(PutPolicy::new(options, &keyspace.defaults, ring_n)?)
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return self.refuse(write.op(), error, done),
        };
        let draft = match write {
            Write::Value { body, at_ms } => {
                let at_ms = at_ms.or_else(|| keyspace.ends_ms(self.wall_ms()));
                Draft::Value { body, at_ms }
            }
            Write::Delete => Draft::Tombstone,
            Write::ValueKeepingDeadline { body } => {
                return self.put_keeping_deadline(keyspace, key, body, policy, done);
            }
        };
        let stamp = self.stamp(&view);
        drop(view);
        self.start_put(keyspace, key, (draft, stamp), policy, done);
    }

    pub(crate) fn start_put(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (draft, stamp): (Draft, Stamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let (slot, key) = keyspace.locate(key);
        self.start_put_at(Place { slot, key }, (draft, stamp), policy, done);
    }

    /// The same of what lies at this place.
    pub(crate) fn start_put_at(
        &self,
        place: Place,
        (draft, stamp): (Draft, Stamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let view = self.host().view_now();
        let preflist = view.preflist(view.ring().partition_of(place.slot)).clone();
        drop(view);
        let (times, coordinator) = (self.times(policy.timeout_ms), self.coordinator());
        coordinator.put((draft, stamp), policy, &preflist, place, times, done);
    }

    fn put_keeping_deadline(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        body: Bytes,
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let options = GetOptions {
            n: Some(u32::from(policy.n)),
            timeout_ms: Some(policy.timeout_ms),
            ..GetOptions::default()
        };
        let engine = self.clone();
        let (space, name) = (keyspace.clone(), key.to_vec());
        let and_put = Box::new(move |got: Result<GetOutcome, KvError>| match got {
            Ok(got) => {
                if let Err(error) = engine.clock_agrees() {
                    return engine.refuse(Op::Put, error, done);
                }
                let wall_ms = engine.wall_ms();
                let version = got.object.map(|object| *object.version());
                let live = version.filter(|version| version.is_live(wall_ms));
                let at_ms = match live {
                    Some(version) => version.ends_ms(),
                    None => space.ends_ms(wall_ms),
                };
                let draft = Draft::Value { body, at_ms };
                let stamp = engine.stamp(&engine.host().view_now());
                engine.start_put(&space, &name, (draft, stamp), policy, done);
            }
            Err(error) => done(Err(error)),
        });
        self.get(keyspace, key, &options, and_put);
    }

    /// Reads; a string in parts is put together.
    pub fn get(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        match keyspace.strings {
            Strings::Whole => self.get_itself(keyspace, key, options, done),
            _ => self.get_text(keyspace, key, options, done),
        }
    }

    /// Reads the key's own object, whatever parts it has.
    pub(crate) fn get_itself(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let (slot, entry) = keyspace.locate(key);
        self.get_at(keyspace, key, Place { slot, key: entry }, options, done);
    }

    /// Reads what lies at this place, which is `key` or a part of it.
    pub(crate) fn get_at(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        place: Place,
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let view = self.host().view_now();
        let checked = self.may_read(&view, keyspace, key).and_then(|()| {
            let ring_n = view.ring().replicas;
            Ok(GetPolicy::new(options, &keyspace.defaults, ring_n)?)
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return self.refuse(Op::Get, error, done),
        };
        let preflist = view.preflist(view.ring().partition_of(place.slot)).clone();
        drop(view);
        let (host, keyspace) = (self.host().clone(), keyspace.id);
        let done = Box::new(move |result: Result<GetOutcome, KvError>| {
            // A replica may have answered before it knew of a flush that this node knows of.
            let floor = host.view_now().floors().of(keyspace);
            let seen = |mut got: GetOutcome| {
                got.object = got.object.and_then(|object| object.above(floor));
                got
            };
            done(result.map(seen));
        });
        self.start_get(&preflist, place, policy, done);
    }

    fn start_get(
        &self,
        preflist: &Arc<Preflist>,
        place: Place,
        policy: GetPolicy,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let (times, coordinator) = (self.times(policy.timeout_ms), self.coordinator());
        let mut get = Get::new(policy, preflist);
        match self.host().fault() {
            Fault::FallbackAbsenceVotes => get.count_absence(),
            Fault::GetNeverHedges => get.never_hedge(),
            _ => {}
        }
        coordinator.spare(&mut get, self.bounds().sparing_from, times.now.ms());
        coordinator.get(get, policy.r, place, times, done);
    }

    /// Who answers for `key` now.
    pub fn preflist(&self, key: &[u8]) -> (Slot, Arc<Preflist>) {
        let slot = Slot::of(key);
        let view = self.view();
        let partition = view.ring().partition_of(slot);
        (slot, view.preflist(partition).clone())
    }

    /// What each replica of `key` holds now: asked one by one, nothing is repaired.
    pub fn replicas(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        timeout_ms: u64,
        done: Done<Result<Vec<ReplicaView>, KvError>>,
    ) {
        let view = self.view();
        if let Err(error) = self.may_read(&view, keyspace, key) {
            return done(Err(error));
        }
        let (slot, key) = keyspace.locate(key);
        let preflist = view.preflist(view.ring().partition_of(slot)).clone();
        let wall_ms = self.wall_ms();
        let count = preflist.places.len();
        let gathering = Arc::new(Mutex::new(Some(Gathering {
            views: vec![None; count],
            done,
        })));
        for (at, place) in preflist.places.iter().enumerate() {
            let (partition, replica) = (preflist.partition, place.replica);
            let gathering = gathering.clone();
            let node = place.node.clone();
            let tell = move |reply: Option<Reply>| {
                let view = replica_view(node, partition, replica, wall_ms, reply);
                gather(&gathering, at, view);
            };
            if !place.up {
                tell(None);
                continue;
            }
            let question = Question {
                service: KV,
                slot,
                ring: preflist.ring,
                command: Command::Inspect { key: key.clone() },
                body: Bytes::new(),
                timeout_ms,
            };
            self.coordinator()
                .ask(&place.node, question, self.now(), Box::new(tell));
        }
    }

    /// Sends one command to the first live owner's vnode of a service, with `key` as its body; `None`: no answer. Who has done nothing, being
    /// busy or no owner any more, is passed over for the next, as long as there is time.
    pub fn ask(
        self: &Arc<Self>,
        service: ServiceId,
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.run_errand(Errand {
            service,
            key: Bytes::copy_from_slice(key),
            command,
            until_ms: self.now_ms() + timeout_ms,
            refused_by: Vec::new(),
            refusal: None,
            done,
        });
    }

    pub(crate) fn run_errand(self: &Arc<Self>, mut errand: Errand) {
        let (slot, preflist) = self.preflist(&errand.key);
        let timeout_ms = errand.until_ms.saturating_sub(self.now_ms());
        if timeout_ms == 0 {
            return (errand.done)(errand.refusal);
        }
        let view = self.view();
        let mut places = preflist.places.iter();
        let place = places.find(|place| {
            let has_refused = errand.refused_by.contains(&place.node);
            place.up && !has_refused && view.offers(&place.node, errand.service)
        });
        let Some(place) = place else {
            if errand.refused_by.is_empty() {
                return (errand.done)(None);
            }
            errand.refused_by.clear();
            return self.run_errand_later(errand);
        };
        let question = Question {
            service: errand.service,
            slot,
            ring: preflist.ring,
            command: Command::Custom(errand.command.clone()),
            body: errand.key.clone(),
            timeout_ms,
        };
        let partition = preflist.partition;
        let engine = Arc::downgrade(self);
        let tell = Box::new(move |reply: Option<Reply>| match reply {
            Some(reply) if matches!(reply.answer, Answer::NotOwner(_) | Answer::Behind(_)) => {
                errand.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_errand_later(errand),
                    None => (errand.done)(errand.refusal),
                }
            }
            Some(reply) if matches!(reply.answer, Answer::Busy) => {
                errand.refused_by.push(reply.node.clone());
                errand.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_errand(errand),
                    None => (errand.done)(errand.refusal),
                }
            }
            reply => (errand.done)(reply.map(|reply| (partition, reply))),
        });
        self.coordinator()
            .ask(&place.node, question, self.now(), tell);
    }

    pub(crate) fn may_read(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<(), KvError> {
        let most = self.bounds().key_bytes;
        if key.len() > most {
            return Err(KvError::Key {
                length: key.len(),
                most,
            });
        }
        if !view.serves() {
            return Err(KvError::NotServing);
        }
        is_there(view, keyspace)
    }

    /// Whether this node may coordinate a write of a value of so many bytes.
    pub(crate) fn may_write(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        length: usize,
    ) -> Result<(), KvError> {
        self.may_read(view, keyspace, key)?;
        let is_alone = || view.ring().members.len() == 1;
        if keyspace.id != DEFAULT_KEYSPACE && self.joins() && is_alone() {
            return Err(KvError::Joins(keyspace.name.clone()));
        }
        let most = self.bounds().value_bytes;
        if length > most {
            return Err(KvError::Value { length, most });
        }
        self.clock_agrees()
    }

    /// Whether this node's clock is fit to stamp a write. To be asked right before that: the clock may have been found to be off
    /// since the request came.
    pub(crate) fn clock_agrees(&self) -> Result<(), KvError> {
        match self.may_stamp() {
            true => Ok(()),
            false => Err(KvError::Drift {
                median_ms: -self.clock_ahead_ms(),
            }),
        }
    }

    fn times(&self, timeout_ms: u64) -> Times {
        let now = self.now();
        Times {
            now,
            until_ms: now.ms().saturating_add(timeout_ms),
        }
    }

    pub(crate) fn now(&self) -> Now {
        Now::at_us(self.now_us())
    }

    /// Tells why a request was not begun.
    pub(crate) fn refuse<T>(&self, op: Op, error: KvError, done: Done<Result<T, KvError>>) {
        let counters = self.coordinator().counters();
        counters.ended(op, End::of_error(&error));
        done(Err(error));
    }

    /// A stamp for a write that begins now: above every floor of the view, also where that is ahead of this node's clock.
    pub(crate) fn stamp(&self, view: &View) -> Stamp {
        let stamp = self.next_stamp();
        let floor = view.floors().highest();
        if stamp.time > floor {
            stamp
        } else {
            self.clock().after(&Stamp::last_of(floor))
        }
    }
}

/// Whether the view's ring lists the keyspace, or is too old to say.
pub(crate) fn is_there(view: &View, keyspace: &Keyspace) -> Result<(), KvError> {
    match keyspace.id == NOWHERE || view.floors().is_dropped(keyspace.id) {
        true => Err(KvError::Keyspace(keyspace.name.clone())),
        false => Ok(()),
    }
}

/// Replicas' views that are being gathered.
struct Gathering {
    views: Vec<Option<ReplicaView>>,
    done: Done<Result<Vec<ReplicaView>, KvError>>,
}

fn gather(gathering: &Mutex<Option<Gathering>>, at: usize, view: ReplicaView) {
    let mut slot = gathering.lock();
    let Some(all) = slot.as_mut() else {
        return;
    };
    all.views[at] = Some(view);
    if all.views.iter().any(Option::is_none) {
        return;
    }
    if let Some(all) = slot.take() {
        drop(slot);
        (all.done)(Ok(all.views.into_iter().flatten().collect()));
    }
}

fn replica_view(
    node: NodeName,
    partition: Partition,
    replica: u8,
    wall_ms: u64,
    reply: Option<Reply>,
) -> ReplicaView {
    let mut view = ReplicaView {
        node,
        partition,
        replica,
        state: "unreachable",
        version: String::new(),
        digest: String::new(),
    };
    let Some(Reply {
        answer: Answer::Held(state),
        body,
        ..
    }) = reply
    else {
        return view;
    };
    let version = Version::peek(&body).ok();
    view.state = match version {
        Some(version) if version.is_live(wall_ms) => "value",
        Some(version) if version.collection_at(wall_ms).is_some() => "value",
        Some(version) if version.kind() == Some(Kind::Value) => "tombstone",
        Some(version) if version.kind().is_some() => "tombstone",
        _ if matches!(state, CopyState::CatchingUp | CopyState::Receiving) => "filling",
        _ => "missing",
    };
    if let Some(version) = version {
        view.version = version.to_string();
        view.digest = match rkv_quorum::Object::decode(body) {
            Ok(object) => format!("{:016x}", xxhash_rust::xxh3::xxh3_64(object.body())),
            Err(_) => String::new(),
        };
    }
    view
}
