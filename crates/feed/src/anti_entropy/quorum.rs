//! Confirms and repairs the differences of a quorum keyspace.
//!
//! Versions never repeat, so an entry that reads the same before and after both logs were applied
//! has no write in flight. The standby merges the primary's entries as it would those of a base.
//! Only with `sites=both` does it log its own, for the primary's follower.
//!
//! An entry that only the standby has therefore remains a difference. The primary may have lost it,
//! or reaped its tombstone, and only an operator can tell.

use std::sync::Arc;

use futures::future::try_join;
use rkv_changes::quorum::{Action, Entry, LogState};
use rkv_changes::{Error, Transport};

use super::quorum_contents::{QuorumContents, affects_clients, user_key, with_number};
use super::suspects::Differences;
use super::{
    CATCH_UP_TIMEOUT_MS, Contents, Findings, Item, MAX_EXAMPLES, Mirror, Remote, Suspects, lags,
    not_ready,
};
use crate::quorums::PAGE_BYTES;
use crate::sites::{Comparison, Partner, Side, SiteView, append, await_applied};
use crate::{Fault, Pending};

/// A standby's quorum keyspace.
pub struct QuorumMirror {
    /// Its name.
    pub name: String,
    /// Its entries.
    pub contents: QuorumContents,
    /// The primary.
    pub partner: Arc<dyn Partner>,
    /// The keyspace's number there.
    pub source: u32,
}

impl QuorumMirror {
    /// Returns the local log and that of the source.
    fn logs(&self) -> Result<[Arc<dyn Transport>; 2], Error> {
        let local = self.contents.cluster.log(self.contents.keyspace)?;
        Ok([local, self.partner.log(&self.name, self.source)])
    }

    /// Returns the state of the local log. Fails unless the sites may exchange entries.
    async fn verified_state(&self) -> Result<LogState, Error> {
        let (node, name) = (self.contents.cluster.node(), &self.name);
        let requested_ms = node.wall_ms();
        let other = self.partner.describe().await?;
        other.check_clock(node, requested_ms)?;
        let local = SiteView::of(node);
        if local.number(name).zip(other.number(name)) != Some((self.contents.keyspace, self.source))
        {
            return Err(not_ready());
        }
        let [log, source] = self.logs()?;
        let sites = Comparison::read(name, (&local, log), (&other, source)).await?;
        let sites = sites.ok_or_else(not_ready)?;
        let needs_base = |side: &Side| side.is_merge_due() || side.checkpoint.base_start.is_some();
        if sites.has_diverged() || needs_base(&sites.local) || needs_base(&sites.other) {
            return Err(not_ready());
        }
        Ok(sites.local.state)
    }

    /// Waits until each site has the other's writes.
    async fn catch_up(&self) -> Result<(), Error> {
        if self.contents.cluster.fault() == Fault::ComparedWithoutCatchUp {
            return Ok(());
        }
        let [local, source] = self.logs()?;
        let cluster = &*self.contents.cluster;
        let inbound = await_applied(cluster, &source, &*local, CATCH_UP_TIMEOUT_MS);
        let outbound = await_applied(cluster, &local, &*source, CATCH_UP_TIMEOUT_MS);
        match try_join(inbound, outbound).await? {
            (true, true) => Ok(()),
            _ => Err(lags()),
        }
    }

    /// Logs local entries again. The log must have had `generation` before they were read.
    async fn log_again(&self, entries: Vec<Entry>, generation: u64) -> Result<(), Error> {
        for entries in pages(entries) {
            let action = Action::Entries {
                generation,
                entries,
            };
            append(&*self.contents.cluster, self.contents.keyspace, action).await?;
        }
        Ok(())
    }

    /// Gives the entries to the site that may lack them. `before` is a state from before they were
    /// read, with which the log and the replicas reject them if a tombstone can be gone since.
    async fn repair(&self, differences: &Differences, before: &LogState) -> Result<(), Error> {
        let QuorumContents { cluster, keyspace } = &self.contents;
        let entry = |item: &Item| (with_number(&item.key, *keyspace), item.value.clone());
        let (mut inbound, mut outbound) = (Vec::new(), Vec::new());
        for difference in differences.values() {
            inbound.extend(difference.source.as_ref().map(entry));
            outbound.extend(difference.local.as_ref().map(entry));
        }
        // A merge does not divide the elements of a collection, however many they are.
        for entries in pages(inbound) {
            cluster
                .merge(*keyspace, entries, Some(before.revision))
                .await?;
        }
        if !outbound.is_empty() && cluster.node().view().ring().is_shared(*keyspace) {
            self.log_again(outbound, before.generation).await?;
            self.catch_up().await?;
        }
        Ok(())
    }
}

/// Divides entries into parts of about [`PAGE_BYTES`].
fn pages(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut pages = Vec::new();
    let mut rest = entries.into_iter().peekable();
    while rest.peek().is_some() {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while let Some((key, value)) = rest.next_if(|_| bytes < PAGE_BYTES) {
            bytes += key.len() + value.len();
            page.push((key, value));
        }
        pages.push(page);
    }
    pages
}

impl Mirror for QuorumMirror {
    fn contents(&self) -> &dyn Contents {
        &self.contents
    }

    fn now_ms(&self) -> u64 {
        self.contents.cluster.node().now_ms()
    }

    fn check_ready(&self) -> Pending<'_, ()> {
        Box::pin(async { self.verified_state().await.map(drop) })
    }

    fn resolve<'a>(&'a self, remote: Remote<'a>, suspects: Suspects) -> Pending<'a, Findings> {
        Box::pin(async move {
            self.catch_up().await?;
            let before = self.verified_state().await?;
            let mut confirmed = suspects.unchanged(&self.contents, remote).await?;
            if confirmed.is_empty() {
                return Ok(Findings::default());
            }
            // Either site may have been rolled back before its entries were read.
            self.check_ready().await?;
            self.repair(&confirmed, &before).await?;
            confirmed.retain(|_, difference| affects_clients(difference));
            let suspects = Suspects::of(&confirmed);
            let mut remaining = suspects.unchanged(&self.contents, remote).await?;
            let repaired = (confirmed.len() - remaining.len()) as u64;
            if !remaining.is_empty() {
                // A flush leaves no tombstone, so an entry that arrived and was flushed reads as
                // unchanged. Once the other site has the flush too, its own entry changes.
                self.catch_up().await?;
                let suspects = Suspects::of(&remaining);
                remaining = suspects.unchanged(&self.contents, remote).await?;
            }
            let remaining = remaining.keys();
            Ok(Findings {
                repaired,
                remaining: remaining.len() as u64,
                examples: remaining.take(MAX_EXAMPLES).map(user_key).collect(),
                ..Findings::default()
            })
        })
    }
}
