//! The history of client requests on strings in the quorum keyspaces, with their results.

use std::collections::BTreeMap;

use rkv_kv::{ExpiryOutcome, KvError};
use rkv_quorum::Version;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Kind, Object};
use rkv_quorum::outcome::{GetOutcome, PutOutcome, ReplicaResult, ReplicaStatus, Replicas};
use rkv_quorum::tally::Role;

/// The outcome of a put.
#[derive(Debug, Clone)]
pub enum Put {
    /// Acknowledged.
    Acknowledged {
        /// The version.
        stamp: Timestamp,
        /// Whether a fallback counted towards the quorum.
        fallback: bool,
    },
    /// Reported as not applied on any replica.
    NotApplied,
    /// It may have been applied.
    Unknown,
}

impl Put {
    /// Classifies the result of a put.
    pub fn of(result: Result<PutOutcome, KvError>) -> Put {
        match result {
            Ok(outcome) => Put::Acknowledged {
                stamp: outcome.stamp,
                fallback: needed_fallback(&outcome.replicas),
            },
            Err(error) if error.was_maybe_applied() => Put::Unknown,
            Err(_) => Put::NotApplied,
        }
    }
}

/// Returns whether a fallback has stored an acknowledged write, and fewer than [`R`] owners have.
pub(crate) fn needed_fallback(replicas: &Replicas) -> bool {
    let stored = |role| {
        let has_stored = |it: &&ReplicaResult| it.role == role && it.result == ReplicaStatus::Ok;
        replicas.iter().filter(has_stored).count()
    };
    stored(Role::Fallback) > 0 && stored(Role::Owner) < R
}

/// The outcome of a get.
#[derive(Debug, Clone)]
pub enum GetResult {
    /// The version read, or `None` if the key was not found.
    Version(Option<Timestamp>),
    /// A fallback took part in the read, so no guarantee applies.
    ByFallback,
    /// The read succeeded with only this many valid votes, fewer than [`R`].
    TooFew(usize),
    /// The read succeeded, but a flush hides whether its votes were valid.
    VotesOmitted,
    /// The read failed.
    Failed,
}

impl GetResult {
    /// Classifies the result of a get.
    pub fn of(result: Result<GetOutcome, KvError>) -> GetResult {
        match result {
            Ok(outcome) if has_too_few(&outcome) => GetResult::TooFew(votes(&outcome)),
            Ok(outcome) if outcome.replicas.iter().any(|r| r.role == Role::Fallback) => {
                GetResult::ByFallback
            }
            Ok(outcome) => {
                GetResult::Version(outcome.object.and_then(|object| object.version().stamp()))
            }
            Err(_) => GetResult::Failed,
        }
    }
}

/// Counts the replies that may count towards R, as far as the outcome shows: any reply of an owner
/// that is not catching up, and a fallback's reply only if it had an object.
fn votes(outcome: &GetOutcome) -> usize {
    let is_value = |object: &Object| object.version().kind() == Some(Kind::Value);
    let is_trace = outcome.object.as_ref().is_some_and(|o| !is_value(o));
    let votes = |replica: &&ReplicaResult| match (replica.role, &replica.result) {
        (_, ReplicaStatus::Ok | ReplicaStatus::Stale) => true,
        (Role::Owner, ReplicaStatus::NotFound) => true,
        // A tombstone is an object too.
        (Role::Fallback, ReplicaStatus::NotFound) => is_trace,
        _ => false,
    };
    outcome.replicas.iter().filter(votes).count()
}

/// Returns whether fewer than R replicas voted. The sole-owner path reports no replicas.
fn has_too_few(outcome: &GetOutcome) -> bool {
    !outcome.replicas.is_empty() && votes(outcome) < R && !is_of_lone_owner(outcome)
}

