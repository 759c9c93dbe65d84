//! Delta encoding of a ring relative to one that the receiver has.
//!
//! An epoch typically changes a few member states and replica sets, while the full document for a
//! thousand members takes megabytes. A node that supports this format
//! ([`WITH_DELTAS`](crate::ring::WITH_DELTAS)) receives only the changes. Without a base
//! ring, it receives a compact form that contains each name only once. The decoder verifies the
//! digest of the result.
//!
//! ```text
//! 0xc1 | base digest (16) | digest (16) | header length (4) | header | changed partitions
//! ```
//!
//! This format is used only on the network. Disks and older releases get [`Ring::encode`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::member::{Member, NodeName, Status};
use crate::ring::{Move, ReplicaSet, Ring, RingDigest, RingError};

/// The first byte. It is invalid in MessagePack, so older releases cannot mistake a delta for a
/// ring.
const MARK: u8 = 0xc1;
/// Length of the fixed prefix: the marker, both digests and the length of the [`Header`].
const PREFIX: usize = 1 + 16 + 16 + 4;

// Flags that tell which fields of a partition have changed.
const ROW: u8 = 1;
const NEXT: u8 = 2;
const HAS_NEXT: u8 = 4;
const MOVE: u8 = 8;
const HAS_MOVE: u8 = 16;
const COMPLETED: u8 = 32;
const HAS_COMPLETED: u8 = 64;

/// Everything except the per-partition data.
#[derive(Serialize, Deserialize)]
struct Header {
    /// The ring without its members and partitions.
    rest: Ring,
    /// Removed members.
    gone: Vec<NodeName>,
    /// New or changed members.
    members: BTreeMap<NodeName, Member>,
    /// Members with only a status change, by index in the member list.
    statuses: Vec<(u32, Status)>,
}

/// Returns `None` if `bytes` is not in this format. Otherwise returns the digest of the base ring,
/// which is `None` if no base is needed.
pub(crate) fn base_digest(bytes: &[u8]) -> Option<Option<RingDigest>> {
    let is_one = bytes.len() >= PREFIX && bytes[0] == MARK;
    let before = is_one.then(|| digest_at(bytes, 1))?;
    Some((before != RingDigest::default()).then_some(before))
}

fn digest_at(bytes: &[u8], at: usize) -> RingDigest {
    let mut digest = RingDigest::default();
    digest.0.copy_from_slice(&bytes[at..at + 16]);
    digest
}

/// Encodes `ring` relative to `before`. Returns `None` if this format cannot represent it.
pub(crate) fn write(
    (ring, digest): (&Ring, RingDigest),
    before: Option<(&Ring, RingDigest)>,
) -> Option<Vec<u8>> {
    let is_alike =
        |before: &Ring| (before.partitions, before.replicas) == (ring.partitions, ring.replicas);
    let before = before.filter(|(before, _)| is_alike(before));
    let header = header(ring, before.map(|(before, _)| before));
    let header = rmp_serde::to_vec_named(&header).ok()?;
    let mut bytes = vec![MARK];
    bytes.extend(
        before
            .map_or_else(RingDigest::default, |(_, digest)| digest)
            .0,
    );
    bytes.extend(digest.0);
    bytes.extend(u32::try_from(header.len()).ok()?.to_le_bytes());
    bytes.extend(header);
    write_partitions(ring, before.map(|(before, _)| before), &mut bytes)?;
    Some(bytes)
}

