//! The periodic work of a node: it tells its machines the time and carries the ring's keeper.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rkv_kv::Engine;
use rkv_ring::cluster::Event;
use rkv_ring::keeper::{Keeper, Outward as _};

use crate::strong::Strong;

/// How often time is told to the machines.
pub(crate) const TICK: Duration = Duration::from_millis(25);
/// How often transfers that gave way to requests go on.
const GO_ON: Duration = Duration::from_millis(2);
/// How often the others hear this node's clock at least.
const TELL_CLOCK: Duration = Duration::from_secs(2);

/// For how long the keeper may be busy with one event before people are told that the disk hangs.
const BUSY_MS: u64 = 5_000;

/// Since when the keeper has been busy with one event, by the engine's clock; 0: it waits for one.
#[derive(Clone, Default)]
pub(crate) struct Pulse(Arc<AtomicU64>);

impl Pulse {
    /// Tells people when the keeper waits for its disk for too long. It cannot do that itself then.
    fn feel(&self, engine: &Engine) {
        let since_ms = self.0.load(Ordering::Relaxed);
        if since_ms > 0 && engine.now_ms().saturating_sub(since_ms) >= BUSY_MS {
            engine.not_saved("the disk does not answer");
        }
    }
}

/// The keeper's thread: it may wait for the disk, which no other thread of a node does for a ring.
pub(crate) fn keep(
    mut keeper: Keeper,
    inbox: Receiver<Event>,
    (engine, strong): (Weak<Engine>, Weak<Strong>),
    pulse: Pulse,
) -> anyhow::Result<std::thread::JoinHandle<()>> {
    let run = move || {
        let mut has_namesake = false;
        while let Ok(event) = inbox.recv() {
            let Some(engine) = engine.upgrade() else {
                return;
            };
            let now_ms = engine.now_ms();
            pulse.0.store(now_ms, Ordering::Relaxed);
            let cluster = keeper.machine().ring().cluster;
            keeper.step(now_ms, event, &*engine);
            pulse.0.store(0, Ordering::Relaxed);
            if !keeper.is_stuck() {
                engine.saved_again();
            }
            // The groups must know the new cluster before the end of the join lets requests in.
            if keeper.machine().ring().cluster != cluster
                && let Some(strong) = strong.upgrade()
            {
                strong.look(&engine);
            }
            engine.has_asked(keeper.machine().asks());
            let has = keeper.machine().has_namesake();
            if std::mem::replace(&mut has_namesake, has) != has {
                engine.has_namesake(has);
            }
        }
    };
    let thread = std::thread::Builder::new().name("keeper".to_owned());
    thread.spawn(run).context("cannot start the keeper")
}

pub(crate) async fn tick(engine: Weak<Engine>, strong: Weak<Strong>, pulse: Pulse) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut told = Instant::now();
    loop {
        interval.tick().await;
        let Some(engine) = engine.upgrade() else {
            return;
        };
        engine.tick();
        if let Some(strong) = strong.upgrade() {
            strong.look(&engine);
        }
        if told.elapsed() >= TELL_CLOCK {
            told = Instant::now();
            engine.tell_clock();
        }
        pulse.feel(&engine);
    }
}

/// Lets transfers go on that gave way to requests.
pub(crate) async fn go_on(engine: Weak<Engine>) {
    loop {
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let pause = if engine.go_on() { GO_ON } else { TICK };
        drop(engine);
        tokio::time::sleep(pause).await;
    }
}
