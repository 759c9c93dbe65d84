//! Two clusters that replicate their quorum keyspaces, with a watcher and a continuous backup.
//!
//! Each site is a [`World`] without its usual clients and checks. Its nodes run the futures of
//! `rkv-feed` unchanged. The operator, the faults and the clients are futures too.
//!
//! - `plan`: the configuration that a seed selects
//! - `runtime`: timers, and calls to a node
//! - `driver`: steps both worlds and polls the tasks
//! - `process`: the server's part: a feed's environment, and the link between the sites
//! - `operator`: pairing, switchovers and the recovery from a fork
//! - `faults`: the course of a run's faults
//! - `lost_history`: rollbacks, clones and forced recoveries
//! - `scripts`: directed scenarios, which replace the random faults and clients
//! - `clients`, `consumers`: the writers; the watcher and the backup
//! - `comparer`: the comparison of the contents, and the losses that it repairs
//! - `verdict`: applies the checks of `check::sites`

mod clients;
mod comparer;
mod consumers;
mod driver;
mod faults;
mod lost_history;
mod operator;
mod plan;
mod process;
mod runtime;
mod scripts;
mod verdict;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join, join_all, join3, select};
use futures::stream::{FuturesUnordered, StreamExt};
use rkv_ring::Ring;

use super::{Outcome, SimEvent, World};
use crate::Options;
use crate::check::sites::Ledger;
use plan::Plan;
use process::Link;
pub(super) use process::SitePort;
use runtime::Runtime;

const SITES: [usize; 2] = [0, 1];

/// The state that the futures of a run share. None holds a borrow while it waits.
struct Sites {
    plan: Plan,
    worlds: [RefCell<World>; 2],
    runtime: Arc<Runtime>,
    link: Arc<Link>,
    ledger: RefCell<Ledger>,
    consumers: BTreeMap<&'static str, consumers::Consumers>,
    verdict: RefCell<verdict::Verdict>,
    /// Whether the faults have ended, and with them the writes.
    is_over: Cell<bool>,
}

/// Executes the run of `options.seed`.
pub(super) fn live(options: &Options) -> Outcome {
    let runtime = Runtime::new(options.seed);
    let plan = Plan::new(options, &runtime);
    let worlds = SITES.map(|site| {
        let mut world = World::new(plan.options_of(site, &runtime));
        world.queue.retain(|event| {
            use SimEvent::{DiskSync, Gossip, Operator, Start};
            matches!(event, Start { .. } | DiskSync { .. } | Gossip | Operator)
        });
        (world.healed, world.loss_percent) = (true, 0);
        world.now_ms = runtime.clock.clone();
        world.site = Some(SitePort::new(site, &runtime));
        RefCell::new(world)
    });
    let sites = Sites {
        consumers: plan
            .keyspaces
            .iter()
            .map(|it| (*it, Default::default()))
            .collect(),
        link: Link::new(&runtime),
        ledger: RefCell::default(),
        verdict: RefCell::default(),
        is_over: Cell::new(false),
        plan,
        worlds,
        runtime,
    };
    driver::run(&sites, sites.run_phases().boxed_local());
    sites.outcome()
}

impl Sites {
    async fn run_phases(&self) {
        join_all(SITES.map(|site| self.set_up(site))).await;
        let background = FuturesUnordered::new();
        background.push(self.observe().boxed_local());
        for name in self.plan.keyspaces {
            background.push(self.watch(name).boxed_local());
            background.push(self.back_up(name).boxed_local());
            if self.plan.compares && self.plan.fault != rkv_feed::Fault::NeverCompared {
                background.push(self.compare_repeatedly(name).boxed_local());
            }
        }
        let course = async {
            if let Some(script) = self.plan.script {
                self.play_script(script).await;
            } else {
                let clients = join(self.write(), self.flush_sometimes());
                join3(clients, self.operate(), self.inject_faults()).await;
            }
            self.conclude().await;
        };
        select(course.boxed_local(), background.count()).await;
    }

    fn world(&self, site: usize) -> RefMut<'_, World> {
        self.worlds[site].borrow_mut()
    }

    /// Returns the latest ring of a site.
    fn ring(&self, site: usize) -> Arc<Ring> {
        let world = self.world(site);
        let rings =
            (world.nodes.iter()).filter_map(|it| Some(it.ring_file.lock().as_ref()?.ring.clone()));
        rings
            .max_by_key(|it| (it.members.len() > 1, it.epoch))
            .expect("a node has started")
    }

    /// Returns the current number and the flush watermark of a keyspace.
    fn keyspace(&self, site: usize, name: &str) -> (u32, u64) {
        let ring = self.ring(site);
        let (number, keyspace) = ring.keyspaces.named(name).expect("the keyspace exists");
        (number, keyspace.floor)
    }

    fn log(&self, what: impl FnOnce() -> String) {
        if self.plan.trace {
            println!("{:>7} [-] {}", self.runtime.now_ms(), what());
        }
    }

    fn count(&self, event: &str) {
        self.log(|| event.to_owned());
        self.world(0).count(event);
    }
}
