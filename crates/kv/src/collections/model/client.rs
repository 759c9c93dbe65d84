//! Executes one command on some replicas, with the production planner and put state machine.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{self, Answer};
use rkv_quorum::clock::{self, Clock, Timestamp};
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::policy::PutPolicy;
use rkv_quorum::put::{self, Effect, Extent, Put, WriteOp};
use rkv_ring::{ClusterId, Epoch, Partition, Preflist, ReplicaPosition, RingId};
use rkv_storage::StoreKey;

use super::replica::{Replica, decode, record_key};
use super::{Command, Flaw, TEXT, View, expiry_ms};
use crate::collections::counter::add_up;
use crate::collections::plan::{Intent, Rules, Writer, expiry_write, newest_of, plan};
use crate::collections::text::{assemble, counted, number_of};
use crate::collections::{KeyRead, KeyType, living};
use crate::keyspace::StringMode;

fn element_key(of: Collection, name: &[u8]) -> Bytes {
    StoreKey::part(&record_key(), of as u8, name)
}

/// Merges the replicas' entries, as the coordinator of a read does.
pub(super) fn merged<'a>(replicas: impl IntoIterator<Item = &'a Replica>) -> Replica {
    let mut replicas = replicas.into_iter();
    let mut all = replicas.next().cloned().unwrap_or_default();
    for (key, entry) in replicas.flat_map(|it| &it.entries) {
        all.merge(key, entry, Flaw::None);
    }
    all
}

/// Reads all elements.
fn read(replica: &Replica, wall_ms: u64) -> KeyRead {
    let head = replica.entries.get(&record_key()).map(decode);
    let version = head.as_ref().map(|it| *it.version()).unwrap_or_default();
    let if_live = |(key, entry): (&Bytes, &Bytes)| {
        let name = StoreKey::split_part(key)?.3;
        Some((name, living(&version, Some(&decode(entry)), wall_ms)?))
    };
    let parts = Vec::from_iter(replica.entries.iter().filter_map(if_live));
    let what = match version.collection_at(wall_ms) {
        Some(_) if parts.is_empty() && !version.has_value_beneath() => KeyType::Nothing,
        Some(it) if it.of != TEXT => KeyType::Collection(it.of),
        None if !version.is_live(wall_ms) => KeyType::Nothing,
        _ => KeyType::String,
    };
    KeyRead {
        head,
        what,
        parts,
        ..KeyRead::default()
    }
}

/// Returns the state of the key that a client reads from `replica`.
pub(super) fn view(replica: &Replica, wall_ms: u64) -> View {
    let read = read(replica, wall_ms);
    let (of, values) = match read.what {
        KeyType::Nothing => return View::default(),
        KeyType::Collection(of) => (of, counted(&read) as u64),
        KeyType::String => {
            let text = assemble(&read, StringMode::Counted).unwrap();
            (TEXT, number_of(text.body()).unwrap() as u64)
        }
    };
    View {
        of: Some(of),
        values,
        expiry_ms: read.ends_ms(),
    }
}

/// The coordinator of one command.
pub(super) struct Client<'a> {
    pub(super) replicas: &'a mut [Replica],
    /// The replicas that reply to its reads.
    pub(super) readers: &'a [usize],
    /// The replicas that receive its writes.
    pub(super) writers: &'a [usize],
    /// The command's position in the history.
    pub(super) position: usize,
    /// The coordinator's ID, which is the name of its element in a counter.
    pub(super) node: u8,
    pub(super) wall_ms: u64,
    /// The reading of the coordinator's HLC, as a Unix time.
    pub(super) hybrid_ms: u64,
    pub(super) is_partial: bool,
    pub(super) rules: Rules,
    pub(super) flaw: Flaw,
}

/// The HLC times of a command's writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    pub(super) time: u64,
    /// The time of the implicit PERSIST, if the command removed the last element of a key with a
    /// TTL, or added one to an empty key that still had a TTL.
    pub(super) persisted: Option<u64>,
}

