//! The Raft keyspaces of the simulated nodes, and the clients that use them.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use rand::RngExt;
use rkv_groups::groups::Interleaver;
use rkv_groups::{Effect, Event, Identity, ReplicaStatus, RequestId, ScriptFlags};
use rkv_messages::message::Message;
use rkv_raft::{GroupId, Options};
use rkv_ring::cluster::{AdminRequest, Stored};
use rkv_ring::keyspace::{KeyspaceChange, STRONG_NAME, ShardChange};
use rkv_storage::{Job, Store as _};
use xxhash_rust::xxh3::xxh3_64;

use super::client::AFTERWARDS_MS;
use super::outages::SLEEP_AFTER_MS;
use super::service::Pending;
use super::{SimEvent, World};
use crate::changes::SITES;
use crate::changes::runtime::FIRST_ID;
use crate::check::{linearizability, placement};
use crate::commands::{CommandOp, CommandOutcome};
use crate::node::{NodeEffect, Spawned};
use crate::strong::{self, Strong};

/// The request timeouts from which a client picks one.
const TIMEOUTS_MS: [u64; 2] = [1_000, 4_000];
/// The log size retained for lagging followers. Small, so that snapshots are sent too.
const KEEP_BYTES: usize = 4 << 10;

impl World {
    /// Opens the Raft groups on a node's disk. Returns `None` if the run has no Raft keyspace.
    pub(super) fn open_strong(
        &self,
        node: usize,
        stored: &Stored,
        holds: &Arc<AtomicBool>,
        has_lost_writes: bool,
    ) -> Option<Strong> {
        if !self.options.strong {
            return None;
        }
        let sim = &self.nodes[node];
        let life = self.identity(node).incarnation;
        let drawn = format!("{} {node} {}", self.options.seed, sim.boot);
        let identity = Identity {
            node: sim.name.clone(),
            life: format!("{}~{life}", sim.name).into(),
            boot: sim.folder_boot,
            seed: xxh3_64(drawn.as_bytes()),
            may_lack: has_lost_writes || sim.comes_back(&stored.ring),
        };
        let mut options = Options {
            keep_bytes: KEEP_BYTES,
            fault: strong::fault_of(&self.options),
            ..Options::default()
        };
        if self.options.outages {
            options.sleep_after_ms = SLEEP_AFTER_MS;
        }
        let opened = Strong::open(&identity, sim.disk.clone(), options, self.now(), holds);
        let mut strong = opened.expect("failed to open a simulated disk");
        if let Some(max_bytes) = self
            .changes
            .scenario
            .max_bytes
            .filter(|_| self.options.changes)
        {
            strong.groups.take(
                self.now(),
                Event::ChangeLogSpace {
                    max_bytes,
                    is_low: false,
                },
            );
        }
        Some(strong)
    }

    /// Checks the reopened replicas of a node that has just started, and passes them the clock and
    /// the view.
    pub(super) fn groups_start(&mut self, node: usize) {
        if let Some(strong) = self.strong(node) {
            let opened: Vec<ReplicaStatus> = strong.groups.glances().collect();
            self.observer.groups_opened(&opened);
        }
        self.update_groups(node);
    }

    /// Passes changes of the clock and the view to the groups of a node.
    pub(super) fn update_groups(&mut self, node: usize) {
        let now_ms = self.now();
        let Some(running) = &mut self.nodes[node].running else {
            return;
        };
        if let Some(strong) = &mut running.strong
            && strong.look(&running.engine, now_ms)
        {
            self.settle_groups(node);
        }
    }

    /// Passes an event to the groups of a node and executes their effects.
    pub(super) fn step_groups(&mut self, node: usize, event: Event) {
        let now_ms = self.now();
        if let Some(strong) = self.strong(node) {
            strong.groups.take(now_ms, event);
            self.settle_groups(node);
        }
    }

    /// Handles a timer event of a node's groups.
    pub(super) fn groups_are_due(&mut self, node: usize) {
        let (now_ms, is_site) = (self.now(), self.site.is_some());
        // A superseded timer would schedule another, which adds up in the long runs of two sites.
        if let Some(strong) = self
            .strong(node)
            .filter(|it| !is_site || it.due_ms <= now_ms)
        {
            strong.due_ms = u64::MAX;
            self.note(8, node);
            if strong_is_due(self.strong(node), now_ms) {
                return self.settle_groups(node);
            }
            self.plan_groups(node);
        }
    }

    pub(super) fn strong(&mut self, node: usize) -> Option<&mut Strong> {
        self.nodes[node].running.as_mut()?.strong.as_mut()
    }

