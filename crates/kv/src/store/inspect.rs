//! Reports the contents of each replica of a key, without read repair.
//!
//! - `elements`: finds the replicas whose elements are stale.

mod elements;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Answer, Command, ReplicaState};
use rkv_quorum::object::Version;
use rkv_ring::{NodeName, Partition, Slot};
use rkv_storage::StoreKey;

use self::elements::ElementComparison;
use super::RecordStore;
use crate::coordinate::{Reply, VnodeCommand};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::replica::KV;

/// The current contents of one replica of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaView {
    /// The node that holds the replica.
    pub node: NodeName,
    /// The key's partition.
    pub partition: Partition,
    /// The position in the replica set.
    pub replica: u8,
    /// One of `value`, `tombstone`, `missing`, `filling` (being rebuilt) and `unreachable`. A replica
    /// of a collection, a counter or siblings is `stale` if its elements differ from the merge of
    /// all replicas, and `unknown` if it has not listed them.
    pub state: &'static str,
    /// The stored version.
    pub version: String,
    /// A hash of the stored value.
    pub digest: String,
    /// Whether the stored version is the metadata record of a live key with elements.
    has_elements: bool,
}

/// An inspection in progress, which reports a `T` for each owner.
struct Inspection<T> {
    slot: Slot,
    command: Command,
    body: Bytes,
    until_ms: u64,
    parse: fn(Owner, Option<Reply>) -> T,
    done: Done<Result<Vec<T>, KvError>>,
}

/// An owner that was queried, and the context for interpreting its reply.
struct Owner {
    node: NodeName,
    partition: Partition,
    replica: u8,
    wall_ms: u64,
}

/// The replies of one round.
struct Round<T> {
    inspection: Inspection<T>,
    views: Vec<Option<T>>,
    /// Set if a replica uses a different ring than this round did.
    is_outdated: bool,
}

impl RecordStore {
    /// Calls `done` with the contents of each replica of `key`. If the ring changes in the
    /// meantime, queries the new owners.
    pub fn inspect(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        timeout_ms: u64,
        done: Done<Result<Vec<ReplicaView>, KvError>>,
    ) {
        if let Err(error) = self.may_read(&self.node.view(), keyspace, key) {
            return done(Err(error));
        }
        let (slot, key) = keyspace.locate(key);
        let (records, record_key) = (self.clone(), key.clone());
        let done = Box::new(
            move |views: Result<Vec<ReplicaView>, KvError>| match views {
                Ok(views) if views.iter().any(|view| view.has_elements) => {
                    let (from, _) = StoreKey::parts_of(&record_key);
                    let comparison = ElementComparison {
                        slot,
                        key: record_key,
                        timeout_ms,
                        retries: 0,
                        views,
                        done,
                    };
                    records.compare_elements(comparison, from);
                }
                views => done(views),
            },
        );
        self.start_round(Inspection {
            slot,
            command: Command::Inspect { key },
            body: Bytes::new(),
            until_ms: self.node.now_ms().saturating_add(timeout_ms),
            parse: replica_view,
            done,
        });
    }

    fn start_round<T: Send + 'static>(self: &Arc<Self>, inspection: Inspection<T>) {
        let (view, wall_ms) = (self.node.view(), self.node.wall_ms());
        let (slot, command, parse) = (
            inspection.slot,
            inspection.command.clone(),
            inspection.parse,
        );
        let body = inspection.body.clone();
        let timeout_ms = inspection.until_ms.saturating_sub(self.node.now_ms());
        let preflist = view.preflist(view.ring().partition_of(slot));
        let round = Arc::new(Mutex::new(Some(Round {
            inspection,
            views: preflist.places.iter().map(|_| None).collect(),
            is_outdated: false,
        })));
        for (at, position) in preflist.places.iter().enumerate() {
            let owner = Owner {
                node: position.node.clone(),
                partition: preflist.partition,
                replica: position.replica,
                wall_ms,
            };
            let (round, records) = (round.clone(), Arc::downgrade(self));
            let on_reply = move |reply: Option<Reply>| {
                let outcome = reply.as_ref().map(|reply| &reply.answer);
                let is_outdated = matches!(outcome, Some(Answer::NotOwner(_) | Answer::Behind(_)));
                let view = parse(owner, reply);
                let completed = round.lock().take_if(|it| it.add(at, view, is_outdated));
                if let Some(round) = completed {
                    round.end(records.upgrade());
                }
            };
            if !position.up {
                on_reply(None);
                continue;
            }
            let command = VnodeCommand {
                service: KV,
                slot,
                ring: preflist.ring,
                command: command.clone(),
                body: body.clone(),
                timeout_ms,
            };
            self.coordinator.call_owner(
                &position.node,
                command,
                self.node.now(),
                Box::new(on_reply),
            );
        }
    }
}

impl<T: Send + 'static> Round<T> {
    /// Records a reply. Returns whether it completes the round.
    fn add(&mut self, at: usize, view: T, is_outdated: bool) -> bool {
        self.views[at] = Some(view);
        self.is_outdated |= is_outdated;
        self.views.iter().all(Option::is_some)
    }

    /// Replies to the caller, or defers an outdated round to the next tick.
    fn end(self, records: Option<Arc<RecordStore>>) {
        match records {
            Some(records) if self.is_outdated => {
                records.node.defer(&records, |records| self.repeat(records))
            }
            _ => self.finish(),
        }
    }

    /// Starts another round if there is time left. Otherwise replies with the results of this one.
    fn repeat(self, records: &Arc<RecordStore>) {
        match records.node.now_ms() < self.inspection.until_ms {
            true => records.start_round(self.inspection),
            false => self.finish(),
        }
    }

    fn finish(self) {
        (self.inspection.done)(Ok(self.views.into_iter().flatten().collect()));
    }
}

fn replica_view(owner: Owner, reply: Option<Reply>) -> ReplicaView {
    let wall_ms = owner.wall_ms;
    let mut view = ReplicaView {
        node: owner.node,
        partition: owner.partition,
        replica: owner.replica,
        state: "unreachable",
        version: String::new(),
        digest: String::new(),
        has_elements: false,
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
    view.has_elements = version.is_some_and(|it| it.collection_at(wall_ms).is_some());
    view.state = match version {
        Some(version) if version.is_live(wall_ms) => "value",
        _ if view.has_elements => "value",
        Some(version) if version.kind().is_some() => "tombstone",
        _ if matches!(state, ReplicaState::CatchingUp | ReplicaState::Receiving) => "filling",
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