fn header(ring: &Ring, before: Option<&Ring>) -> Header {
    let nobody = BTreeMap::new();
    let members_before = before.map_or(&nobody, |before| &before.members);
    let is_gone = |node: &&NodeName| !ring.members.contains_key(*node);
    let mut header = Header {
        rest: Ring {
            members: BTreeMap::new(),
            rows: Vec::new(),
            next: BTreeMap::new(),
            moves: BTreeMap::new(),
            completed: BTreeMap::new(),
            cluster: ring.cluster,
            cluster_name: ring.cluster_name.clone(),
            lineage: ring.lineage,
            epoch: ring.epoch,
            parent: ring.parent,
            partitions: ring.partitions,
            replicas: ring.replicas,
            claimant: ring.claimant.clone(),
            staged: ring.staged.clone(),
            removed: ring.removed.clone(),
            keyspaces: ring.keyspaces.clone(),
            handoff: ring.handoff,
            resized: ring.resized,
            shrinks_to: ring.shrinks_to,
            format_2: ring.format_2,
            change_log: ring.change_log.clone(),
            ancestry: ring.ancestry.clone(),
            tenures: ring.tenures.clone(),
            placement: ring.placement,
            lasting_ttls: ring.lasting_ttls,
            timestamp_order: ring.timestamp_order,
            low_default_n: ring.low_default_n,
            paused_services: ring.paused_services.clone(),
            databases: ring.databases,
        },
        gone: members_before.keys().filter(is_gone).cloned().collect(),
        members: BTreeMap::new(),
        statuses: Vec::new(),
    };
    for (index, (name, member)) in (0..).zip(&ring.members) {
        let status = member.status;
        match members_before.get(name) {
            Some(previous) if previous == member => {}
            Some(previous)
                if *member
                    == (Member {
                        status,
                        ..previous.clone()
                    }) =>
            {
                header.statuses.push((index, status));
            }
            _ => drop(header.members.insert(name.clone(), member.clone())),
        }
    }
    header
}

/// Writes, for each changed partition, the number of partitions skipped, the flags and the changed
/// fields. Without a base ring, each replica set is compared with that of the preceding partition.
fn write_partitions(ring: &Ring, before: Option<&Ring>, bytes: &mut Vec<u8>) -> Option<()> {
    let names: Vec<&NodeName> = ring.members.keys().collect();
    let mut skipped = 0;
    for partition in ring.partitions.partitions() {
        let at = partition.index();
        let row = &ring.rows[at];
        let row_before = match before {
            Some(before) => Some(&before.rows[at]),
            None => at.checked_sub(1).map(|at| &ring.rows[at]),
        };
        let next = ring.next.get(&partition);
        let next_before = before.and_then(|before| before.next.get(&partition));
        let handoff = ring.moves.get(&partition);
        let handoff_before = before.and_then(|before| before.moves.get(&partition));
        let completed = ring.completed.get(&partition);
        let completed_before = before.and_then(|before| before.completed.get(&partition));
        let mut flags = 0;
        let mut set_flag = |is_set: bool, flag: u8| flags |= if is_set { flag } else { 0 };
        set_flag(row_before != Some(row), ROW);
        set_flag(next != next_before, NEXT);
        set_flag(next != next_before && next.is_some(), HAS_NEXT);
        set_flag(handoff != handoff_before, MOVE);
        set_flag(handoff != handoff_before && handoff.is_some(), HAS_MOVE);
        set_flag(completed != completed_before, COMPLETED);
        set_flag(
            completed != completed_before && completed.is_some(),
            HAS_COMPLETED,
        );
        if flags == 0 {
            skipped += 1;
            continue;
        }
        put_varint(bytes, std::mem::take(&mut skipped));
        bytes.push(flags);
        if flags & ROW != 0 {
            put_row(bytes, &names, ring.replicas, row)?;
        }
        if let Some(next) = next.filter(|_| flags & HAS_NEXT != 0) {
            put_row(bytes, &names, ring.replicas, next)?;
        }
        if let Some(handoff) = handoff.filter(|_| flags & HAS_MOVE != 0) {
            if row.get(usize::from(handoff.place)) != Some(&handoff.from) {
                return None;
            }
            bytes.push(handoff.place);
            put_varint(bytes, number_of(&names, &handoff.to)?);
            put_varint(bytes, epoch(ring).wrapping_sub(handoff.attempt));
            put_varint(bytes, handoff.attempt.wrapping_sub(handoff.since));
        }
        if let Some(attempt) = completed.filter(|_| flags & HAS_COMPLETED != 0) {
            put_varint(bytes, epoch(ring).wrapping_sub(*attempt));
        }
    }
    Some(())
}

/// Returns the base for attempt numbers. They are mostly recent epochs, so the offsets are small.
fn epoch(ring: &Ring) -> u32 {
    ring.epoch.0 as u32
}

fn number_of(names: &[&NodeName], node: &NodeName) -> Option<u32> {
    let index = names.binary_search(&node).ok()?;
    u32::try_from(index).ok()
}

fn put_row(bytes: &mut Vec<u8>, names: &[&NodeName], replicas: u8, row: &ReplicaSet) -> Option<()> {
    if row.len() != usize::from(replicas) {
        return None;
    }
    for node in row {
        put_varint(bytes, number_of(names, node)?);
    }
    Some(())
}