    fn settle_groups(&mut self, node: usize) {
        let (now_ms, boot) = (self.now(), self.nodes[node].boot);
        let (mut effects, is_lost) = (Vec::new(), self.observer.groups_are_excused());
        let seed = self.options.seed.rotate_left(32) ^ now_ms;
        let Some(strong) = self.strong(node) else {
            return;
        };
        let executor = &mut Interleaver { seed, apply: None };
        strong
            .groups
            .settle_with(now_ms, &mut effects, Some(executor));
        strong.tell(is_lost);
        if let Some(running) = &self.nodes[node].running
            && let Some(strong) = &running.strong
            && self.site.is_none()
        {
            let is_readable = !self.nodes[node].disk.is_damaged();
            self.observer
                .groups_seen(&strong.groups, is_readable, now_ms);
        }
        for effect in effects {
            self.execute_group_effect(node, boot, effect);
        }
        self.with(node, |_| ());
        self.plan_groups(node);
        if !self.options.changes && self.site.is_none() {
            self.write_to_new_leader(node);
        }
    }

    fn plan_groups(&mut self, node: usize) {
        let (now_ms, boot) = (self.now(), self.nodes[node].boot);
        let Some(strong) = self.strong(node) else {
            return;
        };
        let due_ms = strong.groups.due().max(now_ms + 1);
        if due_ms < strong.due_ms {
            strong.due_ms = due_ms;
            self.push(due_ms - now_ms, SimEvent::GroupsDue { node, boot });
        }
    }

    fn execute_group_effect(&mut self, node: usize, boot: u64, effect: Effect) {
        let Some(running) = &self.nodes[node].running else {
            return;
        };
        let disk = &self.nodes[node].disk;
        match effect {
            Effect::Write { by, batch, sync } => {
                let wishes = running.wishes.clone();
                let done =
                    Box::new(move |result| wishes.lock().push(NodeEffect::Written(by, result)));
                let batch = Arc::unwrap_or_clone(batch);
                disk.submit(Job { batch, sync, done });
            }
            Effect::Evaluate { by, job } => {
                let mut scripts = rkv_scripts::Scripts::new(Default::default(), Default::default());
                let worked = Box::new(job.run(&mut scripts));
                let event = Box::new(Event::Worked { by, worked });
                self.push(1, SimEvent::Groups { node, boot, event });
            }
            Effect::Task(task) => {
                let event = Box::new(task.run(&|| false));
                let after = self.fetch_ms() + self.draw_handler_stall_ms();
                self.push(after, SimEvent::Groups { node, boot, event });
            }
            Effect::Notify { .. } | Effect::Publish(_) | Effect::AfterDelivery(_) => {
                unreachable!("simulated nodes have no subscribers")
            }
            Effect::Run(future) => {
                let until_ms = u64::MAX;
                self.schedule_spawned(node, boot, Spawned::Future { future, until_ms });
            }
            Effect::Snapshot { by, to, range } => {
                let (tell, told) = mpsc::channel();
                let done = Box::new(move |entries| drop(tell.send(entries)));
                disk.snapshot(range.0, range.1, done);
                let entries = told
                    .recv()
                    .expect("simulated snapshots complete synchronously");
                let event = Box::new(Event::Opened { by, to, entries });
                self.count("snapshot sent");
                self.push(1, SimEvent::Groups { node, boot, event });
            }
            Effect::DropRange(from, to) => disk.drop_range(from, to, Box::new(|_| {})),
            Effect::Send { to, message, body } => {
                self.observer.groups_say(&message);
                let effects = running.wishes.clone();
                self.plan_power_cut_after_vote(node, &message);
                let message = Box::new(message);
                let message = Message::Raft { message, body };
                effects.lock().push(NodeEffect::Send(to, message));
            }
            Effect::Answer { ask, result } if ask.0 >= super::raft_services::FIRST_ID => {
                self.bank_answered(node, ask.0, &result)
            }
            Effect::Answer { ask, result } if ask.0 >= FIRST_ID => match &self.site {
                Some(site) => site.complete(ask.0, result),
                None => self.changes.scenario.runtime.complete(ask.0, result),
            },
            Effect::Answer { ask, result } => {
                self.answered(ask.0 as usize, &result);
                self.plan_blackout_after_reply();
            }
            Effect::Shards { keyspace, change } => {
                self.log(|| format!("{} reports {change:?}", self.nodes[node].name));
                let outcome = match change {
                    ShardChange::IsSplit { .. } => Some("shard split"),
                    ShardChange::IsMerged { .. } => Some("shards merged"),
                    _ => None,
                };
                let name = keyspace;
                let request = AdminRequest::Keyspace(KeyspaceChange::Shards { name, change });
                running.engine.admin(request, Box::new(|_| ()));
                outcome.into_iter().for_each(|what| self.count(what));
            }
            Effect::Begin {
                keyspace,
                group,
                over,
                store,
            } => {
                if let Some(spare) = over.and(self.changes.scenario.spare.as_ref()) {
                    spare.record_recovery(&keyspace);
                }
                if let Some(site) = over.and(SITES.iter().position(|it| *it == keyspace)) {
                    self.changes.scenario.is_recovered[site].set(true);
                }
                let change = KeyspaceChange::Begin {
                    name: keyspace,
                    group,
                    over,
                    founder: self.nodes[node].name.clone(),
                    store: store.0,
                    is_machine: false,
                };
                self.log(|| format!("{} requests {change:?}", self.nodes[node].name));
                let request = AdminRequest::Keyspace(change);
                running.engine.admin(request, Box::new(|_| ()));
            }
        }
    }

