//! Runs the clients of [`crate::changes`]: creates their keyspaces, polls them and delivers their
//! requests.

use std::rc::Rc;
use std::task::{Context, Waker};

use futures::future::LocalBoxFuture;
use rand::RngExt;
use rkv_groups::{Event, Failure, RequestId};
use rkv_ring::change_log::ChangeLogChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{KeyspaceChange, Settings};

use super::{SimEvent, World};
use crate::changes::runtime::TIMEOUT_MS;
use crate::changes::{AUDITOR, DEAD, FOLLOWER, SITES, Scenario, recopy};
use crate::options::Options;

const POLL_MS: u64 = 4;
/// One poll in this many requests a split or a merge.
const RESHARD_ONE_IN: u32 = 200;
/// One in this many requests the next part of the setup.
const SETUP_ONE_IN: u32 = 10;

/// The clients of the change log.
pub(super) struct ChangeClients {
    pub(super) scenario: Rc<Scenario>,
    /// `None` once they have finished.
    future: Option<LocalBoxFuture<'static, ()>>,
    /// The numbers of the sites' keyspaces, once they exist.
    keyspaces: Option<Vec<u32>>,
    /// When the last switchover ended.
    complete_ms: u64,
}

impl ChangeClients {
    pub(super) fn new(options: &Options) -> ChangeClients {
        let scenario = Scenario::new(
            options.seed,
            options.trouble_ms + 1_000,
            options.group_fault,
        );
        ChangeClients {
            future: options
                .changes
                .then(|| scenario.clone().run(options.comparisons)),
            scenario,
            keyspaces: None,
            complete_ms: 0,
        }
    }
}

impl World {
    fn random_coordinator(&mut self) -> Option<usize> {
        let nodes = Vec::from_iter((0..self.nodes.len()).filter(|node| self.takes_commands(*node)));
        (!nodes.is_empty()).then(|| nodes[self.rng.random_range(0..nodes.len())])
    }

    /// Requests the first consumer or keyspace that the node's ring lacks.
    fn set_up_changes(&mut self, node: usize) {
        let Some(view) = self.nodes[node].running.as_ref().map(|it| it.engine.view()) else {
            return;
        };
        let ring = view.ring();
        let number = |name: &str| {
            ring.keyspaces
                .all()
                .find(|(_, it)| it.name == name)
                .map(|it| it.0)
        };
        let mut consumers = [AUDITOR, FOLLOWER]
            .into_iter()
            .chain(self.changes.scenario.max_bytes.and(Some(DEAD)));
        let request =
            if let Some(name) = consumers.find(|it| !ring.change_log.consumers.contains(*it)) {
                AdminRequest::ChangeLog(ChangeLogChange::AddConsumer(name.to_owned()))
            } else if let Some(name) = SITES.into_iter().find(|it| number(it).is_none()) {
                let settings = Settings::of(&[
                    ("rule", "strong"),
                    ("shards", "1..4"),
                    ("change_retention_s", "2"),
                ]);
                AdminRequest::Keyspace(KeyspaceChange::Create {
                    name: name.to_owned(),
                    settings,
                })
            } else {
                self.changes.keyspaces = SITES.into_iter().map(number).collect();
                return;
            };
        self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
    }

    pub(super) fn poll_change_clients(&mut self) {
        if self.changes.future.is_none() || self.observer.groups_are_excused() {
            return;
        }
        self.push(POLL_MS, SimEvent::Changes);
        let is_set_up = self.changes.keyspaces.is_some();
        let one_in = if is_set_up {
            RESHARD_ONE_IN
        } else {
            SETUP_ONE_IN
        };
        if self.rng.random_range(0..one_in) == 0
            && let Some(node) = self.random_coordinator()
        {
            match is_set_up {
                false => self.set_up_changes(node),
                true if !self.healed => self.reshard(node),
                true => {}
            }
        }
        if !is_set_up {
            return;
        }
        let scenario = self.changes.scenario.clone();
        scenario.runtime.set_time(self.now());
        if let Some(spare) = &scenario.spare {
            self.serve_spare(spare);
        }
        let mut context = Context::from_waker(Waker::noop());
        self.changes
            .future
            .take_if(|it| it.as_mut().poll(&mut context).is_ready());
        for call in scenario.runtime.take_calls() {
            let Some(node) = self.random_coordinator() else {
                scenario.runtime.complete(call.id, Err(Failure::NoLeader));
                continue;
            };
            let event = Event::Ask {
                ask: RequestId(call.id),
                keyspace: recopy::keyspace_of(call.site),
                request: call.request.into(),
                until_ms: self.now() + TIMEOUT_MS,
            };
            self.step_groups(node, event);
        }
        for event in scenario.history.borrow_mut().events.drain(..) {
            if event == "switchover" {
                self.changes.complete_ms = self.now();
            }
            self.log(|| event.to_owned());
            self.count(event);
        }
    }

    /// Shows the spare mirror the nodes' rings, and performs the ring changes and crashes that it wants.
    fn serve_spare(&mut self, spare: &recopy::Spare) {
        let members = self.nodes.iter().filter(|it| !it.left);
        let rings = members.map(|it| Some(it.running.as_ref()?.engine.view().ring().clone()));
        spare.observe(rings.collect(), self.now());
        for request in spare.requests.take() {
            if let Some(node) = self.random_coordinator() {
                self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
            }
        }
        if spare.wants_crash.take()
            && self.faults_are_active()
            && !self.options.lone_clock
            && let Some(node) = self.random_coordinator()
        {
            self.crash_one(node);
        }
    }

    /// Fails until the clients have finished.
    pub(super) fn change_clients_are_done(&self) -> Result<(), String> {
        match self.changes.future.is_some() && !self.observer.groups_are_excused() {
            true => Err(format!(
                "the change log's clients are stuck; {}",
                self.changes.scenario.history.borrow().last_error
            )),
            false => Ok(()),
        }
    }

    /// Checks the clients' observations at the end of a run.
    pub(super) fn check_change_log(&self) -> Result<(), String> {
        let history = self.changes.scenario.history.borrow();
        if self.observer.groups_are_excused() {
            return Ok(());
        }
        let keyspaces = self
            .changes
            .keyspaces
            .iter()
            .flatten()
            .filter(|_| self.changes.future.is_none());
        for (site, keyspace) in history.sites.iter().zip(keyspaces) {
            site.check(
                &self.observer.committed_writes(*keyspace),
                self.changes.complete_ms,
            )?;
        }
        history.violation.clone().map_or(Ok(()), Err)
    }
}
