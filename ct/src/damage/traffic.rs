//! Reads all keys and increments counters through every node, while one of them is repaired.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rkv_testkit::Rng;

use super::dataset::{Dataset, Findings, Scope};
use crate::chaos::waiting::rest;
use crate::pending_unless;
use crate::processes::{Node, Redis};
use crate::transient::{is_disconnect, retry};

/// The number of increments through each node per pass.
const INCREMENTS: usize = 4;

/// The clients of one case. [`Traffic::run`] needs a thread of its own.
pub(super) struct Traffic {
    /// The name and Redis port of each node.
    nodes: Vec<(String, u16)>,
    /// The index of the damaged node.
    damaged: usize,
    /// The number of passes in which all nodes answered.
    passes: AtomicU64,
    retries: AtomicU64,
    is_over: AtomicBool,
}

impl Traffic {
    pub(super) fn new(nodes: &[Node], damaged: usize) -> Traffic {
        Traffic {
            nodes: nodes.iter().map(|it| (it.name.clone(), it.redis)).collect(),
            damaged,
            passes: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        }
    }

    /// Sends requests until [`Traffic::stop`], or until a reply is unacceptable.
    pub(super) fn run(&self, dataset: &mut Dataset, mut rng: Rng) -> Result<()> {
        while !self.is_over() {
            let (started_at, mut is_complete) = (Instant::now(), true);
            for (index, (name, port)) in self.nodes.iter().enumerate() {
                let visit = visit(*port, index == self.damaged, dataset, &mut rng);
                is_complete &= visit
                    .with_context(|| format!("through {name}"))
                    .inspect_err(|_| self.stop())?;
            }
            let counter = if is_complete {
                &self.passes
            } else {
                &self.retries
            };
            counter.fetch_add(1, Ordering::Relaxed);
            // Leave half of the time to the repair and to the other jobs.
            rest(started_at.elapsed(), &self.is_over);
        }
        Ok(())
    }

    /// Waits until all nodes have answered in a pass that began after this call. Fails if the traffic
    /// ends first.
    pub(super) fn await_pass(&self) -> Result<()> {
        let passes = || self.passes.load(Ordering::Relaxed);
        let target = passes() + 2;
        retry(|| {
            pending_unless!(
                self.is_over() || passes() >= target,
                "the damaged node does not serve"
            );
            Ok(())
        })?;
        ensure!(!self.is_over(), "the traffic has ended");
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Returns the number of passes in which the damaged node was starting.
    pub(super) fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }
}

/// Sends one pass of requests through a node. Returns `false` if the node is the damaged one and is
/// starting: it refuses or closes the connection, or replies LOADING.
fn visit(port: u16, is_damaged: bool, dataset: &mut Dataset, rng: &mut Rng) -> Result<bool> {
    let mut findings = Findings::default();
    let connection = Redis::connect(port).and_then(|mut redis| {
        dataset.read(Scope::Hot, &mut redis, &mut findings)?;
        (0..INCREMENTS).try_for_each(|_| dataset.increment(rng, &mut redis, &mut findings))
    });
    let is_complete = connection.is_ok() && findings.errors.is_empty();
    if is_damaged {
        (findings.errors).retain(|error| !error.detail.starts_with("LOADING "));
    }
    findings.expect_none()?;
    match connection {
        Err(error) if !is_damaged || !is_disconnect(&error) => Err(error),
        _ => Ok(is_complete),
    }
}
