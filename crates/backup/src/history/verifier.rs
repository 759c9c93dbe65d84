//! Reads objects, and remembers which are damaged. Its methods fail only if the store does.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use rkv_changes::Record;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::OnProgress;
use super::sample::Sample;
use crate::chain::{BaseManifest, Chain, Segments, batch_length};
use crate::error::{BackupError, Result};
use crate::host::within;
use crate::names::{self, BaseId, ChainId, Marker, SegmentId};
use crate::store::Stamp;
use crate::{Store, object};

/// A part or a segment that a listing has shown.
pub(super) struct Listed {
    name: String,
    pub(super) stamp: Stamp,
    segment: Option<SegmentId>,
}

impl Listed {
    /// Returns those of the segments `ids` that have records. The name of an idle segment says
    /// everything, and the uploader may have replaced it.
    pub(super) fn segments<'a>(
        chain: &ChainId,
        all: &Segments,
        ids: impl IntoIterator<Item = &'a SegmentId>,
    ) -> Vec<Listed> {
        let to_listed = |id: &SegmentId| Listed {
            name: chain.segment(id),
            stamp: all[id],
            segment: Some(*id),
        };
        ids.into_iter()
            .filter(|it| !it.is_idle)
            .map(to_listed)
            .collect()
    }

    /// Identifies this version of the object.
    pub(super) fn fingerprint(&self) -> u64 {
        xxh3_64_with_seed(self.name.as_bytes(), self.stamp.hash())
    }
}

