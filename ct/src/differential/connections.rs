//! Compares six connections to three standalone nodes with six connections to one redis-server.
//!
//! The steps run one at a time, so every reply and every message is predictable. Invalidations
//! cross nodes asynchronously, so a key only has to leave the cache before the timeout. The leader
//! changes once in each episode.

mod client;
mod steps;

use std::fmt;

use anyhow::{Context, Result, ensure};

use self::client::{Client, is_closed};
use self::steps::{CONNECTIONS, Step, Steps};
use super::value::Value;
use crate::processes::{Node, eventually};
use crate::sentinel::SentinelCluster;

const STEPS_PER_EPISODE: usize = 400;
/// A run ends after this many episodes with differences.
const MAX_FAILURES: usize = 5;
/// The number of steps that a failure report shows.
const SHOWN_STEPS: usize = 25;
/// The fields of CLIENT LIST that are compared.
const CLIENT_FIELDS: [&str; 5] = ["name=", "db=", "sub=", "psub=", "user="];
/// Returns the number of subscribers that the leader knows.
const COUNT_SUBSCRIBERS: &str =
    "local n = 0 for i = 0, 2 do n = n + redis.call('publish', 'ch' .. i, '') end return n";

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Commands whose replies were compared.
    pub commands: u64,
    /// Pub/Sub messages and keyspace events that were compared.
    pub messages: u64,
    /// Transfers of leadership between two steps.
    pub leader_changes: u64,

    /// The last steps of each episode that differed.
    pub failures: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failures
            .iter()
            .try_for_each(|it| writeln!(f, "{it}"))?;
        write!(
            f,
            "compared {} commands and {} messages across {} leader changes\n\
             episodes with differences: {}",
            self.commands,
            self.messages,
            self.leader_changes,
            self.failures.len()
        )
    }
}

/// Runs one episode for each seed from `first_seed` on, until at least `commands` replies have been
/// compared. Deletes database 0 of both servers. redis-server listens on the loopback port `redis`.
pub fn run(
    redis: u16,
    cluster: &SentinelCluster,
    first_seed: u64,
    commands: u64,
) -> Result<Report> {
    cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let mut report = Report::default();
    for seed in first_seed.. {
        let mut episode = Episode::start(redis, nodes, seed)?;
        if let Err(error) = episode.run(&mut report) {
            let shown = episode.history.len().saturating_sub(SHOWN_STEPS);
            let steps = episode.history[shown..].join("\n  ");
            (report.failures).push(format!("seed {seed}:\n  {steps}\n  {error:#}"));
        }
        if report.commands >= commands || report.failures.len() == MAX_FAILURES {
            break;
        }
    }
    Ok(report)
}

/// Returns the index of the node that leads database 0.
fn leader(nodes: &[Node]) -> Result<usize> {
    let mut leadership = None;
    eventually("database 0 has a leader", || {
        let status = nodes[0]
            .cli(&["raft", "status", "redis-0"])
            .unwrap_or_default();
        let mut members = status["groups"][0]["members"]
            .as_array()
            .into_iter()
            .flatten();
        leadership = members
            .find(|it| it["role"] == "leader")
            .and_then(|leader| nodes.iter().position(|it| leader["node"] == it.name));
        leadership.is_some()
    })?;
    leadership.context("no leader")
}

/// One logical connection, to both servers.
struct Connection {
    redis: Client,
    rkv: Client,
    /// Whether it has ever subscribed or enabled tracking.
    gets_pushes: bool,
    is_tracking: bool,
    is_blocked: bool,
    /// Whether it has logged in as the user whose rules change.
    is_restricted: bool,
    /// Whether its watches predate a change of the leader.
    must_unwatch: bool,
}

impl Connection {
    fn open(ports: [u16; 2], name: &str) -> Result<Connection> {
        Ok(Connection {
            redis: Client::open(ports[0], name)?,
            rkv: Client::open(ports[1], name)?,
            gets_pushes: false,
            is_tracking: false,
            is_blocked: false,
            is_restricted: false,
            must_unwatch: false,
        })
    }

    /// Runs a command that must succeed on both servers.
    fn call(&mut self, args: &[&str]) -> Result<[Value; 2]> {
        Ok([self.redis.call(args)?, self.rkv.call(args)?])
    }

    /// Sends a command to both servers and compares the replies.
    fn compare_command(&mut self, args: &[&str]) -> Result<Value> {
        self.redis.send(args);
        self.rkv.send(args);
        self.compare_replies("")
    }