/// Returns whether a get has an object, a reply from exactly one owner, and a fallback's reply.
fn is_of_lone_owner(outcome: &GetOutcome) -> bool {
    let replicas = &outcome.replicas;
    let owners: Vec<_> = replicas
        .iter()
        .filter(|it| it.role == Role::Owner)
        .collect();
    // The owner is stale if a newer object came in a reply that a ring change has since discarded.
    let is_serving = |it: &ReplicaResult| {
        matches!(
            it.result,
            ReplicaStatus::Ok | ReplicaStatus::Stale | ReplicaStatus::NotFound
        )
    };
    outcome.object.is_some()
        && replicas.len() >= R
        && matches!(owners[..], [owner] if is_serving(owner))
}

/// The read quorum: a majority of three replicas.
pub const R: usize = 2;

/// The object that a get returned, regardless of which replicas voted.
#[derive(Debug, Clone)]
pub struct ReadObject {
    /// The version.
    pub version: Version,
    /// Whether it had a live value, by the coordinator's clock.
    pub live: bool,
    /// The number of the put that wrote the value.
    pub number: Option<u64>,
    /// Whether a fallback voted.
    pub fallback: bool,
}

impl ReadObject {
    /// Returns the object in a result, or `None` if the get failed or found none. `wall_ms` is the
    /// coordinator's wall clock.
    pub fn of(result: &Result<GetOutcome, KvError>, wall_ms: u64) -> Option<ReadObject> {
        let outcome = result.as_ref().ok()?;
        let object = outcome.object.as_ref()?;
        let body = object.read(wall_ms);
        let text = body.and_then(|body| str::from_utf8(body).ok());
        let number = text.and_then(|text| text.strip_prefix('v')?.split_once('-'));
        Some(ReadObject {
            version: *object.version(),
            live: body.is_some(),
            number: number.and_then(|(number, _)| number.parse().ok()),
            fallback: outcome.replicas.iter().any(|r| r.role == Role::Fallback),
        })
    }
}

/// The outcome of an EXPIRE or PERSIST.
#[derive(Debug, Clone)]
pub enum Expired {
    /// Acknowledged.
    Written {
        /// The timestamp of the value that it applies to.
        of: Timestamp,
        /// The timestamp of the operation itself.
        stamp: Timestamp,
        /// Whether a fallback voted.
        fallback: bool,
    },
    /// The key had no live value, or the operation was not applied.
    Nothing,
    /// It may have been applied.
    Unknown,
}

impl Expired {
    /// Classifies the result of an EXPIRE or PERSIST.
    pub fn of(result: Result<ExpiryOutcome, KvError>) -> Expired {
        let ended = match result {
            Ok(ended) => ended,
            Err(error) if error.was_maybe_applied() => return Expired::Unknown,
            Err(_) => return Expired::Nothing,
        };
        let of = ended.object.and_then(|object| object.version().stamp());
        match (of, ended.put) {
            (Some(of), Some(put)) => Expired::Written {
                of,
                stamp: put.stamp,
                fallback: needed_fallback(&put.replicas),
            },
            _ => Expired::Nothing,
        }
    }
}

/// One EXPIRE or PERSIST.
#[derive(Debug, Clone)]
pub struct Expire {
    /// The key.
    pub key: String,
    /// When it began.
    pub began_ms: u64,
    /// The expiry time in Unix milliseconds, or `None` for PERSIST.
    pub at_ms: Option<u64>,
    /// When and how it ended.
    pub end: Option<(u64, Expired)>,
}

impl Expire {
    /// Returns the timestamps of the value and of the operation, if it was acknowledged.
    pub fn written(&self) -> Option<(Timestamp, Timestamp)> {
        match self.end {
            Some((_, Expired::Written { of, stamp, .. })) => Some((of, stamp)),
            _ => None,
        }
    }

    /// Returns the completion time, or `None` while in flight. It comes with the result of
    /// [`Expire::written`] if no fallback voted.
    pub fn by_owners(&self) -> Option<(u64, Option<(Timestamp, Timestamp)>)> {
        let (at, how) = self.end.as_ref()?;
        let fallback = matches!(how, Expired::Written { fallback: true, .. });
        Some((*at, self.written().filter(|_| !fallback)))
    }
}