    // ---- clients ----

    /// Sends a random command on the Raft keyspace to a random node.
    pub(super) fn command(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let rest = match self.healed {
            true => 300,
            false if self.options.outages => 140,
            false => 100,
        };
        let after = self.rng.random_range(1..rest);
        self.push(after, SimEvent::Command);
        let node = self.rng.random_range(0..self.nodes.len());
        if !self.has_traffic(node) {
            return;
        }
        if self.options.shards && !self.healed && self.rng.random_range(0..20) == 0 {
            return self.reshard(node);
        }
        if !self.takes_commands(node) {
            return;
        }
        let blocking_in_ten = if self.options.outages { 8 } else { 4 };
        if self.rng.random_range(0..10) < blocking_in_ten {
            self.use_blocking_types(node);
        } else {
            let number = self.commands.all.len() as u64;
            let (key, deed) = match self.rng.random_range(0..12) {
                0..3 => ("counter", CommandOp::Increment),
                3 => ("counter", CommandOp::Count),
                4 | 5 => ("list", CommandOp::Push(number)),
                6 => ("list", CommandOp::List),
                7 | 8 => ("register", CommandOp::Set(number)),
                _ => ("register", CommandOp::Get),
            };
            let which = self.rng.random_range(0..2);
            self.send_command(node, &format!("{key}{which}"), deed);
        }
    }

    /// Returns whether a node runs and belongs to the cluster that clients use.
    pub(super) fn takes_commands(&self, node: usize) -> bool {
        let is_bootstrap_node = self.is_bootstrap_node(node);
        self.is_reachable(node) && (is_bootstrap_node || self.is_joined(node))
    }

    /// Sends a command to a node. Returns its number, or `None` if the node takes none.
    pub(super) fn send_command(
        &mut self,
        node: usize,
        key: &str,
        deed: CommandOp,
    ) -> Option<usize> {
        if !self.is_reachable(node) || self.departures.is_closed(node) {
            return None;
        }
        self.commands.now_ms = self.now();
        let (number, mut request) = self.commands.begins(key, deed);
        if self.options.functions && number % 2 == 0 && request.waits_ms.is_none() {
            self.count("function called");
            request.commands.iter_mut().for_each(wrap_in_function);
        }
        self.log(|| {
            let name = &self.nodes[node].name;
            format!("{name} receives {deed:?} of {key}, command {number}")
        });
        let timeout_ms = TIMEOUTS_MS[self.rng.random_range(0..TIMEOUTS_MS.len())];
        let until_ms = self.now() + timeout_ms + self.wake_up_ms();
        let until_ms = until_ms.saturating_add(request.waits_ms.unwrap_or(0));
        let pending = Pending {
            node,
            boot: self.nodes[node].boot,
            timeout_ms,
        };
        self.pending.insert(number, pending);
        let (request, now_ms) = (request.into(), self.now());
        // The other commands take the path of Rust and HTTP clients.
        if number % 4 != 0 && self.start_local_read(node, number, &request, until_ms) {
            return Some(number);
        }
        let event = Event::Ask {
            ask: RequestId(number as u64),
            keyspace: STRONG_NAME.to_owned(),
            request,
            until_ms,
        };
        if let Some(strong) = self.strong(node) {
            strong.groups.take(now_ms, event);
            self.plan_disconnect(number);
            self.settle_groups(node);
        }
        Some(number)
    }

    /// Records the loss of a disk. If a group cannot tolerate it, acknowledged writes may be lost
    /// and the groups are no longer checked.
    pub(super) fn groups_lose_a_disk(&mut self) {
        // A site loses a disk only while its groups tolerate that, but may lose the same one twice.
        if self.options.strong && self.site.is_none() && !self.groups_tolerate_disk_loss() {
            self.count("a group lost");
            self.observer.excuse_groups();
        }
    }

    // ---- invariants ----

    /// Returns whether a disk may be lost now. There is no point in waiting for a group that will
    /// permanently have fewer than three replicas.
    pub(super) fn groups_may_forget(&self) -> bool {
        let is_small = self.options.leaves && self.nodes.len() < 4;
        let is_over = !self.options.strong || self.observer.groups_are_excused();
        is_over || is_small || self.groups_tolerate_disk_loss()
    }

