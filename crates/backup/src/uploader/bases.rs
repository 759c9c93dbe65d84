//! Copies bases. A copy outlasts failed requests, but starts again on a new leader.

use std::time::Duration;

use bytes::Bytes;
use rkv_changes::{BaseProof, Error, Position, mirror};
use tokio::time::{Instant, sleep};

use super::health::{Job, RETRY_DELAY};
use super::{Interruption, OBJECT_BYTES, Uploader};
use crate::chain::BaseManifest;
use crate::names::{BaseId, ChainId, ScanId};
use crate::{BackupError, object};

/// Maximum time between two checks that the store has the chain and a recent base.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Copies a base whenever the chain has no recent one.
pub(super) async fn keep_recent(uploader: &Uploader, id: &ChainId) -> Interruption {
    loop {
        let newest = uploader.newest_chain(Job::Bases).await;
        let Some(chain) = newest.filter(|it| it.id == *id) else {
            return Interruption::Replaced;
        };
        let mut ends = chain.head.zip(chain.bases.last());
        if let Some((_, base)) = ends
            && !is_usable(uploader, id, base).await
        {
            ends = None;
        }
        let age_ms = ends.map(|(head, base)| head.through.ms.saturating_sub(base.end.ms));
        if age_ms.is_none_or(|it| Duration::from_millis(it) >= uploader.base_interval) {
            if age_ms.is_none_or(|it| Duration::from_millis(it) >= 2 * uploader.base_interval) {
                // Segments are acknowledged meanwhile, so the lag does not show this.
                let problem = Err::<(), _>("the backup has no recent base yet");
                uploader.health.record(Job::Coverage, problem);
            }
            let is_complete = copy(uploader, id).await;
            uploader.health.set_activity(None);
            if !is_complete {
                sleep(RETRY_DELAY).await;
                continue;
            }
        }
        uploader.health.record(Job::Coverage, Ok::<_, &str>(()));
        sleep(CHECK_INTERVAL.min(uploader.base_interval / 4)).await;
    }
}

/// Returns whether a base has all its objects, and can be restored into the keyspace's shards.
async fn is_usable(uploader: &Uploader, chain: &ChainId, base: &BaseId) -> bool {
    let (store, health) = (&uploader.store, &uploader.health);
    let source = health
        .retry(Job::Bases, || mirror::describe(&uploader.transport))
        .await;
    let check = || async {
        let manifest: BaseManifest =
            match object::read(store, &chain.base(base), object::decode_json).await {
                Err(error) if error.is_damage() => return Ok(false),
                result => result?.0,
            };
        let parts = store.list(&chain.parts(base.scan)).await?.objects;
        Ok::<_, BackupError>(
            parts.len() >= manifest.parts as usize
                && manifest.source.needs_single_shard == source.needs_single_shard,
        )
    };
    health.retry(Job::Bases, check).await
}

/// Copies a base. Returns `false` if the history has forked or the chain has ended meanwhile.
async fn copy(uploader: &Uploader, chain: &ChainId) -> bool {
    let health = &uploader.health;
    let latest = || async { uploader.current_reader().latest().await };
    let source = health
        .retry(Job::Bases, || mirror::describe(&uploader.transport))
        .await;
    let scan = ScanId {
        start: health.retry(Job::Bases, latest).await,
        nonce: health
            .retry(Job::Bases, || async { getrandom::u32() })
            .await,
    };
    let mut manifest = BaseManifest {
        keyspace: uploader.keyspace.clone(),
        source,
        parts: 0,
    };
    let (mut proof, mut clock_offset_ms) = (BaseProof::new(scan.start), 0);
    let (mut reader, mut next) = (uploader.current_reader(), Some(Bytes::new()));
    let (mut payload, mut copied_bytes) = (Vec::new(), 0);
    while let Some(cursor) = next.clone() {
        health.set_activity(Some(format!(
            "copying a base, {} MiB so far",
            copied_bytes >> 20
        )));
        let started_at = Instant::now();
        let Some(page) = health.record(Job::Bases, reader.scan_base(cursor, &mut proof).await)
        else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        // Leaves at least half of the leader's time to clients.
        sleep(started_at.elapsed().min(RETRY_DELAY)).await;
        object::encode_entries(&mut payload, &page.entries);
        clock_offset_ms = page.clock_offset_ms;
        next = page.next;
        if next.is_none() || payload.len() >= OBJECT_BYTES {
            copied_bytes += payload.len();
            let part = std::mem::take(&mut payload).into();
            uploader
                .put(Job::Bases, &chain.part(scan, manifest.parts), part)
                .await;
            manifest.parts += 1;
        }
    }
    let Some(end) = await_end(uploader, chain, &proof).await else {
        return false;
    };
    let base = BaseId {
        scan,
        end,
        unix_ms: end.unix_ms(clock_offset_ms),
    };
    uploader
        .put(
            Job::Bases,
            &chain.base(&base),
            object::encode_json(&manifest),
        )
        .await;
    tracing::info!(keyspace = %chain.keyspace, bytes = copied_bytes, "uploaded a base");
    true
}

/// Returns the end of a base once the chain has passed it; `None` unless both have one history.
/// Until then, the chain could continue in a history that lacks writes which the base has.
async fn await_end(uploader: &Uploader, chain: &ChainId, proof: &BaseProof) -> Option<Position> {
    let health = &uploader.health;
    let end = || async { unless_forked(uploader.current_reader().end_of_base(proof).await) };
    let end = health.retry(Job::Bases, end).await?;
    let head = loop {
        let newest = uploader.newest_chain(Job::Bases).await;
        match newest.filter(|it| it.id == *chain)?.head?.through {
            head if head.place() >= end.place() => break head,
            _ => sleep(RETRY_DELAY).await,
        }
    };
    let verify = || async { unless_forked(uploader.current_reader().verify(&[end, head]).await) };
    health.retry(Job::Bases, verify).await.map(|()| end)
}

fn unless_forked<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Compacted { .. }) => Ok(None),
        result => result.map(Some),
    }
}