/// One put, from its beginning to its end.
#[derive(Debug, Clone)]
pub struct PutRecord {
    /// Its number; its value begins with `v<number>-`.
    pub number: u64,
    /// The key.
    pub key: String,
    /// Whether it deletes.
    pub delete: bool,
    /// The expiry time that it sets, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// When it began.
    pub began_ms: u64,
    /// When its client gives it up, if it was sent to a paused node.
    pub given_up_ms: Option<u64>,
    /// When its node read it, if that was after its client had given it up.
    pub read_late_ms: Option<u64>,
    /// When and how it ended.
    pub end: Option<(u64, Put)>,
    /// The faults that affected its coordinator or the key's owners while it was in flight.
    pub amid: Vec<&'static str>,
}

/// One get.
#[derive(Debug, Clone)]
pub struct GetRecord {
    /// The key.
    pub key: String,
    /// When it began.
    pub began_ms: u64,
    /// When and how it ended.
    pub end: Option<(u64, GetResult)>,
    /// The object that it returned.
    pub saw: Option<ReadObject>,
}

/// One flush of the default keyspace.
#[derive(Debug, Clone)]
pub struct FlushRecord {
    /// When it began.
    pub began_ms: u64,
    /// The time of the acknowledgement and the new flush watermark. `None` if the flush is in
    /// flight or has failed.
    pub acknowledged: Option<(u64, u64)>,
}

/// All client requests of a run.
#[derive(Debug, Default)]
pub struct History {
    /// Puts and deletes, by number.
    pub puts: Vec<PutRecord>,
    /// Gets, by number.
    pub gets: Vec<GetRecord>,
    /// EXPIREs and PERSISTs, by number.
    pub expires: Vec<Expire>,
    /// Flushes, by number.
    pub flushes: Vec<FlushRecord>,
    /// The number of completed gets.
    pub gets_ended: u64,
    /// The number of completed requests of all kinds.
    pub ended: u64,
    writing: BTreeMap<String, u64>,
}

impl History {
    /// Records the start of a put and returns its number. Returns `None` if another put of the key
    /// is in flight, because each key has one writer at a time.
    pub fn put_begins(
        &mut self,
        key: &str,
        now_ms: u64,
        delete: bool,
        at_ms: Option<u64>,
    ) -> Option<u64> {
        let busy = self
            .writing
            .get(key)
            .is_some_and(|n| self.puts[*n as usize].end.is_none());
        // A put on a crashed node never completes, so another may begin after its timeout.
        let given_up = self.writing.get(key).is_some_and(|n| {
            let put = &self.puts[*n as usize];
            now_ms > put.given_up_ms.unwrap_or(put.began_ms + 3_000)
        });
        if busy && !given_up {
            return None;
        }
        let number = self.puts.len() as u64;
        self.puts.push(PutRecord {
            number,
            key: key.to_owned(),
            delete,
            at_ms,
            began_ms: now_ms,
            given_up_ms: None,
            read_late_ms: None,
            end: None,
            amid: Vec::new(),
        });
        self.writing.insert(key.to_owned(), number);
        Some(number)
    }

    /// Returns whether the last write of `key` is an acknowledged delete that began at or after
    /// `since_ms`.
    pub fn is_deleted_since(&self, key: &str, since_ms: u64) -> bool {
        let last = self.writing.get(key).map(|n| &self.puts[*n as usize]);
        last.is_some_and(|put| {
            let is_acknowledged = matches!(put.end, Some((_, Put::Acknowledged { .. })));
            put.delete && put.began_ms >= since_ms && is_acknowledged
        })
    }