    /// Returns whether the acknowledged writes of all groups would survive the loss of a disk.
    pub(super) fn groups_tolerate_disk_loss(&self) -> bool {
        let mut groups: BTreeMap<GroupId, Vec<ReplicaStatus>> = BTreeMap::new();
        for (at, node) in self.nodes.iter().enumerate() {
            let running = node
                .running
                .as_ref()
                .filter(|_| !self.paused.contains_key(&at));
            let strong = running.and_then(|running| running.strong.as_ref());
            for glance in strong.iter().flat_map(|strong| strong.groups.glances()) {
                groups.entry(glance.group).or_default().push(glance);
            }
        }
        let bears = |replicas: &Vec<ReplicaStatus>| {
            let leads = |glance: &&ReplicaStatus| glance.status.is_leader;
            let leader = replicas.iter().filter(leads);
            let leader = leader.max_by_key(|glance| glance.status.term);
            leader.is_some_and(|leader| {
                let members = &leader.status.members;
                let has_all = |glance: &&ReplicaStatus| glance.status.last >= leader.status.commit;
                let whole = replicas.iter().filter(has_all);
                let voters = whole.filter(|glance| members.voters.contains(&glance.id));
                !members.is_joint() && members.voters.len() > 2 && voters.count() > 2
            })
        };
        let was_any = self.observer.committed() > 0 || self.site.is_some();
        !was_any || (!groups.is_empty() && groups.values().all(bears))
    }

    /// Fails unless all replicas are placed as the ring specifies and have equal states, and no
    /// blocked request has an element waiting.
    pub(super) fn groups_have_settled(&self) -> Result<(), String> {
        match self.options.strong && self.groups_must_recover() {
            true if self.observer.groups_are_excused() => placement::settled(&self.nodes),
            true => placement::settled(&self.nodes).and_then(|()| self.blocked_are_served()),
            false => Ok(()),
        }
    }

    /// Starts the final read of every key at every node.
    pub(super) fn read_groups_back(&mut self) {
        self.commands_before = self.commands.all.len();
        if !self.options.strong || self.options.changes || !self.groups_must_recover() {
            return;
        }
        for node in 0..self.nodes.len() {
            for which in 0..2 {
                self.send_command(node, &format!("counter{which}"), CommandOp::Count);
                self.send_command(node, &format!("list{which}"), CommandOp::List);
                self.send_command(node, &format!("register{which}"), CommandOp::Get);
            }
        }
        self.read_blocking_types_back();
    }

    /// Returns whether all final reads have completed. Fails if one found no leader.
    pub(super) fn groups_are_read(&self) -> Result<bool, String> {
        if !self.groups_must_recover() {
            return Ok(true);
        }
        let last = &self.commands.all[self.commands_before..];
        if let Some(lost) = last.iter().find(|it| it.fate == CommandOutcome::Nothing) {
            return Err(format!(
                "17 housed: no leader in a healthy cluster: {lost:?}"
            ));
        }
        Ok(last.iter().all(|it| it.ended < u64::MAX))
    }

    /// Checks that the replies so far are linearizable, and that departed clients consumed nothing.
    pub(super) fn check_linearizability(&self) -> Result<(), String> {
        match self.observer.groups_are_excused() {
            true => Ok(()),
            false => {
                linearizability::all(&self.commands).map_err(|why| format!("14 linear: {why}"))?;
                let departed = self.departures.departed.check(&self.commands);
                departed.map_err(|why| format!("26 departed: {why}"))
            }
        }
    }
}

/// Turns a command into a call of a function that runs it. Commands on all keys are left as they
/// are, because a function cannot span shards.
fn wrap_in_function(args: &mut Vec<Bytes>) {
    const LIBRARY: &str = "#!lua name=simulated
        redis.register_function('run', function(_, args) return redis.pcall(unpack(args)) end)";
    let writes = rkv_types::command::find(args).is_ok_and(|spec| spec.writes);
    let flags = ScriptFlags::default()
        .with(b"no-writes")
        .filter(|_| !writes);
    let keys = rkv_groups::keys_of(args).unwrap_or_default();
    if keys.is_empty() {
        return;
    }
    let mut call = vec!["fcall".into(), "run".into(), keys.len().to_string().into()];
    call.extend(keys.into_iter().chain(&*args).cloned());
    rkv_groups::resolve_function(&mut call, &LIBRARY.into(), "run", flags.unwrap_or_default());
    *args = call;
}

fn strong_is_due(strong: Option<&mut Strong>, now_ms: u64) -> bool {
    strong.is_some_and(|strong| strong.groups.due() <= now_ms)
}