/// Appends `number` as an unsigned LEB128 varint.
fn put_varint(bytes: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Decodes the output of [`write`] and returns the ring with its digest. `before` must be the base
/// ring that [`base_digest`] identifies.
pub(crate) fn read(bytes: &[u8], before: Option<&Ring>) -> Result<(Ring, RingDigest), RingError> {
    let cut = || RingError::Unreadable("the delta is truncated".to_owned());
    let length = bytes.get(PREFIX - 4..PREFIX).ok_or_else(cut)?;
    let length = u32::from_le_bytes(length.try_into().expect("four bytes")) as usize;
    let (header, partitions) = bytes[PREFIX..].split_at_checked(length).ok_or_else(cut)?;
    let header: Header =
        crate::msgpack::from_slice(header).map_err(|e| RingError::Unreadable(e.to_string()))?;
    let mut ring = header.rest;
    if let Some(before) = before {
        ring.members = before.members.clone();
        ring.rows = before.rows.clone();
        ring.next = before.next.clone();
        ring.moves = before.moves.clone();
        ring.completed = before.completed.clone();
        if ring.rows.len() != usize::from(ring.partitions.get()) {
            return Err(RingError::Inconsistent(
                "the delta's base has another partition count",
            ));
        }
    }
    for node in &header.gone {
        ring.members.remove(node);
    }
    ring.members.extend(header.members);
    if !header.statuses.is_empty() {
        let mut members: Vec<&mut Member> = ring.members.values_mut().collect();
        for (index, status) in header.statuses {
            members.get_mut(index as usize).ok_or_else(cut)?.status = status;
        }
    }
    let names: Vec<NodeName> = ring.members.keys().cloned().collect();
    let mut reader = Reader {
        bytes: partitions,
        names: &names,
    };
    reader
        .partitions(&mut ring, before.is_some())
        .ok_or_else(cut)?;
    ring.check()?;
    let digest = ring.digest();
    if digest != digest_at(bytes, 17) {
        return Err(RingError::Inconsistent("the delta's digest does not match"));
    }
    Ok((ring, digest))
}

struct Reader<'a> {
    bytes: &'a [u8],
    names: &'a [NodeName],
}

