//! Replays the intact records of a damaged WAL for a [salvage](crate::salvage).
//!
//! A hole within the synced part of a segment has lost writes to unknown keys, so all earlier
//! entries become suspect. A hole after it is the torn end of the WAL. The synced length is only a
//! lower bound, however, so a last segment whose file ends too early also counts as truncated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use super::files::{self, Name};
use super::log::{BLOCK_BYTES, HEADER_BYTES, NONCE_AT};
use super::number;
use super::replay::{self, Record, Reference, decode};
use super::synced::Synced;
use crate::backend::Op;
use crate::error::{Error, dir_error};
use crate::salvage::{Fault, Findings, Loader, UNVERIFIED, file};

/// Maximum size of a record in which a flipped bit is searched. The chance that other damage looks
/// like one is 1 in 8,000 at this size.
const MAX_REPAIR_BYTES: usize = 64 << 10;

/// The CRC32C polynomial, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// A segment in memory.
struct Segment {
    bytes: Vec<u8>,
    nonce: u64,
    /// The intact records, in order.
    records: Vec<Range<usize>>,
    /// The offsets of the records in which a bit was flipped back.
    repaired: Vec<usize>,
}

impl Segment {
    fn new(bytes: Vec<u8>, nonce: u64) -> Segment {
        let mut segment = Segment {
            bytes,
            nonce,
            records: Vec::new(),
            repaired: Vec::new(),
        };
        let (mut at, first_byte) = (0, nonce.to_le_bytes()[0]);
        while let Some(rest) = segment.bytes.get(at + NONCE_AT..)
            && let Some(skipped) = rest.iter().position(|byte| *byte == first_byte)
        {
            at += skipped;
            match segment.intact_at(at) {
                Some(record) => (at, ()) = (record.end, segment.records.push(record)),
                None => at += 1,
            }
        }
        segment
    }

    /// Returns the extent of the record at `at`, and the difference between its checksums.
    fn frame_at(&self, at: usize) -> Option<(Range<usize>, u32)> {
        let header = self.bytes.get(at..)?.first_chunk::<HEADER_BYTES>()?;
        if header[NONCE_AT..] != self.nonce.to_le_bytes() {
            return None;
        }
        let length = u64::from_le_bytes(*header[4..].first_chunk()?);
        let end = (at + HEADER_BYTES).checked_add(usize::try_from(length).ok()?)?;
        let checksum = crc32c::crc32c(self.bytes.get(at + 4..end)?);
        Some((
            at..end,
            checksum ^ u32::from_le_bytes(*header.first_chunk()?),
        ))
    }

    fn intact_at(&self, at: usize) -> Option<Range<usize>> {
        let (record, syndrome) = self.frame_at(at)?;
        (syndrome == 0).then_some(record)
    }

    fn decode(&self, record: &Range<usize>) -> Option<(Record, Vec<Reference>)> {
        let payload = &self.bytes[record.start + HEADER_BYTES..record.end];
        decode(Bytes::copy_from_slice(payload))
    }

    /// Returns the ranges of the first `synced` bytes that are in no record.
    fn holes(&self, synced: usize) -> Vec<Range<usize>> {
        let starts = [0].into_iter().chain(self.records.iter().map(|it| it.end));
        let ends = self.records.iter().map(|it| it.start).chain([synced]);
        let holes = starts.zip(ends).map(|(start, end)| start..end);
        holes.filter(|it| it.start < it.end.min(synced)).collect()
    }

    /// Returns whether the file ends within the record after the last intact one, or lacks the
    /// padding of a block. A truncation that is known from `synced` does not count.
    fn ends_early(&self, synced: usize) -> bool {
        let end = self.records.last().map_or(0, |record| record.end);
        if end < synced {
            return false;
        }
        let tail = &self.bytes[end..];
        if tail.is_empty() {
            // The last write of a sealed segment is not padded.
            return end > synced && !(end as u64).is_multiple_of(BLOCK_BYTES);
        }
        match tail.get(NONCE_AT..HEADER_BYTES) {
            Some(nonce) => nonce == self.nonce.to_le_bytes() && self.frame_at(end).is_none(),
            None => tail.iter().any(|byte| *byte != 0),
        }
    }

    /// Returns the bit of a payload whose flip explains the wrong checksum of the record at `at`.
    fn flipped_bit(&self, at: usize) -> Option<usize> {
        let (record, syndrome) = self.frame_at(at)?;
        let mut remainder = 1_u32;
        (8 * (at + HEADER_BYTES)..8 * record.end).rev().find(|_| {
            remainder = remainder >> 1 ^ ((remainder & 1) * POLYNOMIAL);
            remainder == syndrome
        })
    }

