//! Mirrors one site into the other, samples the mirror, and exchanges their roles.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use rkv_changes::mirror::{self, Follower, MirrorError};
use rkv_changes::{Error, Reader, Transport};
use rkv_feed::anti_entropy::{self, RaftContents, RaftMirror};

use super::{FOLLOWER, Scenario};
use crate::check::change_log::{Entries, MirrorSample};

/// Returns the primary and the standby after the switchover of `epoch`.
fn roles(epoch: u64) -> (usize, usize) {
    if epoch % 2 == 1 { (0, 1) } else { (1, 0) }
}

async fn scan(site: &Arc<dyn Transport>) -> Result<Entries, Error> {
    let (mut reader, mut entries, mut next) = (
        Reader::new(site.clone()),
        Entries::new(),
        Some(Bytes::new()),
    );
    while let Some(cursor) = next {
        let page = reader.scan(cursor).await?;
        entries.extend(page.entries);
        next = page.next;
    }
    Ok(entries)
}

/// Records the contents of the mirror's shards that do not change meanwhile.
pub(super) async fn sample(
    scenario: &Scenario,
    source: usize,
    target: &Arc<dyn Transport>,
    is_same_keyspace: impl Fn() -> bool,
) -> Result<(), MirrorError> {
    let before = mirror::status(target).await?;
    let entries = scan(target).await?;
    for (before, after) in before
        .shards
        .iter()
        .zip(mirror::status(target).await?.shards)
    {
        let (slots, state) = (after.slots, after.state);
        if (before.slots, before.state) == (slots, state)
            && is_same_keyspace()
            && state.is_mirror()
            && !state.is_loading()
        {
            let sample = MirrorSample {
                slots,
                position: state.position,
                entries: entries.clone(),
            };
            scenario.history.borrow_mut().sites[source]
                .mirrored
                .push(sample);
            scenario.count("mirror sampled");
        }
    }
    Ok(())
}

/// Follows and switches over until the writers have stopped.
pub(super) async fn operate(scenario: &Scenario) {
    let runtime = &scenario.runtime;
    while scenario
        .history
        .borrow()
        .sites
        .iter()
        .any(|it| it.records.is_empty())
    {
        runtime.pause(50).await;
    }
    scenario.is_closed[0].set(Some(false));
    // The first base then has data.
    runtime.pause(4_000).await;
    while !scenario.is_finished.get() {
        let epoch = scenario.epoch.get();
        let (from, to) = roles(epoch);
        let (primary, standby) = (&scenario.sites[from], &scenario.sites[to]);
        let mut follower = Follower::new(epoch, FOLLOWER, false);
        let until_ms = scenario
            .until_ms
            .min(runtime.now_ms() + runtime.below(10_000));
        while runtime.now_ms() < until_ms {
            scenario
                .retry("follow", async || {
                    follower.advance(primary, standby, 100).await
                })
                .await;
            scenario.is_closed[to].set(Some(true));
            if runtime.below(4) == 0 {
                // A failure only costs a sample.
                let _ = sample(scenario, from, standby, || true).await;
            }
            runtime.pause(300).await;
        }
        let is_final = runtime.now_ms() >= scenario.until_ms;
        switch_over(scenario, follower, epoch + 1).await;
        scenario.is_finished.set(is_final);
    }
}

async fn switch_over(scenario: &Scenario, mut follower: Follower, epoch: u64) {
    let (to, from) = roles(epoch);
    let (primary, standby) = (&scenario.sites[from], &scenario.sites[to]);
    scenario.epoch.set(epoch);
    let fence = scenario
        .retry("fence", async || mirror::fence(primary, epoch).await)
        .await;
    scenario.is_closed[from].set(Some(true));
    let take_over = async || {
        let result = mirror::prepare_takeover(standby, epoch, &fence).await;
        if let Err(MirrorError::Gap { .. } | MirrorError::Incomplete | MirrorError::WrongRole(_)) =
            result
            && let Err(error) = follower.advance(primary, standby, 0).await
        {
            if let MirrorError::Superseded { .. } = error {
                follower = Follower::new(epoch, FOLLOWER, false);
            }
            return Err(error);
        }
        result
    };
    let position = scenario.retry("take over", take_over).await;
    let original = scenario.retry("scan", async || scan(primary).await).await;
    let copy = scenario.retry("scan", async || scan(standby).await).await;
    let mut keys = original.keys().chain(copy.keys());
    if let Some(key) = keys.find(|key| original.get(*key) != copy.get(*key)) {
        scenario.fail(format!(
            "33 mirror: at the fence of epoch {epoch}, {key:?} differs"
        ));
    }
    scenario.history.borrow_mut().sites[to]
        .known
        .push((position, copy));
    scenario
        .retry("reverse", async || {
            mirror::reverse(primary, epoch, position).await
        })
        .await;
    scenario.is_closed[to].set(Some(false));
    scenario
        .retry("promote", async || mirror::promote(standby, epoch).await)
        .await;
    scenario.count("switchover");
}

/// A second follower, like that of a deposed leader. It learns late of each switchover.
pub(super) async fn rival(scenario: &Scenario) {
    while scenario.runtime.now_ms() < scenario.until_ms {
        scenario.runtime.pause(2_000).await;
        let epoch = scenario.epoch.get();
        let (from, to) = roles(epoch);
        if [from, to].map(|site| scenario.is_closed[site].get()) != [Some(false), Some(true)] {
            continue;
        }
        let mut follower = Follower::new(epoch, FOLLOWER, false);
        for _ in 0..3 {
            let _ = follower
                .advance(&scenario.sites[from], &scenario.sites[to], 0)
                .await;
            scenario.runtime.pause(1_500).await;
        }
    }
}

/// Invariant 48: a comparison finds no difference in a mirror, whatever is written meanwhile.
pub(super) async fn compare(scenario: &Scenario) {
    let contents = |site: usize| RaftContents {
        keyspace: scenario.sites[site].clone(),
        is_mirrored: |_| true,
    };
    while scenario.runtime.now_ms() < scenario.until_ms {
        scenario.runtime.pause(500).await;
        let epoch = scenario.epoch.get();
        let (from, to) = roles(epoch);
        let mirror = RaftMirror {
            contents: contents(to),
            source: scenario.sites[from].clone(),
        };
        let source = Arc::new(contents(from));
        let remote = |request: Bytes| {
            let source = source.clone();
            async move { anti_entropy::serve(&*source, &request).await }.boxed()
        };
        match anti_entropy::step(&mirror, &remote, Bytes::new()).await {
            // The server stores no result after a change of roles.
            Ok((findings, _)) if findings.remaining > 0 && scenario.epoch.get() == epoch => {
                scenario.fail(format!("48 comparison: {findings:?}"));
            }
            Ok(_) => scenario.count("sites compared"),
            Err(_) => {}
        }
    }
}