    /// Records the outcome of a put, and in `amid` the faults that it overlapped.
    pub fn put_ends(&mut self, number: u64, now_ms: u64, how: Put, amid: Vec<&'static str>) {
        let put = &mut self.puts[number as usize];
        assert!(put.end.is_none(), "put completed twice");
        put.end = Some((now_ms, how));
        self.ended += 1;
        put.amid = amid;
    }

    /// Records the start of a get and returns its number.
    pub fn get_begins(&mut self, key: &str, now_ms: u64) -> u64 {
        self.gets.push(GetRecord {
            key: key.to_owned(),
            began_ms: now_ms,
            end: None,
            saw: None,
        });
        self.gets.len() as u64 - 1
    }

    /// Records the start of an EXPIRE or PERSIST and returns its number. It may run concurrently
    /// with any other request.
    pub fn expire_begins(&mut self, key: &str, now_ms: u64, at_ms: Option<u64>) -> u64 {
        self.expires.push(Expire {
            key: key.to_owned(),
            began_ms: now_ms,
            at_ms,
            end: None,
        });
        self.expires.len() as u64 - 1
    }

    /// Records the outcome of an EXPIRE or PERSIST.
    pub fn expire_ends(&mut self, number: u64, now_ms: u64, how: Expired) {
        let expire = &mut self.expires[number as usize];
        assert!(expire.end.is_none(), "expire completed twice");
        expire.end = Some((now_ms, how));
        self.ended += 1;
    }

    /// Records the outcome of a get.
    pub fn get_ends(&mut self, number: u64, now_ms: u64, how: GetResult, saw: Option<ReadObject>) {
        self.gets_ended += 1;
        self.ended += 1;
        let get = &mut self.gets[number as usize];
        assert!(get.end.is_none(), "get completed twice");
        get.end = Some((now_ms, how));
        get.saw = saw;
    }

    /// Records the start of a flush and returns its number.
    pub fn flush_begins(&mut self, now_ms: u64) -> u64 {
        self.flushes.push(FlushRecord {
            began_ms: now_ms,
            acknowledged: None,
        });
        self.flushes.len() as u64 - 1
    }

    /// Records that a flush was acknowledged with the watermark `floor`.
    pub fn flush_ends(&mut self, number: u64, now_ms: u64, floor: u64) {
        let flush = &mut self.flushes[number as usize];
        assert!(flush.acknowledged.is_none(), "flush completed twice");
        flush.acknowledged = Some((now_ms, floor));
        self.ended += 1;
    }

    /// Returns the number of acknowledged puts and deletes.
    pub fn acknowledged(&self) -> u64 {
        self.all_acknowledged().count() as u64
    }

    /// Returns the number of acknowledged writes that overlapped a fault.
    pub fn amid_fault(&self) -> u64 {
        let amid = |put: &&PutRecord| !put.amid.is_empty();
        self.all_acknowledged().filter(amid).count() as u64
    }

    /// Returns the number of acknowledged writes by the kind of fault that they overlapped. A write
    /// may count for several kinds.
    pub fn written_amid(&self) -> BTreeMap<&'static str, u64> {
        let mut amid = BTreeMap::new();
        for what in self.all_acknowledged().flat_map(|put| &put.amid) {
            *amid.entry(*what).or_default() += 1;
        }
        amid
    }

    fn all_acknowledged(&self) -> impl Iterator<Item = &PutRecord> {
        let acknowledged =
            |put: &&PutRecord| matches!(put.end, Some((_, Put::Acknowledged { .. })));
        self.puts.iter().filter(acknowledged)
    }

    /// Returns the newest acknowledged version of each key.
    pub fn newest_acknowledged(&self) -> BTreeMap<&str, Timestamp> {
        let mut newest: BTreeMap<&str, Timestamp> = BTreeMap::new();
        for put in &self.puts {
            if let Some((_, Put::Acknowledged { stamp, .. })) = &put.end {
                let known = newest.entry(&put.key).or_insert(*stamp);
                *known = (*known).max(*stamp);
            }
        }
        newest
    }
}