    /// Restores the record that fills `hole`, if one bit of it has flipped.
    fn repair(&mut self, hole: &Range<usize>) {
        if hole.len() > MAX_REPAIR_BYTES || hole.end > self.bytes.len() {
            return;
        }
        let header_bits = 8 * hole.start..8 * hole.end.min(hole.start + HEADER_BYTES);
        for bit in header_bits.chain(self.flipped_bit(hole.start).filter(|it| it / 8 < hole.end)) {
            self.bytes[bit / 8] ^= 1 << (bit % 8);
            if let Some(record) = self.intact_at(hole.start).filter(|it| it.end <= hole.end)
                && self.decode(&record).is_some()
            {
                let index = self.records.partition_point(|it| it.start < record.start);
                self.repaired.push(record.start);
                return self.records.insert(index, record);
            }
            self.bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    /// Returns a value that refers to earlier records, and whether all of those are verified.
    fn resolve(&self, head: &[u8], extents: &[Range<u64>]) -> Option<(Vec<u8>, bool)> {
        let (mut value, mut is_verified) = (head.to_vec(), true);
        for extent in extents {
            let (start, end) = (extent.start as usize, extent.end as usize);
            let index = self.records.partition_point(|it| it.end < end);
            let record = self.records.get(index).filter(|it| it.start <= start)?;
            is_verified &= !self.repaired.contains(&record.start);
            value.extend_from_slice(&self.bytes[start..end]);
        }
        Some((value, is_verified))
    }

    fn load(&self, record: &Range<usize>, loader: &mut Loader) -> Result<(), Error> {
        let Some((Record { mut batch, .. }, references)) = self.decode(record) else {
            return Err(Error::Corrupt(
                "a WAL record was written by a newer version".to_owned(),
            ));
        };
        let is_repaired = self.repaired.contains(&record.start);
        let version = match is_repaired {
            true => UNVERIFIED,
            false => loader.next_version(),
        };
        let references = BTreeMap::from_iter(references);
        for (index, op) in batch.ops.drain(..).enumerate() {
            match (op, references.get(&index)) {
                (Op::Delete(key), _) if is_repaired => loader.put(key, None, version),
                (Op::Delete(key), _) => loader.delete(key),
                (Op::Put(key, value), None) => loader.put(key, Some(&value), version),
                (Op::Put(key, head), Some(extents)) => match self.resolve(&head, extents) {
                    Some((value, true)) => loader.put(key, Some(&value), version),
                    Some((value, false)) => loader.put(key, Some(&value), UNVERIFIED),
                    None => loader.put(key, None, version),
                },
            }?;
        }
        Ok(())
    }
}

fn read(dir: &Path, name: Name) -> Result<Segment, Error> {
    let bytes = file::read(&name.path(dir))?;
    Ok(Segment::new(bytes.unwrap_or_default(), name.nonce))
}

/// What the files of a WAL tell about its segments.
#[derive(Default)]
struct Evidence {
    /// The segments that have records.
    used: BTreeSet<Name>,
    /// The length up to which each segment is known to have been synced.
    synced: BTreeMap<u64, usize>,
    /// The segments that are known to have existed.
    required: BTreeSet<u64>,
}

impl Evidence {
    fn read(dir: &Path, names: &[Name]) -> Result<Evidence, Error> {
        let mut evidence = Evidence::default();
        let mut previous_end = None;
        for name in names {
            let segment = read(dir, *name)?;
            let Some(last) = segment.records.last() else {
                continue;
            };
            evidence.used.insert(*name);
            // A segment is synced before the next one starts.
            let end = (!name.is_legacy()).then_some((name.number, last.end as u64));
            evidence.add_synced(std::mem::replace(&mut previous_end, end));
            for (record, _) in segment.records.iter().filter_map(|it| segment.decode(it)) {
                evidence.add_synced(record.mark.map(|mark| (mark.log, mark.bytes)));
                evidence.required.extend(number::before(&record.batch));
            }
        }
        let Synced { previous, current } = Synced::read(dir);
        for position in [previous, current] {
            evidence.add_synced(Some((position.name.number, position.bytes)));
        }
        let inaccessible = |error| dir_error(dir, error);
        // An empty segment is retired without reaching the engine, but leaves a file.
        let next_number = files::next_number(dir).map_err(inaccessible)?;
        let may_be_empty = current.bytes == 0 && current.name.number < next_number;
        let required = &mut evidence.required;
        required.extend((!may_be_empty).then_some(current.name.number));
        required.insert(previous.name.number);
        Ok(evidence)
    }

    fn add_synced(&mut self, position: Option<(u64, u64)>) {
        if let Some((number, bytes)) = position {
            let length = self.synced.entry(number).or_default();
            *length = (bytes as usize).max(*length);
        }
    }

    fn is_used(&self, number: u64) -> bool {
        self.used.iter().any(|name| name.number == number)
    }
}

fn replay_segment(
    path: &Path,
    (mut segment, synced): (Segment, usize),
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    for hole in segment.holes(synced) {
        segment.repair(&hole);
    }
    for offset in &segment.repaired {
        let detail =
            format!("a bit of the WAL record at byte {offset} has flipped, and was restored");
        findings.add_damage(path, Fault::Corrupt, detail);
    }
    let mut lose = |hole: Range<usize>, loader: &mut Loader| {
        let fault = match hole.end > segment.bytes.len() {
            true => Fault::Truncated,
            false => Fault::Corrupt,
        };
        let Range { start, end } = hole;
        let detail = format!("the writes in bytes {start} to {end} of this WAL segment are lost");
        findings.add_damage(path, fault, detail);
        findings.add_total_gap(loader.next_version());
    };
    let mut expected = 0;
    for record in &segment.records {
        if record.start > expected && expected >= synced {
            return Ok(());
        } else if record.start > expected {
            lose(expected..record.start, loader);
        }
        segment.load(record, loader)?;
        expected = record.end;
    }
    if expected < synced {
        lose(expected..synced, loader);
    }
    Ok(())
}

/// Reports a truncation of the last segment beyond the length that is known to have been synced.
fn check_end(
    dir: &Path,
    name: Name,
    evidence: &Evidence,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    let segment = read(dir, name)?;
    let may_be_truncated = match evidence.synced.get(&name.number) {
        Some(synced) => segment.ends_early(*synced),
        None => segment.bytes.is_empty() || segment.ends_early(0),
    };
    if may_be_truncated {
        let detail = "this WAL segment was truncated, or a write to it was interrupted; later \
                      writes may be lost";
        findings.add_damage(&name.path(dir), Fault::Truncated, detail);
        findings.add_total_gap(loader.next_version());
    }
    Ok(())
}

/// Replays the WAL in `dir` over the engine's entries, which `loader` has.
pub(crate) fn replay(
    dir: &Path,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    if !dir.is_dir() {
        findings.add_damage(dir, Fault::Missing, "the latest writes were in this WAL");
        findings.add_total_gap(loader.next_version());
        return Ok(());
    }
    let inaccessible = |error| dir_error(dir, error);
    let names = files::unretired(dir).map_err(inaccessible)?;
    let retired = replay::last_retired(dir).map_err(inaccessible)?;
    let mut flushed = number::decode(loader.get(number::KEY)?.as_deref());
    if findings.has_gap_at(number::KEY) {
        // The engine has had the retired segments, and its gaps cover what it has lost of them.
        // A segment that is recorded without its nonce was in the engine when the WAL opened.
        let Name { number, nonce } = Synced::read(dir).previous.name;
        flushed = flushed
            .max(retired)
            .max(if nonce == 0 { number } else { 0 });
    }
    let evidence = Evidence::read(dir, &names)?;
    let mut segments = BTreeMap::<u64, Option<Name>>::new();
    let required = evidence.required.iter().copied().chain([retired]);
    segments.extend(required.filter(|it| *it > flushed).map(|it| (it, None)));
    // Flushed segments are replayed only to fill the engine's gaps, and only up to the last one.
    let repeats = !findings.gaps.is_empty() && evidence.is_used(flushed);
    // The name of a stray file can look like that of a segment in the legacy format.
    let is_segment = |name: &Name| !name.is_legacy() || evidence.used.contains(name);
    let last_segment = names.iter().copied().rfind(is_segment);
    for name in names {
        let is_used = evidence.used.contains(&name);
        let is_next = |number| (number..=flushed).all(|it| evidence.is_used(it));
        let has_synced = evidence.synced.get(&name.number) > Some(&0);
        let is_needed = match name.number > flushed {
            true => is_used || has_synced && !evidence.is_used(name.number),
            false => is_used && repeats && is_next(name.number),
        };
        if is_needed {
            segments.insert(name.number, Some(name));
        }
    }
    for (number, name) in segments {
        let Some(name) = name else {
            let detail =
                format!("WAL segment {number} is missing, and the engine lacks its writes");
            findings.add_damage(dir, Fault::Missing, detail);
            findings.add_total_gap(loader.next_version());
            continue;
        };
        let synced = evidence.synced.get(&number).copied().unwrap_or(0);
        replay_segment(
            &name.path(dir),
            (read(dir, name)?, synced),
            loader,
            findings,
        )?;
    }
    match last_segment.filter(|name| name.number > flushed) {
        Some(name) => check_end(dir, name, &evidence, loader, findings),
        None => Ok(()),
    }
}
