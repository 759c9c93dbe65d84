//! Runs the jobs of simulated clusters, and checks the store against their histories.

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join, join_all};
use tokio::runtime::{Builder, EnterGuard, Runtime};

use super::bucket::{Bucket, Objects};
use super::cluster::{Cluster, Keys, Log, apply};
use crate::destination::Destination;
use crate::error::Result;
use crate::history::History;
use crate::host::Host;
use crate::replay::LogCursor;
use crate::status::{self, Status};
use crate::uploader::Uploader;
use crate::uploader::health::Health;
use crate::{Store, housekeeping, object};

const STEP_MS: u64 = 500;
/// Shortly before a full hour, so that a log spans two directories.
const START_MS: u64 = 35_900_000;
/// Damage that is more recent than this may have followed the verification by retention.
const RETENTION_RUN_MS: u64 = 5_000;

/// It accepts the store's timeouts, but never runs.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());

pub(super) struct Simulator {
    pub(super) bucket: Bucket,
    retention_ms: u64,
    /// The clusters with their jobs. The first is the production cluster.
    pub(super) running: Vec<(Arc<Cluster>, LocalBoxFuture<'static, ()>)>,
    /// The clusters whose states a restore may yield.
    pub(super) sources: Vec<Arc<Cluster>>,
    /// The number of keyspaces that are being written.
    pub(super) busy_keyspaces: usize,
    pub(super) damaged_ms: u64,
    _runtime: EnterGuard<'static>,
}

/// Completes a future that does not wait.
pub(super) fn now<T>(future: impl Future<Output = T>) -> T {
    Box::pin(future).now_or_never().unwrap()
}

impl Simulator {
    pub(super) fn new(seed: u64, keyspaces: usize, retention_s: u64) -> Simulator {
        let bucket = Bucket::new(seed, START_MS, Objects::new());
        let cluster = Cluster::new(&bucket, vec![Log::default(); keyspaces]).duplicate();
        let mut sim = Simulator {
            bucket,
            retention_ms: retention_s * 1_000,
            running: Vec::new(),
            sources: vec![cluster.clone()],
            busy_keyspaces: keyspaces,
            damaged_ms: 0,
            _runtime: RUNTIME.enter(),
        };
        sim.start(cluster);
        sim.claim_location();
        sim.run(20);
        sim
    }

    pub(super) fn production(&self) -> Arc<Cluster> {
        self.running[0].0.clone()
    }

    pub(super) fn claim_location(&self) {
        let cluster = self.production();
        now(cluster
            .catalog()
            .append(&self.bucket.store(), cluster.cluster(), cluster.wall_ms()))
        .unwrap();
    }

    /// Starts the jobs of a cluster in which each keyspace has its own node.
    pub(super) fn start(&mut self, cluster: Arc<Cluster>) {
        let nodes = cluster.catalog().used().into_iter().map(|keyspace| {
            let destination =
                Destination::new(cluster.clone(), self.bucket.store(), self.retention_ms);
            let health = Health::new(cluster.clone(), keyspace.name.clone());
            async move {
                let housekeeping =
                    housekeeping::run(&destination, Some(keyspace.number), &health).boxed();
                join(
                    Uploader::new(&destination, keyspace, &health).run().boxed(),
                    housekeeping,
                )
                .await;
            }
        });
        let jobs = join_all(nodes).map(drop).boxed_local();
        self.running.push((cluster, jobs));
    }

    /// Makes `cluster` the production cluster. The previous jobs run on for `overlap_s`.
    pub(super) fn restart(&mut self, cluster: Arc<Cluster>, overlap_s: u64) {
        cluster
            .shards
            .iter()
            .for_each(|it| it.log.lock().elect(&self.bucket));
        self.start(cluster);
        self.run(overlap_s);
        drop(self.running.swap_remove(0));
    }

    pub(super) fn run(&mut self, seconds: u64) {
        (0..seconds * 1_000 / STEP_MS).for_each(|_| self.step());
    }

    pub(super) fn step(&mut self) {
        let cluster = &self.running[self.bucket.below(self.running.len() as u64) as usize].0;
        for shard in &cluster.shards[..self.busy_keyspaces] {
            if self.bucket.below(2) == 0 {
                shard.log.lock().write(&self.bucket);
            }
        }
        self.bucket.state().now_ms += STEP_MS;
        for (_, jobs) in &mut self.running {
            assert!(jobs.now_or_never().is_none());
        }
        let before = self.bucket.state().before_deletion.take();
        if let Some(before) =
            before.filter(|_| self.damaged_ms + RETENTION_RUN_MS < self.bucket.now_ms())
        {
            self.check_deletion(before);
        }
    }

