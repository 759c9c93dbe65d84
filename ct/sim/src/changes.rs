//! The clients of runs with `--changes`: writers, consumers of the change log, and an operator.
//!
//! Two keyspaces of the cluster stand for a primary and a standby site. The clients are the futures
//! of `rkv_changes`, which the world polls.
//!
//! - `runtime`: their requests and timers.
//! - `clients`: the writers and the readers of both logs.
//! - `standby`: mirrors one site into the other, and switches over.
//! - `recopy`: makes a third keyspace take new copies.

mod clients;
pub(crate) mod recopy;
pub(crate) mod runtime;
mod standby;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use rkv_changes::Transport;

use crate::check::change_log::ChangeHistory;
use crate::options::Draws;
use runtime::Runtime;

/// The keyspaces. The first starts as the primary.
pub(crate) const SITES: [&str; 2] = ["east", "west"];
/// The consumer that reads both logs.
pub(crate) const AUDITOR: &str = "auditor";
/// The consumer that feeds the mirror.
pub(crate) const FOLLOWER: &str = "standby";
/// A consumer that never reads, in runs with a bound.
pub(crate) const DEAD: &str = "dead";

/// The state that the clients share.
pub(crate) struct Scenario {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) history: RefCell<ChangeHistory>,
    /// The limit on the change logs of a node.
    pub(crate) max_bytes: Option<u64>,
    /// Whether a group of each site was recovered, which starts a new timeline.
    pub(crate) is_recovered: [Cell<bool>; 2],
    /// `None` in runs without new copies.
    pub(crate) spare: Option<recopy::Spare>,
    sites: [Arc<dyn Transport>; 2],
    /// When the writers stop.
    until_ms: u64,
    has_flushes: bool,
    /// Whether each site must reject writes; `None` until it may receive any.
    is_closed: [Cell<Option<bool>>; 2],
    /// The epoch of the last switchover that has begun. The primary changes with each.
    epoch: Cell<u64>,
    is_finished: Cell<bool>,
}

impl Scenario {
    pub(crate) fn new(seed: u64, until_ms: u64, fault: rkv_raft::Fault) -> Rc<Scenario> {
        let runtime = Runtime::new(seed);
        let draws = Draws(seed);
        Rc::new(Scenario {
            sites: [0, 1].map(|site| runtime.transport(site)),
            runtime,
            history: RefCell::default(),
            max_bytes: draws.one_in("bounded change log", 7).then_some(8 << 10),
            is_recovered: Default::default(),
            spare: draws
                .ratio("spare keyspace", 2, 5)
                .then(|| recopy::Spare::new(fault)),
            until_ms,
            has_flushes: draws.ratio("flushes in the change log", 4, 13),
            is_closed: Default::default(),
            epoch: Cell::new(1),
            is_finished: Cell::new(false),
        })
    }

    /// Returns the future of all clients.
    pub(crate) fn run(self: Rc<Self>, compares: bool) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let mut clients = vec![
                standby::operate(&self).boxed_local(),
                standby::rival(&self).boxed_local(),
            ];
            for site in 0..SITES.len() {
                clients.push(clients::audit(&self, site).boxed_local());
                clients.push(clients::watch(&self, site).boxed_local());
                clients.extend((0..3).map(|_| clients::write(&self, site).boxed_local()));
            }
            clients.extend(self.spare.iter().map(|it| it.run(&self).boxed_local()));
            clients.extend(compares.then(|| standby::compare(&self).boxed_local()));
            join_all(clients).await;
        })
    }

    /// Repeats an operation until it succeeds. A run in which it never does fails to converge.
    async fn retry<T, E: std::fmt::Display>(
        &self,
        name: &str,
        mut operation: impl AsyncFnMut() -> Result<T, E>,
    ) -> T {
        loop {
            match operation().await {
                Ok(result) => return result,
                Err(error) => self.history.borrow_mut().last_error = format!("{name}: {error}"),
            }
            self.runtime.pause(100).await;
        }
    }

    fn fail(&self, violation: String) {
        self.history.borrow_mut().violation.get_or_insert(violation);
    }

    fn count(&self, event: &'static str) {
        self.history.borrow_mut().events.push(event);
    }
}