pub(super) struct Verifier<'a> {
    pub(super) store: &'a Store,
    /// Set on a node, which verifies only checksums. A restore reads and decodes everything.
    pub(super) sample: Option<Sample<'a>>,
    /// The payload sizes, by name.
    pub(super) intact: BTreeMap<String, u64>,
    pub(super) damaged: BTreeMap<String, BackupError>,
    /// The names of the markers for the corrupt objects that it has read.
    pub(super) new_markers: BTreeSet<String>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(store: &'a Store, sample: Option<Sample<'a>>) -> Verifier<'a> {
        Verifier {
            store,
            sample,
            intact: BTreeMap::new(),
            damaged: BTreeMap::new(),
            new_markers: BTreeSet::new(),
        }
    }

    /// Returns a base's manifest and its parts; `None` unless exactly those exist.
    pub(super) async fn base(
        &mut self,
        chain: &ChainId,
        base: &BaseId,
    ) -> Result<Option<(BaseManifest, Vec<Listed>)>> {
        let name = chain.base(base);
        let result = object::read(self.store, &name, object::decode_json::<BaseManifest>).await;
        let Some((manifest, _)) = self.check(&name, result)? else {
            return Ok(None);
        };
        let parts = self
            .store
            .list(&chain.parts(base.scan))
            .await?
            .parse(names::parse_part);
        if let Some(index) = (0..manifest.parts.max(1)).find(|it| !parts.contains_key(it)) {
            let part = chain.part(base.scan, index);
            let error = BackupError::Missing(self.store.url(&part));
            self.damaged.insert(part, error);
            return Ok(None);
        } else if parts.contains_key(&manifest.parts) {
            // The checksum includes the name, so a stray object does not pass.
            match object::verify(self.store, &chain.part(base.scan, manifest.parts)).await {
                Err(error) if error.is_damage() && manifest.parts > 0 => {}
                Err(error) if !error.is_damage() => return Err(error),
                _ => {
                    self.reject(name, "it lists too few parts");
                    return Ok(None);
                }
            }
        }
        let to_listed = |index| Listed {
            name: chain.part(base.scan, index),
            stamp: parts[&index],
            segment: None,
        };
        let parts = (0..manifest.parts).map(to_listed).collect();
        Ok(Some((manifest, parts)))
    }

    /// Reads objects. Returns the size of those that were read, or `None` if any is damaged.
    pub(super) async fn objects(
        &mut self,
        chain: &Chain,
        objects: &[Listed],
        progress: OnProgress<'_>,
    ) -> Result<Option<u64>> {
        let is_marked = |it: &&Listed| chain.markers.contains(&Marker::Corrupt(it.fingerprint()));
        if self.sample.is_some() {
            for object in objects.iter().filter(is_marked) {
                self.reject(object.name.clone(), "it failed an earlier verification");
            }
        }
        let mut unread = Vec::from_iter(objects);
        unread.retain(|it| {
            !self.intact.contains_key(&it.name) && !self.damaged.contains_key(&it.name)
        });
        if let Some(sample) = &mut self.sample {
            // Retention would otherwise read the rest of a damaged base in each run.
            if sample.is_all() && objects.iter().any(|it| is_marked(&it)) {
                return Ok(None);
            }
            unread = sample.choose(unread);
        }
        let mut remaining = &unread[..];
        while !remaining.is_empty() {
            let batch;
            (batch, remaining) =
                remaining.split_at(batch_length(remaining.iter().map(|it| it.stamp.bytes)));
            let reads = Vec::from_iter(batch.iter().map(|it| self.read_in_time(it)));
            for (object, result) in batch.iter().zip(join_all(reads).await) {
                if let Some(result) = result {
                    progress(self.record(&chain.id, object, result)?);
                }
            }
        }
        let is_intact = !objects.iter().any(|it| self.damaged.contains_key(&it.name));
        Ok(is_intact.then(|| {
            objects
                .iter()
                .filter_map(|it| self.intact.get(&it.name))
                .sum()
        }))
    }

    /// Returns the records of a segment; `None` if it is damaged.
    pub(super) async fn records(
        &mut self,
        chain: &ChainId,
        segment: &SegmentId,
    ) -> Result<Option<Vec<Record>>> {
        if segment.is_idle {
            return Ok(Some(Vec::new()));
        }
        let name = chain.segment(segment);
        let result = object::read(self.store, &name, object::decode_records).await;
        Ok(self.check(&name, result)?.map(|it| it.0))
    }

    /// Sets an object aside.
    pub(super) fn reject(&mut self, name: String, problem: &str) {
        let error = BackupError::Corrupt(self.store.url(&name), problem.to_owned());
        self.damaged.entry(name).or_insert(error);
    }

    async fn read_in_time(&self, object: &Listed) -> Option<Result<u64>> {
        match self.sample.as_ref().and_then(Sample::time_limit) {
            Some((_, 0)) => None,
            Some((host, ms)) => within(host, ms, self.read(object)).await,
            None => Some(self.read(object).await),
        }
    }

    async fn read(&self, Listed { name, segment, .. }: &Listed) -> Result<u64> {
        match segment {
            _ if self.sample.is_some() => object::verify(self.store, name).await,
            None => Ok(object::read(self.store, name, object::decode_entries)
                .await?
                .1),
            Some(id) => {
                let decode =
                    |payload| object::decode_records(payload).filter(|it| are_valid(id, it));
                Ok(object::read(self.store, name, decode).await?.1)
            }
        }
    }

    fn record(&mut self, chain: &ChainId, object: &Listed, result: Result<u64>) -> Result<u64> {
        if matches!(result, Err(BackupError::Corrupt(..))) {
            self.new_markers
                .insert(chain.marker(Marker::Corrupt(object.fingerprint())));
        }
        let bytes = self.check(&object.name, result)?;
        if let Some(sample) = &self.sample {
            sample.record(object, bytes.is_some());
        }
        self.intact
            .extend(bytes.map(|it| (object.name.clone(), it)));
        Ok(bytes.unwrap_or(0))
    }

    fn check<T>(&mut self, name: &str, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.is_damage() => {
                self.damaged.insert(name.to_owned(), error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// Returns whether records can be applied as the contents of a segment.
fn are_valid(segment: &SegmentId, records: &[Record]) -> bool {
    let positions = records.iter().map(|it| it.position);
    let positions = [segment.after]
        .into_iter()
        .chain(positions)
        .chain([segment.through]);
    positions.is_sorted_by_key(|it| it.offset()) && records.iter().all(|it| it.contents().is_ok())
}
