//! The nodes of a chaos run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use super::waiting::SLOW_POLL;
use crate::admin::{self, AdminError};
use crate::pending_unless;
use crate::processes::{Node, NodeOptions, Processes};
use crate::transient::{is_transient, is_transient_under_faults, retry_if};

/// How long an admin command is retried after transient errors.
const ADMIN_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `not_member` is retried, since it may come from a node that has just left.
const NOT_MEMBER_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// The start of the setting that names a node's zone.
const ZONE_KEY: &str = "node.zone=";

/// One node, running or not.
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its Redis port.
    pub redis: u16,
    /// Its peer port.
    pub peer: u16,
    /// Its `node.zone`.
    pub zone: Option<String>,
    /// Its process. Lock this to act on the node.
    pub node: Mutex<Node>,
    /// Whether writers send requests to it.
    is_open: AtomicBool,
}

impl Member {
    fn new(node: Node) -> Arc<Member> {
        Arc::new(Member {
            name: node.name.clone(),
            redis: node.redis,
            peer: node.peer,
            zone: (node.sets.iter()).find_map(|it| Some(it.strip_prefix(ZONE_KEY)?.to_owned())),
            node: Mutex::new(node),
            is_open: AtomicBool::new(true),
        })
    }

    /// Sets whether writers send requests to this node.
    pub fn open(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::Relaxed);
    }

    /// Returns whether the process has exited cleanly by itself, which means that the node has
    /// left.
    pub fn has_left(&self) -> bool {
        let ended = self.node.lock().ended();
        ended.is_some_and(|status| status.success())
    }
}

/// All nodes.
pub struct Fleet {
    processes: Processes,
    /// The zones that new nodes get in turn. Empty if they have none.
    zones: &'static [&'static str],
    members: RwLock<Vec<Arc<Member>>>,
    /// Former members.
    gone: Mutex<Vec<Arc<Member>>>,
    /// The nodes that currently have a fault.
    taken: Mutex<BTreeSet<String>>,
    named: Mutex<usize>,
    has_had_fault: AtomicBool,
    /// The first admin error that is neither transient nor a refusal. It fails the run even if a
    /// polling loop ignores it.
    unexpected_error: Mutex<Option<String>>,
}

impl Fleet {
    /// Takes over the nodes of `processes`.
    pub fn new(mut processes: Processes) -> Fleet {
        let nodes = std::mem::take(&mut processes.nodes);
        Fleet {
            processes,
            zones: &[],
            named: Mutex::new(nodes.len()),
            members: RwLock::new(nodes.into_iter().map(Member::new).collect()),
            gone: Mutex::default(),
            taken: Mutex::default(),
            has_had_fault: AtomicBool::new(false),
            unexpected_error: Mutex::default(),
        }
    }