impl Reader<'_> {
    fn partitions(&mut self, ring: &mut Ring, has_before: bool) -> Option<()> {
        let all = usize::from(ring.partitions.get());
        let mut partitions = ring.partitions.partitions();
        while !self.bytes.is_empty() {
            let skipped = self.number()? as usize;
            let partition = partitions.nth(skipped)?;
            let at = partition.index();
            let flags = self.byte()?;
            if !has_before {
                // Skipped partitions repeat the preceding replica set.
                let like = ring.rows.last().cloned().unwrap_or_default();
                ring.rows.resize(at + 1, like);
            }
            if flags & ROW != 0 {
                ring.rows[at] = self.row(ring.replicas)?;
            }
            if flags & HAS_NEXT != 0 {
                ring.next.insert(partition, self.row(ring.replicas)?);
            } else if flags & NEXT != 0 {
                ring.next.remove(&partition);
            }
            if flags & HAS_MOVE != 0 {
                let position = self.byte()?;
                let to = self.name()?;
                let attempt = epoch(ring).wrapping_sub(self.number()?);
                let handoff = Move {
                    place: position,
                    from: ring.rows[at].get(usize::from(position))?.clone(),
                    to,
                    attempt,
                    since: attempt.wrapping_sub(self.number()?),
                };
                ring.moves.insert(partition, handoff);
            } else if flags & MOVE != 0 {
                ring.moves.remove(&partition);
            }
            if flags & HAS_COMPLETED != 0 {
                let attempt = epoch(ring).wrapping_sub(self.number()?);
                ring.completed.insert(partition, attempt);
            } else if flags & COMPLETED != 0 {
                ring.completed.remove(&partition);
            }
        }
        let like = ring.rows.last()?.clone();
        ring.rows.resize(all, like);
        Some(())
    }

    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.bytes.split_first()?;
        self.bytes = rest;
        Some(*first)
    }

    fn number(&mut self) -> Option<u32> {
        let mut number = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.byte()?;
            number |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn name(&mut self) -> Option<NodeName> {
        let number = self.number()?;
        self.names.get(number as usize).cloned()
    }

    fn row(&mut self, replicas: u8) -> Option<ReplicaSet> {
        (0..replicas).map(|_| self.name()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Addresses, Incarnation};
    use crate::plan::{self, commit, stage_join, stage_leave};
    use crate::ring::{ClusterId, Epoch};
    use crate::slot::PartitionCount;
    use crate::{moves, resize};

    fn member(number: u16, status: Status) -> Member {
        Member {
            incarnation: Incarnation(u128::from(number) << 100),
            status,
            addresses: Addresses {
                peer: format!("10.0.0.{number}:7379"),
                ..Addresses::default()
            },
            zone: None,
            weight: 1.0,
        }
    }

    fn name(number: u16) -> NodeName {
        format!("node-{number}").into()
    }

    fn next_of(ring: &Ring, change: impl FnOnce(&mut Ring)) -> Ring {
        let mut next = ring.clone();
        change(&mut next);
        next.epoch = Epoch(ring.epoch.0 + 1);
        next.parent = ring.digest();
        next
    }

    /// Returns the rings of a 200-node cluster through joins, a commit, gradual handoffs, a
    /// departure and a doubling of the partitions.
    fn history() -> Vec<Ring> {
        let q = PartitionCount::new(256).unwrap();
        let founder = member(0, Status::Valid);
        let mut rings = vec![Ring::found(ClusterId(7), "t", q, 3, name(0), founder)];
        let mut then = |change: &dyn Fn(&mut Ring)| {
            let next = next_of(rings.last().unwrap(), |ring| change(ring));
            rings.push(next);
            rings.last().unwrap().moves.is_empty()
        };
        then(&|ring| {
            for number in 1..200 {
                let joiner = member(number, Status::Joining);
                *ring = stage_join(ring, name(number), joiner, false).unwrap();
            }
        });
        then(&|ring| *ring = commit(ring, None, 0).unwrap());
        let complete = |ring: &mut Ring| {
            let some: Vec<_> = ring.moves.keys().copied().take(100).collect();
            for partition in some {
                moves::complete(ring, partition);
            }
        };
        while !then(&complete) {}
        then(&|ring| {
            let staged = stage_leave(ring, &name(7)).unwrap();
            *ring = commit(&staged, None, 0).unwrap();
        });
        while !then(&complete) {}
        then(&|ring| assert!(plan::settle(ring)));
        then(&|ring| assert!(plan::remove_if_empty(ring, &name(7))));
        then(&|ring| {
            let twice = PartitionCount::new(512).unwrap();
            *ring = resize::resized(&plan::stage_resize(ring, twice).unwrap());
            ring.staged.clear();
        });
        rings
    }

    #[test]
    fn delta_round_trips_to_the_same_ring() {
        let rings = history();
        assert!(rings.len() > 10);
        for pair in rings.windows(2) {
            let (before, ring) = (&pair[0], &pair[1]);
            let digests = (before.digest(), ring.digest());
            let alone = write((ring, digests.1), None).unwrap();
            assert_eq!(base_digest(&alone), Some(None));
            assert_eq!(read(&alone, None).unwrap(), (ring.clone(), digests.1));
            let after = write((ring, digests.1), Some((before, digests.0))).unwrap();
            let from = base_digest(&after).expect("a delta");
            let out = read(&after, from.map(|_| before)).unwrap();
            assert_eq!(out, (ring.clone(), digests.1));
            assert!(after.len() <= alone.len() + 20 && alone.len() < ring.encode().len());
            if before.members == ring.members && before.partitions == ring.partitions {
                assert!(10 * after.len() < ring.encode().len(), "{}", after.len());
            }
            assert_eq!(base_digest(&ring.encode()), None);
            assert!(
                Ring::decode(&after).is_err(),
                "older releases must reject a delta"
            );
        }
    }

    #[test]
    fn wrong_base_or_corrupt_delta_is_rejected() {
        let rings = history();
        let (before, ring) = (&rings[3], &rings[4]);
        let bytes = write((ring, ring.digest()), Some((before, before.digest()))).unwrap();
        assert!(read(&bytes, Some(&rings[1])).is_err());
        assert!(read(&bytes, None).is_err());
        for at in (0..bytes.len()).step_by(37) {
            assert!(read(&bytes[..at], Some(before)).is_err(), "cut at {at}");
            let mut wrong = bytes.clone();
            wrong[at] ^= 1;
            let read = read(&wrong, Some(before));
            assert!(at < 17 || read.is_err(), "changed at {at}");
        }
    }
}
