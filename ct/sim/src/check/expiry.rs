//! Invariant 9, for expiry: an EXPIRE never undoes a SET; a value expires only at a time that a
//! client set; of two expiry updates the later one wins; and an expired value never returns,
//! however its space is freed.
//!
//! A step of a majority's clocks may pause purging, which waives only the deadline for it. A key
//! may reappear when such a step is undone, but only until its true expiry time. The second final
//! read follows the last of those times, so it exempts no key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_quorum::Version;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::Kind;
use rkv_ring::{ReplicaSet, Slot};

use crate::check::no_lost_writes::store_key;
use crate::check::reaped::is_deleted_with_collection;
use crate::check::versions;
use crate::exemptions::Exemption;
use crate::history::{Expire, GetRecord, History, Put, PutRecord};
use crate::node::{SimNode, WALL_START_MS};

/// Twice the maximum clock offset after healing, plus the delay before a replica drops an expired
/// value.
const CLOCKS_MS: u64 = 2_000;
/// The time after the last expiry within which all replicas must have dropped the expired values.
const DROPPED_WITHIN_MS: u64 = 40_000;

/// Checks reads against the expiry times that were written.
#[derive(Default)]
pub struct ExpiryCheck {
    gets_seen: BTreeSet<usize>,
    open_get: usize,
    expires_seen: BTreeSet<usize>,
    open_expire: usize,
    /// The number of anti-entropy exchanges that had found differences by convergence, and the
    /// replica sets at that time.
    repairs: Option<(u64, Vec<ReplicaSet>)>,
    /// The keys that had no live value at convergence.
    dead: BTreeSet<String>,
    purging: Purging,
    /// Whether the second final read could not attribute repairs to purging.
    has_allowed_repairs: bool,
}

/// Whether the deadline for purging applies.
#[derive(Default, PartialEq)]
enum Purging {
    #[default]
    Required,
    MayPause,
    /// It may pause, and an expired value has outlasted the deadline.
    Paused,
}

impl ExpiryCheck {
    /// Waives the deadline for purging.
    pub(super) fn allow_paused_purging(&mut self) {
        self.purging = Purging::MayPause;
    }

    /// Returns each waiver of this check, and whether it has applied.
    pub(super) fn waivers(&self) -> [(Exemption, bool); 2] {
        [
            (Exemption::PurgingPaused, self.purging == Purging::Paused),
            (Exemption::RepairsAllowed, self.has_allowed_repairs),
        ]
    }

    /// Returns whether a replica may still store an entry that its peers have reaped: purging is
    /// paused, and the entry is deleted or expired. Call only after the last expiry time.
    pub(super) fn may_outlast_peers(
        &self,
        nodes: &[SimNode],
        key: &Bytes,
        version: &Version,
    ) -> bool {
        let has_value = version.kind() == Some(Kind::Value) || version.collection().is_some();
        self.purging == Purging::Paused
            && (!has_value
                || version.ends_ms().is_some()
                || is_deleted_with_collection(nodes, key, version))
    }

    /// Checks the requests that have completed since the last call.
    pub fn step(
        &mut self,
        history: &History,
        is_excused: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        for (number, get) in history.gets.iter().enumerate().skip(self.open_get) {
            if get.end.is_some() && self.gets_seen.insert(number) && !is_excused(&get.key) {
                undone(history, get)?;
                unexplained(history, get)?;
                missed(history, get)?;
            }
        }
        while self.gets_seen.remove(&self.open_get) {
            self.open_get += 1;
        }
        for (number, expire) in history.expires.iter().enumerate().skip(self.open_expire) {
            if expire.end.is_some() && self.expires_seen.insert(number) {
                let earlier = acknowledged(history, &expire.key, expire.began_ms);
                later_is_higher(expire, earlier)?;
            }
        }
        while self.expires_seen.remove(&self.open_expire) {
            self.open_expire += 1;
        }
        Ok(())
    }

