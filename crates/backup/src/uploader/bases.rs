//! Copies a base. A copy outlasts failed requests, but starts again on a new leader.

use bytes::Bytes;
use rkv_changes::{BaseProof, Error, mirror};

use super::health::{Job, RETRY_DELAY_MS};
use super::segments::Shipping;
use super::{OBJECT_BYTES, Uploader};
use crate::chain::BaseManifest;
use crate::names::{BaseId, ChainId, ScanId};
use crate::object;

/// Copies a base. Returns `false` if the keyspace's history has forked meanwhile.
///
/// **Invariant:** the manifest is written only once the chain has passed the end of the base, in the
/// same history. Until then, the chain could continue without writes that the base has.
pub(super) async fn create(uploader: &Uploader<'_>, chain: &ChainId, shipping: &Shipping) -> bool {
    let (host, health) = (&*uploader.destination.host, uploader.health);
    let latest = || async { uploader.current_reader().latest().await };
    let source = health
        .retry(Job::Bases, || mirror::describe(&uploader.transport))
        .await;
    let scan = ScanId {
        start: health.retry(Job::Bases, latest).await,
        nonce: host.random(),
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
        let started_ms = host.now_ms();
        let Some(page) = health.record(Job::Bases, reader.scan_base(cursor, &mut proof).await)
        else {
            host.sleep(RETRY_DELAY_MS).await;
            continue;
        };
        // Leaves at least half of the leader's time to clients.
        host.sleep((host.now_ms() - started_ms).clamp(1, RETRY_DELAY_MS))
            .await;
        object::encode_entries(&mut payload, &page.entries);
        (next, clock_offset_ms) = (page.next, page.clock_offset_ms);
        if next.is_none() || payload.len() >= OBJECT_BYTES {
            copied_bytes += payload.len();
            let part = std::mem::take(&mut payload).into();
            uploader
                .put(Job::Bases, &chain.part(scan, manifest.parts), part)
                .await;
            manifest.parts += 1;
        }
    }
    let end = || async { unless_forked(uploader.current_reader().end_of_base(&proof).await) };
    let Some(end) = health.retry(Job::Bases, end).await else {
        return false;
    };
    let base = BaseId {
        scan,
        end,
        unix_ms: end.unix_ms(clock_offset_ms),
    };
    shipping.pass(host, &base).await;
    let positions = [end, shipping.head().through];
    let verify = || async { unless_forked(uploader.current_reader().verify(&positions).await) };
    if health.retry(Job::Bases, verify).await.is_none() {
        return false;
    }
    let header = match manifest.keyspace.is_quorum() {
        true => object::QUORUM_HEADER,
        false => object::HEADER,
    };
    let (store, name) = (&uploader.destination.store, chain.base(&base));
    let write = || async {
        uploader.destination.lease.confirm().await?;
        object::write_as(header, store, &name, object::encode_json(&manifest)).await
    };
    health.retry(Job::Bases, write).await;
    tracing::info!(keyspace = %chain.keyspace, bytes = copied_bytes, "uploaded a base");
    true
}

fn unless_forked<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Compacted { .. }) => Ok(None),
        result => result.map(Some),
    }
}
