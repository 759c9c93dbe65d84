//! Applies a [`Plan`] to a keyspace that clients cannot write meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use rkv_changes::mirror::{Mirror, MirrorError};
use rkv_changes::{Endpoint, Position, Record, Transport, quorum};

use crate::chain::batch_length;
use crate::history::{OnProgress, Plan};
use crate::names::SegmentId;
use crate::{BackupError, Store, object};

/// The time for which a step is repeated while the keyspace is unavailable.
const RETRY_TIMEOUT_MS: u64 = 60_000;
const RETRY_DELAY_MS: u64 = 300;
/// The size of the entries or records between two progress reports, which also limit the rate.
const PAGE_BYTES: usize = 1 << 20;

/// The failure of a restore.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// Reading the backup failed.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// Writing the keyspace failed.
    #[error(transparent)]
    Target(#[from] MirrorError),
}

/// Repeats an operation on `target` while it fails transiently, for at most a minute.
pub async fn retry<T>(
    target: &Arc<dyn Transport>,
    mut operation: impl AsyncFnMut() -> Result<T, MirrorError>,
) -> Result<T, MirrorError> {
    let deadline_ms = target.now_ms() + RETRY_TIMEOUT_MS;
    loop {
        match operation().await {
            Err(error) if error.is_transient() && target.now_ms() < deadline_ms => {
                target.sleep(RETRY_DELAY_MS).await;
            }
            result => return result,
        }
    }
}

/// Restores a Raft keyspace, and returns its number of keys. It must be empty, unless `replaces` is
/// set or it holds an unfinished restore.
pub async fn restore(
    store: &Store,
    plan: &Plan,
    target: &Arc<dyn Transport>,
    replaces: bool,
    progress: OnProgress<'_>,
) -> Result<u64, ReplayError> {
    let (scan, manifest) = (plan.base.scan, &plan.manifest);
    let begin = async || match replaces {
        true => Mirror::replace(target, &manifest.source, scan.start).await,
        false => Mirror::begin(target, &manifest.source, scan.start).await,
    };
    let mut mirror = retry(target, begin).await?;
    for index in 0..manifest.parts {
        let name = plan.chain.part(scan, index);
        let (entries, bytes) = object::read(store, &name, object::decode_entries).await?;
        for (page, bytes) in pages(&entries, bytes, |(key, value)| key.len() + value.len()) {
            retry(target, async || mirror.load(target, page).await).await?;
            progress(bytes);
        }
    }
    retry(target, async || {
        mirror.end_base(target, plan.base.end).await
    })
    .await?;
    let mut cursor = LogCursor::new(plan);
    while let Some(batch) = cursor.next(store).await? {
        let mut after = batch.after;
        let mut pages = pages(&batch.records, batch.bytes, |it| it.body.len())
            .into_iter()
            .peekable();
        while let Some((page, bytes)) = pages.next() {
            let through = pages
                .peek()
                .and(page.last())
                .map_or(batch.through, |it| it.position);
            retry(target, async || {
                mirror.apply(target, after, page, through).await
            })
            .await?;
            after = through;
            progress(bytes);
        }
    }
    retry(target, async || mirror.finish(target).await).await?;
    Ok(mirror.keys())
}

