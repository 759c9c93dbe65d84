//! Steps both worlds, and polls the tasks that have been woken.
//!
//! A node's tasks end with its boot, and are not polled while it is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use rkv_groups::Event;

use super::plan::Scenario;
use super::process::Process;
use super::runtime::Call;
use super::{SITES, Sites};
use crate::world::TICK_MS;

/// The ID of the task whose end is that of the run.
const MAIN_TASK: u64 = 0;
/// The size of the logs in runs in which they overflow.
const SMALL_LOG_BYTES: u64 = 4 << 10;

/// The IDs of the woken tasks.
type Woken = Arc<Mutex<BTreeSet<u64>>>;

struct TaskWaker(u64, Woken);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.lock().insert(self.0);
    }
}

struct Task<'a> {
    future: LocalBoxFuture<'a, ()>,
    waker: Waker,
    /// Its site and node, unless it runs outside the clusters.
    owner: Option<(usize, usize)>,
}

struct Driver<'a> {
    sites: &'a Sites,
    tasks: BTreeMap<u64, Task<'a>>,
    next_id: u64,
    woken: Woken,
    /// The woken tasks of paused nodes.
    deferred: BTreeSet<u64>,
}

/// Runs until `main_task` ends or the verdict is known.
pub(super) fn run<'a>(sites: &'a Sites, main_task: LocalBoxFuture<'a, ()>) {
    let mut driver = Driver {
        sites,
        tasks: BTreeMap::new(),
        next_id: MAIN_TASK,
        woken: Woken::default(),
        deferred: BTreeSet::new(),
    };
    driver.spawn(None, main_task);
    while driver.tasks.contains_key(&MAIN_TASK) {
        let now_ms = sites.runtime.advance();
        for site in SITES {
            driver.step(site, now_ms);
        }
        driver.poll_woken();
        if now_ms.is_multiple_of(TICK_MS) {
            driver.woken.lock().append(&mut driver.deferred);
            SITES
                .into_iter()
                .for_each(|it| sites.world(it).publish_leaders());
            if sites.is_decided() {
                return;
            }
        }
    }
}

impl<'a> Driver<'a> {
    fn spawn(&mut self, owner: Option<(usize, usize)>, future: LocalBoxFuture<'a, ()>) {
        let waker = Waker::from(Arc::new(TaskWaker(self.next_id, self.woken.clone())));
        waker.wake_by_ref();
        self.tasks.insert(
            self.next_id,
            Task {
                future,
                waker,
                owner,
            },
        );
        self.next_id += 1;
    }

    /// Executes the events of a site that are due, and starts and ends its processes.
    fn step(&mut self, site: usize, now_ms: u64) {
        let (sites, world) = (self.sites, &mut *self.sites.world(site));
        let steps = world.steps;
        while let Some((_, event)) = world.queue.pop_until(now_ms) {
            world.steps += 1;
            world.dispatch(event);
        }
        if world.steps == steps {
            return;
        }
        for node in 0..world.nodes.len() {
            let sim = &world.nodes[node];
            let processes = &mut world.site.as_mut().expect("a site").processes;
            if processes.get(&node).map(|it| it.boot) == sim.running.as_ref().map(|_| sim.boot) {
                continue;
            }
            let owner = Some((site, node));
            processes.remove(&node);
            self.tasks.retain(|_, task| task.owner != owner);
            let Some(running) = &sim.running else {
                continue;
            };
            let process = Process::new(sim.boot, running, &sites.runtime, sites.plan.fault);
            self.spawn(owner, process.feed.clone().run());
            self.spawn(
                owner,
                rkv_feed::sites::run(process.feed.clone(), sites.link.partner_of(site)),
            );
            processes.insert(node, process);
            if sites.plan.scenario == Scenario::Overflow {
                let (max_bytes, is_low) = (SMALL_LOG_BYTES, false);
                world.step_groups(node, Event::ChangeLogSpace { max_bytes, is_low });
            }
        }
    }

    fn poll_woken(&mut self) {
        loop {
            let Some(id) = self.woken.lock().pop_first() else {
                return;
            };
            let Some(task) = self.tasks.get_mut(&id) else {
                continue;
            };
            let owner = task.owner;
            if owner.is_some_and(|(site, node)| !self.sites.world(site).is_reachable(node)) {
                self.deferred.insert(id);
                continue;
            }
            if task
                .future
                .as_mut()
                .poll(&mut Context::from_waker(&task.waker))
                .is_ready()
            {
                self.tasks.remove(&id);
            }
            let outbox = std::mem::take(&mut *self.sites.runtime.outbox.lock());
            if let Some((site, node)) = owner {
                let mut world = self.sites.world(site);
                world.port().delay_ms = outbox.delay_ms;
                world.with(node, |_| ());
                world.port().delay_ms = 0;
                outbox
                    .asks
                    .into_iter()
                    .for_each(|it| world.step_groups(node, it));
            }
            for (site, call) in outbox.calls {
                self.start_call(site, call);
            }
        }
    }

    fn start_call(&mut self, site: usize, call: Call) {
        let mut world = self.sites.world(site);
        let is_member = |node: &usize| world.is_reachable(*node) && world.is_joined(*node);
        let members = Vec::from_iter((0..world.nodes.len()).filter(is_member));
        if !members.is_empty() {
            let node = self.sites.runtime.pick(&members);
            if let Some(feed) = world.port().feed(node) {
                self.spawn(Some((site, node)), call(feed));
            }
        }
    }
}