    /// Reads and compares the next replies. Returns that of redis-server.
    fn compare_replies(&mut self, prefix: &str) -> Result<Value> {
        let redis = normalized(self.redis.reply()?, prefix);
        let rkv = normalized(self.rkv.reply()?, prefix);
        ensure!(redis == rkv, "redis-server: {redis}\n  rkv: {rkv}");
        Ok(redis)
    }

    /// Compares the messages and invalidations that earlier steps have caused.
    fn compare_pushes(&mut self, report: &mut Report) -> Result<()> {
        if is_closed(&self.compare_command(&["PING"])?) {
            return Ok(());
        }
        let [redis, rkv] = [&mut self.redis, &mut self.rkv].map(|it| {
            let messages = it.messages.drain(..).map(|it| it.to_string());
            Vec::from_iter(messages)
        });
        ensure!(redis == rkv, "messages: {redis:?}\n  rkv: {rkv:?}");
        report.messages += redis.len() as u64;
        while !self.rkv.cached.is_subset(&self.redis.cached) {
            ensure!(self.rkv.receive()?.is_none(), "a stale key stays cached");
        }
        Ok(())
    }
}

/// Reduces an error to its code, whose text varies between versions of Redis. Reduces a client list
/// to the [`CLIENT_FIELDS`] of the connections whose names start with `prefix`.
fn normalized(mut reply: Value, prefix: &str) -> Value {
    reply.walk(&mut |value| {
        let text = String::from_utf8_lossy(&value.text);
        if value.is_error() {
            value.text = text.split(' ').next().unwrap_or_default().into();
        } else if text.starts_with("txt:id=") {
            let is_compared = |field: &&str| CLIENT_FIELDS.iter().any(|it| field.starts_with(it));
            let fields = |line: &str| Vec::from_iter(line.split(' ').filter(is_compared)).join(" ");
            let lines = text.lines().filter(|it| it.contains(prefix));
            let mut lines = Vec::from_iter(lines.map(fields));
            lines.sort();
            value.text = lines.join("; ").into();
        }
    });
    reply
}

struct Episode<'a> {
    redis: u16,
    nodes: &'a [Node],
    seed: u64,
    /// The start of the names of its connections.
    prefix: String,
    control: Connection,
    connections: Vec<Connection>,

    history: Vec<String>,
}