    /// Fails unless every owner has every acknowledged expiry update, or a newer update or value.
    /// Called after convergence and before the final read.
    pub fn everywhere(
        &mut self,
        nodes: &[SimNode],
        history: &History,
        is_excused: impl Fn(&str, Timestamp) -> bool,
    ) -> Result<(), String> {
        self.repairs = (!has_future_marker(nodes)).then(|| repairs(nodes));
        for (key, of, stamp) in acknowledged_anywhere(history) {
            for (owner, held) in owners_of(nodes, key) {
                let lacks = held.is_none_or(|held| {
                    let deadline = held.deadline().filter(|deadline| deadline.of == of);
                    held.stamp() <= Some(of) && deadline.is_none_or(|held| held.stamp < stamp)
                });
                if lacks && !is_excused(key, of) {
                    return Err(format!(
                        "{owner} settled with {key} at {held:?}, but the expiry update {stamp} was acknowledged"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Records the keys that the first final read found dead. They must stay dead.
    pub fn first_read(&mut self, history: &History, from: usize) {
        let dead = history.gets[from..].iter().filter(|get| is_dead(get));
        self.dead = dead.map(|get| get.key.clone()).collect();
    }

    /// Returns whether all expiry times have passed at every node and no replica still stores an
    /// expired value. Fails if that takes too long, or returns `true` then if purging may pause.
    pub fn let_go(
        &mut self,
        nodes: &[SimNode],
        history: &History,
        now_ms: u64,
    ) -> Result<bool, String> {
        let last = history.expires.iter().filter_map(|expire| expire.at_ms);
        let last = last.chain(history.puts.iter().filter_map(|put| put.at_ms));
        let passed_ms = last.max().unwrap_or(0) + CLOCKS_MS;
        let wall_ms = WALL_START_MS + now_ms;
        if wall_ms < passed_ms {
            return Ok(false);
        }
        let keys: BTreeSet<&str> = history.puts.iter().map(|put| put.key.as_str()).collect();
        for key in keys {
            for (owner, held) in owners_of(nodes, key) {
                let ended = held.is_some_and(|held| held.ends_ms().is_some());
                let lies = held.is_some_and(|held| held.kind() == Some(Kind::Value));
                if ended && lies && wall_ms < passed_ms + DROPPED_WITHIN_MS {
                    return Ok(false);
                }
                if ended && lies && self.purging != Purging::Required {
                    self.purging = Purging::Paused;
                } else if ended && lies {
                    return Err(format!(
                        "{owner} still stores the expired value of {key}: {held:?}"
                    ));
                }
            }
        }
        Ok(true)
    }

    /// Checks the second final read: no dead or expired key is returned, and dropping expired
    /// values has caused no repair.
    pub fn second_read(
        &mut self,
        nodes: &[SimNode],
        history: &History,
        from: usize,
    ) -> Result<(), String> {
        for get in &history.gets[from..] {
            let Some(saw) = &get.saw else {
                continue;
            };
            if saw.live && (self.dead.contains(&get.key) || saw.version.ends_ms().is_some()) {
                return Err(format!(
                    "{} was dead and is read again at {}",
                    get.key, saw.version
                ));
            }
        }
        let (now, rows) = repairs(nodes);
        let may_resend = self.purging == Purging::Paused && has_unpurged_element(nodes);
        let before = self
            .repairs
            .take()
            .filter(|(_, then)| *then == rows && !may_resend);
        self.has_allowed_repairs = before.is_none();
        match before {
            Some((before, _)) if now > before => Err(format!(
                "dropping expired values caused repairs: {before} exchanges, then {now}"
            )),
            _ => Ok(()),
        }
    }
}

/// Fails if a get returned a value that an acknowledged write had already replaced.
fn undone(history: &History, get: &GetRecord) -> Result<(), String> {
    let Some(saw) = get.saw.as_ref().filter(|saw| !saw.fallback) else {
        return Ok(());
    };
    let written = saw.number.and_then(|n| history.puts.get(n as usize));
    let Some((read, ended_ms)) = written.and_then(|put| Some((put, by_owners(put)?.0))) else {
        return Ok(());
    };
    let later = history.puts.iter().find(|put| {
        let acknowledged = by_owners(put).is_some_and(|(at, _)| at < get.began_ms);
        put.key == get.key && put.began_ms > ended_ms && acknowledged
    });
    match later {
        None => Ok(()),
        Some(later) => Err(format!(
            "a get of {} begun at {} ms read put {} under {}, though put {} had replaced it",
            get.key, get.began_ms, read.number, saw.version, later.number
        )),
    }
}

/// Fails if a get found a value expired at a time that no client set.
fn unexplained(history: &History, get: &GetRecord) -> Result<(), String> {
    let Some(saw) = get.saw.as_ref().filter(|saw| !saw.live) else {
        return Ok(());
    };
    let set = history.puts.iter().find(|put| {
        let stamp = by_any_replicas(put).map(|(_, stamp)| stamp);
        put.key == get.key && !put.delete && stamp.is_some() && stamp == saw.version.stamp()
    });
    let Some(set) = set else {
        return Ok(());
    };
    let given = saw.version.ends_ms().is_some_and(|at_ms| {
        let expires = history.expires.iter().filter(|e| e.key == get.key);
        let mut given = expires.map(|expire| expire.at_ms).chain([set.at_ms]);
        given.any(|given| given == Some(at_ms))
    });
    if given {
        return Ok(());
    }
    Err(format!(
        "a get of {} found put {} expired, under {:?}, at a time that no client set",
        get.key, set.number, saw.version
    ))
}

/// Fails if a get returned a value without an expiry update that was acknowledged earlier.
fn missed(history: &History, get: &GetRecord) -> Result<(), String> {
    let Some(saw) = get.saw.as_ref().filter(|saw| !saw.fallback) else {
        return Ok(());
    };
    for (of, stamp) in acknowledged(history, &get.key, get.began_ms) {
        let held = saw.version.deadline().filter(|held| held.of == of);
        if saw.version.stamp() == Some(of) && held.is_none_or(|held| held.stamp < stamp) {
            return Err(format!(
                "a get of {} begun at {} ms saw {held:?}, but the expiry update {stamp} was acknowledged before",
                get.key, get.began_ms
            ));
        }
    }
    Ok(())
}

/// Fails unless an expiry update has a higher timestamp than those acknowledged before it began.
fn later_is_higher(
    expire: &Expire,
    earlier: impl IntoIterator<Item = (Timestamp, Timestamp)>,
) -> Result<(), String> {
    let Some((_, Some((of, stamp)))) = expire.by_owners() else {
        return Ok(());
    };
    let higher = earlier.into_iter().find(|(e, at)| *e == of && *at >= stamp);
    match higher {
        None => Ok(()),
        Some((_, before)) => Err(format!(
            "an expiry update of {} has timestamp {stamp}, below {before} that was acknowledged before it began",
            expire.key
        )),
    }
}

fn is_dead(get: &GetRecord) -> bool {
    get.saw.as_ref().is_some_and(|saw| !saw.live)
}

/// Returns the time and the timestamp of a put's acknowledgement, if only owners voted.
fn by_owners(put: &PutRecord) -> Option<(u64, Timestamp)> {
    match &put.end {
        Some((
            at,
            Put::Acknowledged {
                stamp,
                fallback: false,
            },
        )) => Some((*at, *stamp)),
        _ => None,
    }
}

fn by_any_replicas(put: &PutRecord) -> Option<(u64, Timestamp)> {
    match &put.end {
        Some((at, Put::Acknowledged { stamp, .. })) => Some((*at, *stamp)),
        _ => None,
    }
}

/// Returns the expiry updates of `key` that owners alone acknowledged before `before_ms`, as the
/// timestamps of the value and of the update.
fn acknowledged<'h>(
    history: &'h History,
    key: &'h str,
    before_ms: u64,
) -> impl Iterator<Item = (Timestamp, Timestamp)> + 'h {
    let of_key = history.expires.iter().filter(move |e| e.key == key);
    of_key.filter_map(move |expire| {
        let (at, written) = expire.by_owners()?;
        written.filter(|_| at < before_ms)
    })
}

/// Returns the newest acknowledged expiry update of each value, even if a fallback voted.
fn acknowledged_anywhere(history: &History) -> impl Iterator<Item = (&str, Timestamp, Timestamp)> {
    let mut newest: BTreeMap<(&str, Timestamp), Timestamp> = BTreeMap::new();
    for expire in &history.expires {
        if let Some((of, stamp)) = expire.written() {
            let known = newest.entry((&expire.key, of)).or_insert(stamp);
            *known = (*known).max(stamp);
        }
    }
    newest
        .into_iter()
        .map(|((key, of), stamp)| (key, of, stamp))
}

/// Returns the version of `key` at each owner.
fn owners_of<'n>(
    nodes: &'n [SimNode],
    key: &str,
) -> impl Iterator<Item = (&'n str, Option<Version>)> {
    let runs = nodes.iter().find_map(|node| node.running.as_ref());
    let slot = Slot::of(key.as_bytes());
    let row: Vec<_> = runs.map_or(Vec::new(), |running| {
        let view = running.engine.view();
        let ring = view.ring();
        ring.row(ring.partition_of(slot)).to_vec()
    });
    let key = store_key(key);
    let owners = nodes.iter().filter(move |node| row.contains(&node.name));
    owners.map(move |node| {
        let entry = node.disk.entry(&key);
        let version = entry.and_then(|entry| Version::peek(&entry).ok());
        (node.name.as_str(), version)
    })
}

/// Returns whether a wrong clock has dated an expired-value marker in the future on some replicas
/// only. The others reap theirs first and then receive this one, which causes a legitimate repair.
fn has_future_marker(nodes: &[SimNode]) -> bool {
    let all = Vec::from_iter(nodes.iter().map(versions));
    nodes.iter().zip(&all).any(|(node, own)| {
        let wall_ms = node.running.as_ref().map(|it| it.engine.wall_ms());
        let latest_ms = wall_ms.unwrap_or(u64::MAX).saturating_add(CLOCKS_MS);
        own.iter().any(|(key, version)| {
            let is_ahead =
                matches!(version.kind(), Some(Kind::Stub { at_ms }) if at_ms > latest_ms);
            let mut replicas = all.iter().filter_map(|versions| versions.get(key));
            is_ahead && replicas.any(|other| other.kind() != version.kind())
        })
    })
}

/// Returns whether a replica still stores an element of a deleted collection. Anti-entropy sends it
/// to the peers that have reaped it, where it stays invisible.
fn has_unpurged_element(nodes: &[SimNode]) -> bool {
    let mut entries = nodes.iter().filter(|node| !node.left).flat_map(versions);
    entries.any(|(key, version)| {
        version.kind() == Some(Kind::Value) && is_deleted_with_collection(nodes, &key, &version)
    })
}

fn repairs(nodes: &[SimNode]) -> (u64, Vec<ReplicaSet>) {
    let running = || nodes.iter().filter_map(|node| node.running.as_ref());
    let rows = running()
        .next()
        .map(|r| r.engine.view().ring().rows.clone());
    let repairs = running().map(|r| r.engine.host().repairs()).sum();
    (repairs, rows.unwrap_or_default())
}