/// Returns whether the plan of a quorum keyspace has any entry, even a tombstone.
#[doc(hidden)]
pub async fn has_entries(store: &Store, plan: &Plan) -> Result<bool, ReplayError> {
    for index in 0..plan.manifest.parts {
        let name = plan.chain.part(plan.base.scan, index);
        let (items, _) = object::read(store, &name, object::decode_entries).await?;
        if items.iter().any(|it| it.0 != quorum::INFO_KEY) {
            return Ok(true);
        }
    }
    let mut cursor = LogCursor::new(plan);
    while let Some(Batch { records, .. }) = cursor.next(store).await? {
        for record in &records {
            let batch = quorum::Batch::of_record(record).map_err(MirrorError::from)?;
            if !batch.entries.is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Merges the plan of a quorum keyspace into a staged one. Each step has the encoding of a part.
pub async fn merge(
    store: &Store,
    plan: &Plan,
    target: &Arc<dyn Transport>,
    progress: OnProgress<'_>,
) -> Result<(), ReplayError> {
    let mut send = async |items: &[quorum::Entry], bytes: u64| {
        let pages = pages(items, bytes, |(key, value)| key.len() + value.len());
        for (page, bytes) in pages.into_iter().filter(|it| !it.0.is_empty()) {
            let mut step = Vec::new();
            object::encode_entries(&mut step, page);
            let step = Bytes::from(step);
            retry(target, async || {
                Ok(target.call(Endpoint::MirrorWrite, 0, step.clone()).await?)
            })
            .await?;
            progress(bytes);
        }
        Ok::<_, MirrorError>(())
    };
    for index in 0..plan.manifest.parts {
        let name = plan.chain.part(plan.base.scan, index);
        let (items, bytes) = object::read(store, &name, object::decode_entries).await?;
        send(&items, bytes).await?;
    }
    let mut cursor = LogCursor::new(plan);
    while let Some(Batch { records, bytes, .. }) = cursor.next(store).await? {
        let mut items = Vec::new();
        for record in &records {
            let batch = quorum::Batch::of_record(record).map_err(MirrorError::from)?;
            items.extend(batch.into_items());
        }
        send(&items, bytes).await?;
    }
    Ok(())
}

/// Divides `items` into at least one page, each with its share of the `stored_bytes`.
fn pages<T>(items: &[T], mut stored_bytes: u64, size: fn(&T) -> usize) -> Vec<(&[T], u64)> {
    let (mut pages, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (index, item) in items.iter().enumerate() {
        if index > start && bytes + size(item) > PAGE_BYTES {
            pages.push((&items[start..index], bytes as u64));
            stored_bytes = stored_bytes.saturating_sub(bytes as u64);
            (start, bytes) = (index, 0);
        }
        bytes += size(item);
    }
    pages.push((&items[start..], stored_bytes));
    pages
}

/// All records after one position and up to another.
pub(crate) struct Batch {
    after: Position,
    through: Position,
    pub(crate) records: Vec<Record>,
    bytes: u64,
}

/// Reads the records of a plan, each once, up to its time.
pub(crate) struct LogCursor<'a> {
    plan: &'a Plan,
    remaining: &'a [SegmentId],
    position: Position,
}

impl LogCursor<'_> {
    pub(crate) fn new(plan: &Plan) -> LogCursor<'_> {
        LogCursor {
            plan,
            remaining: &plan.segments,
            position: plan.base.scan.start,
        }
    }

    pub(crate) async fn next(&mut self, store: &Store) -> Result<Option<Batch>, BackupError> {
        let (plan, after) = (self.plan, self.position);
        let sizes = &plan.segment_bytes[plan.segments.len() - self.remaining.len()..];
        let (segments, remaining) = self.remaining.split_at(batch_length(sizes.iter().copied()));
        let Some(mut through) = segments.last().map(|it| it.through) else {
            return Ok(None);
        };
        self.remaining = remaining;
        let read = async |segment| {
            object::read(store, &plan.chain.segment(segment), object::decode_records).await
        };
        let objects = try_join_all(segments.iter().filter(|it| !it.is_idle).map(read)).await?;
        let (bytes, mut records) = (objects.iter().map(|it| it.1).sum(), Vec::new());
        for record in objects.into_iter().flat_map(|it| it.0) {
            // The base needs all records up to its end. Decoding has validated the headers.
            if record.position > plan.base.end && record.unix_ms().is_ok_and(|it| it >= plan.at_ms)
            {
                (through, self.remaining) = (self.position.max(plan.base.end), &[]);
                break;
            } else if record.position > self.position {
                self.position = record.position;
                records.push(record);
            }
        }
        self.position = through;
        Ok(Some(Batch {
            after,
            through,
            records,
            bytes,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_per_page_and_adds_up() {
        let sizes = [2_000_000, 500_000, 500_000, 500_000];
        let expected = [
            (&sizes[..1], 2_000_000),
            (&sizes[1..3], 1_000_000),
            (&sizes[3..], 500_080),
        ];
        assert_eq!(pages(&sizes, 3_500_080, |it| *it), expected);
        assert_eq!(pages(&sizes[..0], 7, |it| *it), [(&sizes[..0], 7)]);
    }
}
