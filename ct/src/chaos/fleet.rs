//! The nodes of a chaos run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use super::waiting::{SLOW_POLL, within};
use crate::processes::{Node, Processes};

/// How long an admin command is retried after transient errors.
const ADMIN_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `not_member` is retried, since it may come from a node that has just left.
const NOT_MEMBER_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// One node, running or not.
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its Redis port.
    pub redis: u16,
    /// Its peer port.
    pub peer: u16,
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
    members: RwLock<Vec<Arc<Member>>>,
    /// Former members.
    gone: Mutex<Vec<Arc<Member>>>,
    /// The nodes that currently have a fault.
    taken: Mutex<BTreeSet<String>>,
    named: Mutex<usize>,
}

impl Fleet {
    /// Takes over the nodes of `processes`.
    pub fn new(mut processes: Processes) -> Fleet {
        let nodes = std::mem::take(&mut processes.nodes);
        Fleet {
            processes,
            named: Mutex::new(nodes.len()),
            members: RwLock::new(nodes.into_iter().map(Member::new).collect()),
            gone: Mutex::default(),
            taken: Mutex::default(),
        }
    }

    /// Returns the members, including those that are joining or leaving.
    pub fn members(&self) -> Vec<Arc<Member>> {
        self.members.read().clone()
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
        let member = Member::new(self.processes.another(&format!("node{number}"))?);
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

    /// Returns the panic messages in the logs of all current and former members.
    pub fn panics(&self) -> Vec<String> {
        let mut all = self.members();
        all.extend(self.gone.lock().iter().cloned());
        let mut panics = Vec::new();
        for member in all {
            let log = std::fs::read(member.node.lock().log()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines = log.lines().filter(|line| line.contains("panicked at"));
            panics.extend(lines.map(|line| format!("{}: {line}", member.name)));
        }
        panics
    }

    /// Runs an admin command on one member after another until it succeeds. Fails with the last
    /// error if that is permanent or the time is up.
    pub fn ask(&self, args: &[&str]) -> Result<Value> {
        let begun = Instant::now();
        let mut last = Value::Null;
        let mut asked = String::new();
        let mut at = 0..;
        let answered = within(ADMIN_RETRY_TIMEOUT, SLOW_POLL, || {
            let (at, calm) = (at.next().unwrap_or_default(), self.calm());
            if let Some(member) = calm.get(at % calm.len().max(1)) {
                match ask_of(member, args) {
                    Ok(document) => return Some(Some(document)),
                    Err(refused) => last = refused,
                }
                asked.clone_from(&member.name);
            }
            let may_change = match last["error"]["reason"].as_str().unwrap_or_default() {
                "no_majority" | "not_reachable" => true,
                // A node that has left and is about to exit returns this too.
                "not_member" => begun.elapsed() < NOT_MEMBER_RETRY_TIMEOUT,
                _ => last["error"]["kind"] != "refused",
            };
            (!may_change).then_some(None)
        });
        answered.flatten().ok_or_else(|| {
            anyhow!("{}", refusal(&last)).context(format!("{} at {asked}", args.join(" ")))
        })
    }
}

/// Runs an admin command on one node. Returns its JSON output, or that of the error.
pub fn ask_of(member: &Member, args: &[&str]) -> Result<Value, Value> {
    // Do not hold the lock during the command, so that the node can be killed meanwhile.
    let asked = member.node.lock().asked();
    match asked.cli_raw(args) {
        Ok((Some(0), document)) => Ok(document),
        Ok((_, document)) => Err(document),
        Err(error) => Err(Value::String(format!("{error:#}"))),
    }
}

/// Returns the kind and the reason of an error document.
pub fn refusal(document: &Value) -> String {
    let error = &document["error"];
    let words = [&error["kind"], &error["reason"]].map(|word| word.as_str().unwrap_or("-"));
    match error.is_object() {
        true => words.join(" "),
        false => document.to_string(),
    }
}