    /// Starts and joins `count` nodes, which get the `zones` in turn. So do later ones. Any of them
    /// may be suspected.
    pub fn in_zones(
        count: usize,
        zones: &'static [&'static str],
        options: NodeOptions,
    ) -> Result<Fleet> {
        let mut processes = Processes::start_shaped(0, options)?;
        for number in 1..=count {
            let node = start_node(&processes, number, zones)?;
            node.plan_fault();
            processes.nodes.push(node);
        }
        processes.join()?;
        Ok(Fleet {
            zones,
            ..Fleet::new(processes)
        })
    }

    /// Returns the members, including those that are joining or leaving.
    pub fn members(&self) -> Vec<Arc<Member>> {
        self.members.read().clone()
    }

    /// Returns the current and former members.
    pub fn all_nodes(&self) -> Vec<Arc<Member>> {
        let mut nodes = self.members();
        nodes.extend(self.gone.lock().iter().cloned());
        nodes
    }

    /// Returns the Redis ports of the nodes that are open to writers.
    pub fn redis_ports(&self) -> Vec<u16> {
        let members = self.members.read();
        let open = members
            .iter()
            .filter(|it| it.is_open.load(Ordering::Relaxed));
        open.map(|it| it.redis).collect()
    }

    /// Starts another node under a new name. It is not open to writers yet.
    pub fn another(&self) -> Result<Arc<Member>> {
        let number = {
            let mut named = self.named.lock();
            *named += 1;
            *named
        };
        let node = start_node(&self.processes, number, self.zones)?;
        // Gossip spreads the suspicions of a node that has a fault, so any node may be suspected.
        node.plan_fault();
        let member = Member::new(node);
        member.open(false);
        self.members.write().push(member.clone());
        Ok(member)
    }

    /// Kills a node and moves it to the former members.
    pub fn drop_member(&self, member: &Arc<Member>) -> Result<()> {
        self.members.write().retain(|it| it.name != member.name);
        self.gone.lock().push(member.clone());
        member.node.lock().kill()
    }

    /// Makes the former member `name` a member again. `None` if there is no such node.
    pub fn take_back(&self, name: &str) -> Option<Arc<Member>> {
        let mut gone = self.gone.lock();
        let at = gone.iter().position(|it| it.name == name)?;
        let member = gone.remove(at);
        self.members.write().push(member.clone());
        Some(member)
    }

    /// Reserves a node for a fault. Returns false if it is already reserved, or if `most` nodes
    /// are.
    pub fn take(&self, member: &Member, most: usize) -> bool {
        self.has_had_fault.store(true, Ordering::Relaxed);
        let mut taken = self.taken.lock();
        taken.len() < most && taken.insert(member.name.clone())
    }

    /// Releases a reservation made by [`Fleet::take`].
    pub fn give_back(&self, member: &Member) {
        self.taken.lock().remove(&member.name);
    }

    /// Returns whether the node is not reserved for a fault.
    pub fn is_calm(&self, member: &Member) -> bool {
        !self.taken.lock().contains(&member.name)
    }

    /// Returns the members that are open to writers and have no fault.
    pub fn calm(&self) -> Vec<Arc<Member>> {
        let mut members = self.members();
        members.retain(|it| it.is_open.load(Ordering::Relaxed) && self.is_calm(it));
        members
    }

    /// Fails if a current or former member has panicked, or a command had an unexpected error.
    pub fn expect_no_internal_errors(&self) -> Result<()> {
        for member in self.all_nodes() {
            admin::expect_no_panic(&member.node.lock())?;
        }
        match &*self.unexpected_error.lock() {
            Some(error) => bail!("unexpected error: {error}"),
            None => Ok(()),
        }
    }

    /// Returns whether a command may be repeated after `error`, given the faults so far.
    pub(super) fn is_transient(&self, error: &Error) -> bool {
        match self.has_had_fault.load(Ordering::Relaxed) {
            true => is_transient_under_faults(error),
            false => is_transient(error),
        }
    }

    /// Runs an admin command on one member after another until it succeeds. Fails with the last
    /// error if that is permanent or the time is up.
    pub fn ask(&self, args: &[&str]) -> Result<Value> {
        let (started_at, mut turns) = (Instant::now(), 0..);
        let may_repeat = |error: &Error| match AdminError::codes(error) {
            [_, "not_member"] => started_at.elapsed() < NOT_MEMBER_RETRY_TIMEOUT,
            // Database 1 is created by its first request.
            [_, "no_such_keyspace"] => true,
            _ => self.is_transient(error),
        };
        retry_if(ADMIN_RETRY_TIMEOUT, SLOW_POLL, may_repeat, || {
            let calm = self.calm();
            pending_unless!(!calm.is_empty(), "every member has a fault");
            self.ask_member(&calm[turns.next().unwrap_or(0) % calm.len()], args)
        })
    }

    /// Runs an admin command once on one node.
    pub fn ask_member(&self, member: &Member, args: &[&str]) -> Result<Value> {
        // Do not hold the lock during the command, so that the node can be killed meanwhile.
        let target = member.node.lock().asked();
        let result = admin::cli(target, args).with_context(|| format!("at {}", member.name));
        result.inspect_err(|error| {
            let is_refusal = matches!(
                AdminError::codes(error),
                ["refused", _] | [_, "no_such_keyspace"]
            );
            if !is_refusal && !self.is_transient(error) {
                self.unexpected_error
                    .lock()
                    .get_or_insert(format!("{error:#}"));
            }
        })
    }
}

/// Starts the node with this number, which counts from 1, in its zone.
fn start_node(processes: &Processes, number: usize, zones: &[&str]) -> Result<Node> {
    let mut node = processes.unstarted(&format!("node{number}"))?;
    let zone = zones.iter().cycle().nth(number - 1);
    node.sets.extend(zone.map(|it| format!("{ZONE_KEY}{it}")));
    node.start()?;
    Ok(node)
}