impl<'a> Episode<'a> {
    fn start(redis: u16, nodes: &'a [Node], seed: u64) -> Result<Episode<'a>> {
        let mut control = Connection::open([redis, nodes[0].redis], "control")?;
        for command in [
            "FLUSHDB",
            "SCRIPT FLUSH",
            "ACL DELUSER app",
            "CONFIG SET notify-keyspace-events Kg$l",
        ] {
            control.call(&Vec::from_iter(command.split(' ')))?;
        }
        // The servers notice asynchronously that the previous episode has closed its connections.
        eventually("no subscribers are left", || {
            let lists = control.call(&["CLIENT", "LIST"]).unwrap_or_default();
            let counts = control.call(&["EVAL", COUNT_SUBSCRIBERS, "0"]);
            lists.map(|it| normalized(it, "seed").text.is_empty()) == [true; 2]
                && counts.is_ok_and(|it| it.iter().all(|it| it.text == b"0"))
        })?;
        let mut episode = Episode {
            redis,
            nodes,
            seed,
            prefix: format!("seed{seed}-"),
            control,
            connections: Vec::new(),

            history: Vec::new(),
        };
        for number in 0..CONNECTIONS {
            episode.connections.push(episode.connect(number)?);
        }
        Ok(episode)
    }

    fn connect(&self, number: usize) -> Result<Connection> {
        let ports = [self.redis, self.nodes[number % self.nodes.len()].redis];
        Connection::open(ports, &format!("{}{number}", self.prefix))
    }

    fn run(&mut self, report: &mut Report) -> Result<()> {
        for (number, step) in Steps::new(self.seed).take(STEPS_PER_EPISODE).enumerate() {
            if number == STEPS_PER_EPISODE / 2 {
                self.change_leader()?;
                report.leader_changes += 1;
            }
            if self.may_run(&step) {
                self.step(&step, report)?;
                self.finish_unblocked()?;
            }
        }
        Ok(())
    }

    /// Excludes two differences that SECURITY.md lists: a restricted user may not change users, and
    /// a blocked client that loses a permission is disconnected.
    fn may_run(&self, step: &Step) -> bool {
        let connection = &self.connections[step.connection];
        let is_at_risk = |it: &Connection| it.is_restricted && it.is_blocked;
        !connection.is_blocked
            && match step.commands[0].get(1).map(String::as_str) {
                Some("SETUSER") if self.connections.iter().any(is_at_risk) => false,
                Some("SETUSER" | "DELUSER") => !connection.is_restricted,
                _ => true,
            }
    }

    fn step(&mut self, step: &Step, report: &mut Report) -> Result<()> {
        let text = Vec::from_iter(step.commands.iter().map(|it| it.join(" "))).join("; ");
        self.history.push(format!("{}: {text}", step.connection));
        let ids = self.connections.iter();
        let ids = Vec::from_iter(ids.map(|it| [it.redis.id.clone(), it.rkv.id.clone()]));
        let connection = &mut self.connections[step.connection];
        if connection.gets_pushes {
            connection.compare_pushes(report)?;
        }
        if std::mem::take(&mut connection.must_unwatch) {
            connection.compare_command(&["UNWATCH"])?;
        }
        connection.is_tracking |= text.contains("TRACKING");
        connection.gets_pushes |= connection.is_tracking || text.contains("SUBSCRIBE");
        for args in &step.commands {
            for (side, client) in [&mut connection.redis, &mut connection.rkv]
                .iter_mut()
                .enumerate()
            {
                let id = |arg: &str| ids.get(arg.strip_prefix('@')?.parse::<usize>().ok()?);
                let args = args.iter().map(|arg| id(arg).map_or(arg, |ids| &ids[side]));
                client.send(&Vec::from_iter(args.map(String::as_str)));
            }
        }
        report.commands += step.commands.len() as u64;
        if text.starts_with("BLPOP") {
            return self.await_block(step.connection);
        }
        for args in &step.commands {
            let reply = connection.compare_replies(&self.prefix)?;
            if is_closed(&reply) {
                self.connections[step.connection] = self.connect(step.connection)?;
                break;
            }
            if args[0] == "AUTH" && !reply.is_error() {
                connection.is_restricted = args[1] != "default";
            }
            if connection.is_tracking && text.starts_with("GET") && !reply.is_error() {
                connection.redis.cached.insert(args[1].clone().into());
                connection.rkv.cached.insert(args[1].clone().into());
            }
        }
        Ok(())
    }

    /// Waits until both servers list the connection as blocked, unless redis-server replies.
    fn await_block(&mut self, number: usize) -> Result<()> {
        let (connection, control) = (&mut self.connections[number], &mut self.control);
        connection.is_blocked = true;
        while !is_blocked(&mut control.redis, &connection.redis.id)? {
            if connection.redis.is_readable()? {
                return Ok(());
            }
        }
        eventually("rkv lists the client as blocked", || {
            is_blocked(&mut control.rkv, &connection.rkv.id).unwrap_or(false)
        })
    }

    /// Compares the replies of the blocking commands that redis-server has completed.
    fn finish_unblocked(&mut self) -> Result<()> {
        for number in 0..CONNECTIONS {
            let connection = &mut self.connections[number];
            if connection.is_blocked && !is_blocked(&mut self.control.redis, &connection.redis.id)?
            {
                self.history.push(format!("{number} is unblocked"));
                connection.is_blocked = false;
                if is_closed(&connection.compare_replies("")?) {
                    self.connections[number] = self.connect(number)?;
                }
            }
        }
        Ok(())
    }

    fn change_leader(&mut self) -> Result<()> {
        let next = (leader(self.nodes)? + 1) % self.nodes.len();
        let node = &self.nodes[next];
        self.history
            .push(format!("{} becomes the leader", node.name));
        node.cli(&["raft", "elect", "redis-0", &node.name])?;
        // The change aborts the transactions of watching clients, which DIFFERENCES.md lists.
        for connection in &mut self.connections {
            connection.must_unwatch = true;
        }
        Ok(())
    }
}

/// Returns whether the server of `control` lists the client as blocked.
fn is_blocked(control: &mut Client, id: &str) -> Result<bool> {
    let line = String::from_utf8(control.call(&["CLIENT", "LIST", "ID", id])?.text)?;
    let flags = line.split(' ').find_map(|it| it.strip_prefix("flags="));
    Ok(flags.is_some_and(|it| it.contains('b')))
}
