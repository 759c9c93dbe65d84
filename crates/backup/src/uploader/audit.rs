//! Checks that the store can restore the latest uploads, and copies a base if it cannot or if one
//! is due.

use rkv_changes::mirror;

use super::health::{Job, RETRY_DELAY_MS};
use super::segments::Shipping;
use super::{Interruption, Uploader, bases};
use crate::error::Result;
use crate::history::History;
use crate::history::sample::{Budget, Sample};
use crate::names::{ChainId, Marker};

/// The time between two bases of a keyspace that changes, unless the retention is shorter.
const BASE_INTERVAL_MS: u64 = 86_400_000;
const BUDGET: Budget = Budget {
    objects: 16,
    bytes: 16 << 20,
    deadline_ms: None,
    rereads: false,
};
/// The pause for each segment that an audit has listed, which bounds its share of the CPU time.
const PAUSE_PER_SEGMENT_MS: u64 = 2;
/// The number of consecutive bases that may fail to make a chain restorable before it is left.
const MAX_REPAIRS: u64 = 3;

/// The result of an audit.
#[derive(Default)]
struct Findings {
    /// Whether the newest base restores the latest upload.
    is_restorable: bool,
    /// The reason why a base is urgent.
    problem: Option<String>,
    is_base_due: bool,
    /// The names of the markers that request a base.
    requests: Vec<String>,
    segments: u64,
}

/// Audits a chain until it must be left.
pub(super) async fn run(
    uploader: &Uploader<'_>,
    chain: &ChainId,
    shipping: &Shipping,
) -> Interruption {
    let (destination, health, mut repairs) = (uploader.destination, uploader.health, 0);
    let host = &destination.host;
    let describe = || mirror::describe(&uploader.transport);
    loop {
        let (requests, uploads) = (host.audit_requests(), shipping.uploads());
        let is_single = health.retry(Job::Bases, describe).await.needs_single_shard;
        let audit = || inspect(uploader, chain, shipping, is_single);
        let Some(findings) = health.retry(Job::Bases, audit).await else {
            return Interruption::Replaced;
        };
        // Segments are acknowledged meanwhile, so the lag does not show this.
        health.record(Job::Coverage, findings.problem.map_or(Ok(()), Err));
        repairs = if findings.is_restorable {
            0
        } else {
            repairs + 1
        };
        if repairs > MAX_REPAIRS {
            return Interruption::Broken;
        } else if repairs > 0 || findings.is_base_due || !findings.requests.is_empty() {
            host.sleep(repairs.saturating_sub(1) * RETRY_DELAY_MS).await;
            if bases::create(uploader, chain, shipping).await {
                health
                    .retry(Job::Bases, || destination.store.delete(&findings.requests))
                    .await;
            }
            health.set_activity(None);
            host.sleep(RETRY_DELAY_MS).await;
            continue;
        }
        let interval_ms = destination.check_interval_ms();
        let resharding = async {
            loop {
                host.sleep(interval_ms).await;
                if describe()
                    .await
                    .is_ok_and(|it| it.needs_single_shard != is_single)
                {
                    return;
                }
            }
        };
        let pause_ms = interval_ms.max(findings.segments * PAUSE_PER_SEGMENT_MS);
        tokio::select! {
            biased;
            () = destination.await_audit_request(requests) => shipping.request_segment(),
            () = destination.pause(pause_ms, || shipping.uploads() != uploads) => {}
            () = resharding => {}
        }
    }
}

/// Plans a restore from the newest base. Returns `None` if the store's newest chain is another.
async fn inspect(
    uploader: &Uploader<'_>,
    id: &ChainId,
    shipping: &Shipping,
    needs_single_shard: bool,
) -> Result<Option<Findings>> {
    let (destination, shipped) = (uploader.destination, shipping.head());
    let chain = uploader.newest_chain(&Default::default()).await?;
    let Some(mut chain) = chain.filter(|it| it.id == *id) else {
        return Ok(None);
    };
    chain.acknowledged = shipped.through;
    if chain
        .head
        .is_some_and(|it| it.through > shipping.head().through)
    {
        // The heartbeat does not continue a deposed uploader's last segment.
        shipping.request_segment();
    }
    let requests = chain
        .markers
        .iter()
        .filter(|it| matches!(it, Marker::Request(_)));
    let mut findings = Findings {
        problem: Some("the backup has no recent base yet".to_owned()),
        requests: requests.map(|it| id.marker(*it)).collect(),
        ..Findings::default()
    };
    let Some(base) = chain.bases.last().copied() else {
        return Ok(Some(findings));
    };
    let sample = Sample::within(BUDGET, &destination.reads, &*destination.host);
    let mut history = History::sampled(&destination.store, chain.since(base), sample).await?;
    let plan = history.latest_plan(u64::MAX, &mut |_| {}).await?;
    history.mark_corrupt_objects().await;
    if let Some(damage) = history.shortfall(plan.as_ref()) {
        tracing::warn!(keyspace = %id.keyspace, "{damage}; copying a new base");
        findings.problem = Some(damage);
    } else if let Some(plan) = plan {
        let interval_ms = BASE_INTERVAL_MS.min(destination.retention_ms);
        let age_ms = |ms: u64| shipped.through.ms.saturating_sub(ms);
        let first_change = plan.segments.iter().find(|it| !it.is_idle);
        findings
            .problem
            .take_if(|_| first_change.is_none_or(|it| age_ms(it.through.ms) < 2 * interval_ms));
        // Once a keyspace falls idle, one more base lets its deleted values expire.
        let base_age_ms = shipping.log_ms().saturating_sub(base.end.ms);
        findings.is_base_due = first_change.is_some() && base_age_ms >= interval_ms
            || plan.needs_single_shard() != needs_single_shard;
        (findings.is_restorable, findings.segments) = (true, plan.segments.len() as u64);
    }
    Ok(Some(findings))
}
