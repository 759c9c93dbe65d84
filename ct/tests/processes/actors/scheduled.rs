//! Schedules numbered timers and messages, and checks how often each was applied.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use rkv_ct::pending_unless;
use rkv_ct::transient::retry;

use super::cluster::ActorCluster;
use super::recorder::{Command, Recorder};

const IDS_PER_COMMAND: u32 = 20;
const CONCURRENT_COMMANDS: usize = 2;

/// How often each timer and message was applied, by name.
type Counts = BTreeMap<String, u32>;

/// The timers and messages whose scheduling was acknowledged.
#[derive(Default)]
pub(super) struct Scheduled {
    next_id: u32,
}

impl Scheduled {
    /// Schedules `count` timers and as many messages, on keys all over the ring.
    pub(super) fn add(
        &mut self,
        cluster: &ActorCluster,
        count: u32,
        max_delay: Duration,
    ) -> Result<()> {
        let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
        let end = self.next_id + count;
        let first_ids = (self.next_id..end).step_by(IDS_PER_COMMAND as usize);
        let calls = first_ids.map(|first_id| {
            let ids = first_id..end.min(first_id + IDS_PER_COMMAND);
            recorder.call(
                format!("source{first_id}"),
                Command::Schedule { ids, max_delay },
            )
        });
        let replies = stream::iter(calls).buffer_unordered(CONCURRENT_COMMANDS);
        cluster
            .runtime
            .block_on(replies.try_collect::<()>())
            .context("failed to schedule")?;
        self.next_id = end;
        Ok(())
    }

    /// Waits until each timer and message has been applied at least once.
    pub(super) fn await_all(&self, cluster: &ActorCluster) -> Result<Counts> {
        retry(|| {
            let counts = applied(cluster)?;
            let names =
                (0..self.next_id).flat_map(|id| [format!("timer{id}"), format!("message{id}")]);
            let missing = Vec::from_iter(names.filter(|name| !counts.contains_key(name)));
            let sample = &missing[..missing.len().min(20)];
            pending_unless!(
                missing.is_empty(),
                "{} were not applied, such as {sample:?}",
                missing.len()
            );
            ensure!(
                counts.len() == 2 * self.next_id as usize,
                "coverage returned other entries"
            );
            Ok(counts)
        })
    }

    /// Like [`Scheduled::await_all`], but fails if one was applied again.
    pub(super) fn expect_once(&self, cluster: &ActorCluster) -> Result<()> {
        let mut counts = self.await_all(cluster)?;
        counts.retain(|_, count| *count != 1);
        ensure!(counts.is_empty(), "applied more than once: {counts:?}");
        Ok(())
    }
}

/// Reads the counts with a coverage call, which activates no handler.
pub(super) fn applied(cluster: &ActorCluster) -> Result<Counts> {
    let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
    cluster.runtime.block_on(async {
        let mut items = recorder.coverage("", ());
        let mut counts = Counts::new();
        while let Some(item) = items.next().await {
            let (name, count) = item.context("failed to read the counts")?;
            counts.insert(name, count);
        }
        Ok(counts)
    })
}
