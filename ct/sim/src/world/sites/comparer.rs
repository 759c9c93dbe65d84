//! Compares the sites' contents throughout a run, and lets a site lose or regain keys without a record.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::quorum::ENTRY_PREFIX;
use rkv_feed::Cluster;
use rkv_feed::anti_entropy::{self, Findings, QuorumContents, QuorumMirror};
use rkv_storage::StoreKey;

use super::Sites;
use super::clients::RETURNED_KEY;
use super::plan::{DEFAULT, Scenario};
use crate::disk::Crash;
use crate::world::SimEvent;

/// The timeout of a step, which may wait for both logs.
const STEP_TIMEOUT_MS: u64 = 30_000;

impl Sites {
    /// Invariant 48: no comparison leaves a difference, whatever is written meanwhile.
    pub(super) async fn compare_repeatedly(&self, name: &'static str) {
        let mut cursor = Bytes::new();
        loop {
            self.runtime.pause(200..3_000).await;
            let result = self.compare_step(name, cursor.clone()).await;
            self.log(|| format!("the comparison of {name} returns {result:?}"));
            let Ok((findings, next)) = result else {
                continue;
            };
            self.count("sites compared");
            if findings.repaired > 0 {
                self.count(match self.plan.scenario {
                    Scenario::LostKeys => "lost entries repaired",
                    Scenario::ForcedRecovery => "entries repaired after a forced recovery",
                    _ => "entries repaired without a loss",
                });
            }
            if findings.examples == [RETURNED_KEY] {
                self.verdict.borrow_mut().is_return_reported = true;
            } else if findings.remaining > 0 {
                let stored =
                    [0, 1].map(|it| self.stored(it, name).0.describe(&findings.examples[0]));
                self.report("48 comparison", Err(format!("{findings:?}: {stored:?}")));
            }
            cursor = next.unwrap_or_default();
        }
    }

    async fn compare_step(
        &self,
        name: &'static str,
        cursor: Bytes,
    ) -> Result<(Findings, Option<Bytes>), rkv_changes::Error> {
        let (link, primary) = (self.link.clone(), self.link.state.lock().primary);
        let standby = 1 - primary;
        let (keyspace, source) = (
            self.keyspace(standby, name).0,
            self.keyspace(primary, name).0,
        );
        let step = move |cluster: Arc<dyn Cluster>| async move {
            let mirror = QuorumMirror {
                name: name.to_owned(),
                contents: QuorumContents { cluster, keyspace },
                partner: link.partner_of(standby),
                source,
            };
            let remote = |request| link.clone().compare(primary, source, request);
            anti_entropy::step(&mirror, &remote, cursor).await
        };
        self.runtime
            .call_within(standby, STEP_TIMEOUT_MS, step)
            .await
    }

    /// Deletes a key, and once it is reaped returns it to one of the standby's disks, as an
    /// undetected rollback would. Deletes it again when a comparison has reported it.
    pub(super) async fn bring_key_back(&self) {
        let on_disk = |site: usize| {
            let world = self.world(site);
            let mut members = world.nodes.iter().enumerate().filter(|(_, it)| !it.left);
            members.find_map(|(node, it)| {
                let mut entries = it.disk.entries().into_iter();
                let is_key = |key: &Bytes| {
                    key.starts_with(&ENTRY_PREFIX) && key.ends_with(RETURNED_KEY.as_bytes())
                };
                Some((node, entries.find(|(key, _)| is_key(key))?))
            })
        };
        self.until("stable site", || self.is_stable(1)).await;
        self.write_returned_key(true).await;
        let missing = || "10 converges: the key is not mirrored".to_owned();
        let (node, (key, value)) = self.retry(async || on_disk(1).ok_or_else(missing)).await;
        self.write_returned_key(false).await;
        self.until("reaping", || on_disk(0).or(on_disk(1)).is_none())
            .await;
        self.count("key returned");
        {
            let mut world = self.world(1);
            world.crash(node, Crash::Kill);
            world.push(100, SimEvent::Start { node });
            let mut entries = world.nodes[node].disk.entries();
            entries.insert(key, value);
            world.nodes[node].disk.put_back(entries);
        }
        self.until("report", || self.verdict.borrow().is_return_reported)
            .await;
        self.write_returned_key(false).await;
    }

    /// Restarts all nodes of a site without some of the strings and hashes that both sites have.
    pub(super) async fn lose_keys(&self, site: usize) {
        self.until("stable site", || self.is_stable(site)).await;
        self.count("keys lost");
        let (number, _) = self.keyspace(site, DEFAULT);
        let (own, contents) = self.stored(site, DEFAULT);
        let (other_number, _) = self.keyspace(1 - site, DEFAULT);
        let other = self.verdict.borrow().references[1 - site][&other_number].clone();
        let mut lost = BTreeSet::from_iter(contents.into_keys().map(|(key, _)| key));
        // An increment of a lost counter would replace its sum.
        lost.retain(|key| !key.starts_with(b"c") && own.describe(key) == other.describe(key));
        lost.retain(|_| self.runtime.one_in(2));
        let is_lost = |key: &Bytes| {
            let record = StoreKey::split_part(key).map_or(key.clone(), |it| it.0);
            key.starts_with(&ENTRY_PREFIX)
                && StoreKey::keyspace_of(key) == Some(number)
                && StoreKey::parse(record).is_ok_and(|it| lost.contains(&it.key()))
        };
        let world = &mut *self.world(site);
        for node in 0..world.nodes.len() {
            if world.nodes[node].left {
                continue;
            }
            world.crash(node, Crash::Kill);
            world.push(self.runtime.random(20..400), SimEvent::Start { node });
            let disk = &world.nodes[node].disk;
            let mut entries = disk.entries();
            entries.retain(|key, _| !is_lost(key));
            disk.put_back(entries);
        }
    }
}