    /// Returns a copy of the store, without faults.
    pub(super) fn frozen_store(&self) -> Store {
        let objects = self.bucket.state().objects.clone();
        Bucket::new(0, 0, objects).store()
    }

    /// Returns the last name with a suffix, or a random one.
    pub(super) fn object(&self, suffix: &str, is_last: bool) -> Option<String> {
        let state = &mut *self.bucket.state();
        let names = Vec::from_iter(state.objects.keys().filter(|it| it.ends_with(suffix)));
        let last = names.last()?;
        Some(
            if is_last {
                last
            } else {
                state.rng.pick(&names)
            }
            .to_string(),
        )
    }

    pub(super) fn lose(&mut self, name: &str) {
        self.damaged_ms = self.bucket.now_ms();
        self.bucket.state().objects.remove(name);
    }

    /// Flips a bit. A silent flip leaves the modification time unchanged.
    pub(super) fn corrupt(&mut self, name: &str, is_silent: bool) {
        let state = &mut *self.bucket.state();
        let (bytes, modified_ms) = state.objects.get_mut(name).unwrap();
        let mut flipped = bytes.to_vec();
        flipped.resize(bytes.len().max(1), 0);
        flipped[state.rng.below(bytes.len().max(1) as u64) as usize] ^= 1 << state.rng.below(8);
        (*bytes, self.damaged_ms) = (flipped.into(), state.now_ms);
        if !is_silent {
            *modified_ms = state.now_ms + 1;
        }
    }

    pub(super) fn status(&self, store: Store) -> Result<Status> {
        now(status::read(&Destination::new(
            self.production(),
            store,
            self.retention_ms,
        )))
    }

    pub(super) fn request_audit(&self) {
        self.production()
            .audit_requests
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Restores a keyspace, checks that a source had that state at that time, and returns the time.
    pub(super) fn restore(&self, keyspace: usize, at_ms: Option<u64>) -> Result<u64> {
        let (store, mut keys) = (self.frozen_store(), Keys::new());
        let mut history = now(History::list(&store, &keyspace.to_string()))?;
        let plan = now(history.plan(at_ms, &mut |_| {}))?;
        for index in 0..plan.manifest.parts {
            let name = plan.chain.part(plan.base.scan, index);
            keys.extend(
                now(object::read(&store, &name, object::decode_entries))
                    .unwrap()
                    .0,
            );
        }
        let mut cursor = LogCursor::new(&plan);
        while let Some(batch) = now(cursor.next(&store)).unwrap() {
            batch.records.iter().for_each(|it| apply(&mut keys, it));
        }
        let had_keys =
            |it: &Arc<Cluster>| it.shards[keyspace].log.lock().keys_at(plan.at_ms) == keys;
        assert!(
            self.sources.iter().rev().any(had_keys),
            "no source had the state of {plan:?}"
        );
        Ok(plan.at_ms)
    }

    /// Checks that the times in the status can be restored. Returns whether it is healthy.
    pub(super) fn check_status(&self) -> bool {
        let Ok(status) = self.status(self.frozen_store()) else {
            return false;
        };
        for (keyspace, (_, coverage)) in status.keyspaces.iter().enumerate() {
            if let Some((from_ms, to_ms)) = coverage.span {
                let at_ms = coverage.problem.as_ref().map(|_| to_ms);
                assert_eq!(self.restore(keyspace, at_ms), Ok(to_ms), "{coverage:?}");
                let at_ms = from_ms + self.bucket.below(2) * self.bucket.below(to_ms - from_ms + 1);
                assert_eq!(
                    self.restore(keyspace, Some(at_ms)),
                    Ok(at_ms),
                    "{coverage:?}"
                );
            }
        }
        status.is_current(self.bucket.now_ms())
    }

    /// Checks that retention has kept the last good state before its period.
    fn check_deletion(&self, before: Objects) {
        let cutoff_ms = self.bucket.now_ms() - self.retention_ms;
        let mut after = before.clone();
        after.retain(|name, _| {
            name.ends_with(".idle") || self.bucket.state().objects.contains_key(name)
        });
        let deleted = Vec::from_iter(before.keys().filter(|it| !after.contains_key(*it)).cloned());
        let stores = [before, after].map(|it| Bucket::new(0, 0, it).store());
        for keyspace in self.production().catalog().keyspaces {
            let [before, after] = stores.each_ref().map(|store| {
                let mut history = now(History::list(store, &keyspace.name)).unwrap();
                now(history.latest_plan(cutoff_ms, &mut |_| {}))
                    .unwrap()
                    .map(|it| it.at_ms)
            });
            assert!(
                after >= before,
                "retention has deleted the last good base: {before:?}, {after:?}, {deleted:#?}"
            );
        }
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (name, (_, modified_ms)) in &self.bucket.state().objects {
                println!("{modified_ms} {name}");
            }
        }
    }
}