impl Client<'_> {
    /// Executes `command`. Returns `None` if it is rejected or has nothing to write.
    pub(super) fn execute(&mut self, command: Command) -> Option<Written> {
        let (bit, wall_ms) = (1_i64 << self.position, self.wall_ms);
        let value = Some(Bytes::copy_from_slice(&i128::from(bit).to_be_bytes()));
        let name = |name: u8| Bytes::copy_from_slice(&[name]);
        let state = merged(self.readers.iter().map(|it| &self.replicas[*it]));
        let mut read = read(&state, wall_ms);
        let time = match command {
            Command::Set(periods) => {
                let at_ms = periods.map(|periods| expiry_ms(wall_ms, periods));
                let body = bit.to_string().into();
                self.put(record_key(), WriteOp::Value { body, at_ms }, 0)
            }
            Command::Delete => self.put(record_key(), WriteOp::Tombstone, 0),
            Command::Expire(_) | Command::Persist if read.what == KeyType::Nothing => return None,
            Command::Expire(periods) => self.expire(&read, Some(expiry_ms(wall_ms, periods))),
            Command::Persist => read.ends_ms().map(|_| self.expire(&read, None))?,
            Command::Add(of, it) => return self.change(&state, of, vec![(name(it), value)], None),
            Command::Remove(of, it) => {
                return self.change(&state, of, vec![(name(it), None)], None);
            }
            Command::AddSibling => {
                let sibling = (name(self.position as u8), value);
                return self.change(&state, TEXT, vec![sibling], None);
            }
            Command::RemoveSiblings if read.parts.is_empty() => return None,
            Command::RemoveSiblings => {
                let names = read.parts.into_iter().map(|(name, _)| (name, None));
                return self.change(&state, TEXT, names.collect(), None);
            }
            Command::Increment => {
                let own = state.entries.get(&element_key(TEXT, &[self.node]));
                read.probed = own.map(|it| *decode(it).version());
                let (sum, intent) = add_up(&read, &[self.node], &[bit]).1?;
                let intent = (self.flaw != Flaw::FreshCounterVersion).then_some(intent);
                return self.change(&state, TEXT, vec![(name(self.node), Some(sum))], intent);
            }
        };
        Some(Written {
            time,
            persisted: None,
        })
    }

    fn change(
        &mut self,
        state: &Replica,
        of: Collection,
        elements: Vec<(Bytes, Option<Bytes>)>,
        intent: Option<Intent>,
    ) -> Option<Written> {
        let mut key_read = read(state, self.wall_ms);
        let head = key_read.head.as_ref().map(|it| *it.version());
        let current = head.and_then(|it| it.collection_at(self.wall_ms));
        let current = current.filter(|it| it.of == of);
        let adds = elements[0].1.is_some();
        let has_stale_ttl = key_read.what == KeyType::Nothing && key_read.ends_ms().is_some();
        if adds && has_stale_ttl && current.is_some() && !self.is_partial {
            let persisted = Some(self.expire(&key_read, None));
            let state = merged(
                self.readers
                    .iter()
                    .chain(self.writers)
                    .map(|it| &self.replicas[*it]),
            );
            let written = self.change(&state, of, elements, intent)?;
            return Some(Written {
                persisted,
                ..written
            });
        }
        if current.is_some() && of != TEXT {
            // A read by name does not find out whether the collection is empty.
            key_read.what = KeyType::Collection(of);
        }
        let named = elements.iter().map(|(name, _)| element_key(of, name));
        let stored = named.filter_map(|key| Some(decode(state.entries.get(&key)?)));
        (key_read.newest, key_read.newest_version) = newest_of(stored.map(|it| *it.version()));
        key_read.is_partial = self.is_partial;

        let intent = intent.unwrap_or(if adds { Intent::Add } else { Intent::Remove });
        let writer = Writer {
            rules: self.rules,
            now: clock::at(self.hybrid_ms),
            wall_ms: self.wall_ms,
            flushed: state.flushed,
        };
        let mut plan = plan(&key_read, of, intent, writer)?;
        match self.flaw {
            Flaw::VersionFromRead => plan.cap = current.map(|it| it.time),
            Flaw::NoTtlCap if intent == Intent::Add => plan.cap = None,
            _ => {}
        }
        if let Some(first) = plan.first.take() {
            let time = self.put_at(record_key(), first, plan.time);
            plan.first_stored(Timestamp::last_of(time));
        }
        if let Some(record) = plan.record() {
            self.put_at(record_key(), record, plan.time);
        }
        let mut time = plan.time;
        for (name, value) in elements {
            time = self.put_at(element_key(of, &name), plan.element(value), plan.time);
        }
        let state = merged(self.readers.iter().map(|it| &self.replicas[*it]));
        let after = read(&state, self.wall_ms);
        let is_emptied = !adds && plan.has_ttl && after.what == KeyType::Nothing;
        let persisted = is_emptied.then(|| self.expire(&after, None));
        Some(Written { time, persisted })
    }

    fn expire(&mut self, read: &KeyRead, at_ms: Option<u64>) -> u64 {
        let record = read.head.as_ref().unwrap();
        let mut write_op = expiry_write(record, at_ms, self.rules).unwrap();
        if self.flaw == Flaw::WatermarkAtExpiryTimestamp
            && let WriteOp::Deadline { value, .. } = &mut write_op
            && let (version, Some(&old)) = (*record.version(), record.version().deadline())
            && let Some(collection) = version.collection()
            && version.buries(self.wall_ms) > version.delete_watermark()
        {
            let watermark = Some(Timestamp::last_of(old.stamp.time));
            *value = Object::birth(collection.of, collection.as_stamp(), watermark);
            let object = write_op.whole(Timestamp::last_of(version.newest() + 1));
            write_op = WriteOp::Merge(object);
        }
        self.put(record_key(), write_op, record.version().newest())
    }

    /// Runs a put with a timestamp from the HLC, raised above `seen` and the flush watermark if
    /// necessary. Returns the time of its final timestamp.
    fn put(&mut self, key: Bytes, write_op: WriteOp, seen: u64) -> u64 {
        let flushed = self.replicas[self.writers[0]].flushed;
        let time = clock::at(self.hybrid_ms).max(seen.max(flushed) + 1);
        self.put_at(key, write_op, time)
    }

    /// Runs a put until all writers have stored it. Returns the time of its final timestamp.
    pub(super) fn put_at(&mut self, key: Bytes, write_op: WriteOp, time: u64) -> u64 {
        let n = self.writers.len() as u8;
        let policy = PutPolicy {
            n,
            w: n,
            pw: 0,
            timeout_ms: 1,
        };
        let boot = self.position as u64 + 1;
        let (clock, stamp) = (Clock::new(boot, 0), Timestamp { time, boot, seq: 0 });
        let mut put = Put::new(policy, &preflist(n), write_op, stamp, "0".into());
        let mut events = vec![put::Event::Begin];
        loop {
            let mut effects = put::Effects::new();
            if let Some(result) = put.step(0, events.remove(0), &clock, &mut effects) {
                return result.unwrap().stamp.time;
            }
            for effect in effects {
                let (key, hint_for) = (key.clone(), Vec::new());
                let (node, ask, command, extent) = match effect {
                    Effect::Send {
                        to, ask, extent, ..
                    } => (to, ask, message::Command::Put { key, hint_for }, extent),
                    Effect::Merge { to, ask, .. } => {
                        (to, ask, message::Command::Repair { key }, Extent::Whole)
                    }
                    Effect::Hint { .. } | Effect::Finished => continue,
                };
                let replica = self.writers[node.as_str().parse::<usize>().unwrap()];
                let entry = put.object(extent).encode().into();
                let answer = match self.replicas[replica].execute(command, &entry, self.flaw) {
                    Answer::Stored => put::Answer::Stored,
                    Answer::Newer(stamp) => put::Answer::Newer(stamp),
                    Answer::Floor(stamp) => put::Answer::Floor(stamp),
                    Answer::NotFound => put::Answer::Lacks,
                    other => panic!("unexpected reply: {other:?}"),
                };
                events.push(put::Event::Answer { node, ask, answer });
            }
        }
    }
}

fn preflist(n: u8) -> Arc<Preflist> {
    let position = |replica: u8| ReplicaPosition {
        replica,
        node: replica.to_string().into(),
        up: true,
    };
    Arc::new(Preflist {
        partition: Partition(0),
        ring: RingId {
            cluster: ClusterId(1),
            lineage: 0,
            epoch: Epoch(1),
        },
        places: (0..n).map(position).collect(),
        fallbacks: Default::default(),
    })
}
