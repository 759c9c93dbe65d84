//! The databases of the target, which change only by steps that compare and set their positions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::BytesMut;
use rkv_api::databases::Databases;
use rkv_api::documents::Status;
use rkv_api::live_import::{ImportPosition, StepResult};
use rkv_resp::client::encode;
use rkv_resp::{Reply, ReplyLimits, ReplyParser};

use super::batcher::Write;
use super::position::{COORDINATOR, Point, Position};
use super::stream::Command;
use super::translate::{FunctionChange, describe};
use crate::api::retry::is_transient;
use crate::api::{Node, databases, libraries};
use crate::failure::{Failure, Kind};

/// The timeout of one request, which exceeds the node's own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests are retried while no node can serve them.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a node may take to show that it is running, before a request is sent to it instead.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum attempts to replace a position that another process keeps changing.
const MAX_ATTEMPTS: usize = 1_000;
/// The `reason` of the failure that another process has changed a database's position.
pub(super) const CONFLICT: &str = "import_conflict";
/// The `reason` of each failure with which a node may reject a step for its size.
const TOO_LARGE: [&str; 2] = ["refused_command", "bad_body"];

fn conflict() -> Failure {
    let text = "another process has taken over or ended the import";
    Failure::new(Kind::Refused, CONFLICT, text)
}

/// The cluster that receives the import.
pub(super) struct Target {
    /// The contacted node and the other members, with the one in use first.
    nodes: Vec<Node>,
    databases: Databases,
    owner: u64,
    /// The positions of the databases that this process has claimed or taken over.
    pub(super) positions: BTreeMap<u64, Position>,
    /// The replication ID that is stored with each point.
    pub(super) history: String,
    /// Replaces the usual limit on retries.
    pub(super) deadline: Option<Instant>,
}

impl Target {
    /// With `keyspace`, that is the target's only database.
    pub(super) fn connect(node: Node, keyspace: Option<String>) -> Result<Target, Failure> {
        node.check_reachable()?;
        let mut databases = databases::fetch(&node)?;
        if let Some(keyspace) = keyspace {
            databases.keyspaces = vec![keyspace];
        }
        let members = node.get_json::<Status>("/v1/status")?.members;
        let others = members
            .iter()
            .filter_map(|it| Some(node.with_address(it.http.as_ref()?)));
        let owner = getrandom::u64();
        Ok(Target {
            nodes: [node.clone()].into_iter().chain(others).collect(),
            databases,
            owner: owner
                .map_err(|error| Failure::internal(format!("no random number: {error}")))?,
            positions: BTreeMap::new(),
            history: String::new(),
            deadline: None,
        })
    }

    /// Returns the node that last responded.
    fn node(&self) -> &Node {
        &self.nodes[0]
    }

    pub(super) fn keyspace(&self, database: u64) -> Result<String, Failure> {
        let keyspace = databases::keyspace_of(&self.databases, database);
        keyspace
            .map(str::to_owned)
            .map_err(|reason| Failure::new(Kind::Unsupported, "database", reason))
    }

    /// Sends a request that can be repeated, to one node after the other until it gets a result.
    pub(super) fn retry<T>(
        &mut self,
        request: impl Fn(&Node, Duration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let deadline = self
            .deadline
            .unwrap_or_else(|| Instant::now() + RETRY_TIMEOUT);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match request(self.node(), left.clamp(RETRY_DELAY, REQUEST_TIMEOUT)) {
                Err(failure) if is_transient(&failure) && Instant::now() < deadline => {
                    std::thread::sleep(RETRY_DELAY);
                    self.switch_node(deadline);
                }
                result => return result,
            }
        }
    }

    /// Moves on to the next node that responds. A request to a frozen one would take its whole
    /// timeout.
    fn switch_node(&mut self, deadline: Instant) {
        // If none responds, this ends one node further.
        for _ in 0..=self.nodes.len() {
            self.nodes.rotate_left(1);
            if Instant::now() >= deadline || self.node().check_within(PROBE_TIMEOUT).is_ok() {
                return;
            }
        }
    }

    /// Returns the committed position of a database, encoded.
    fn fetch(&mut self, database: u64) -> Result<String, Failure> {
        let keyspace = self.keyspace(database)?;
        let query = [("keyspace", keyspace.as_str())];
        let response =
            self.retry(|node, timeout| node.send_get("/v1/import/position", &query, timeout))?;
        Ok(response.read::<ImportPosition>()?.position)
    }

    fn decode(&self, database: u64, text: &str) -> Result<Option<Position>, Failure> {
        if text.is_empty() {
            return Ok(None);
        }
        let keyspace = self.keyspace(database)?;
        serde_json::from_str(text).map(Some).map_err(|error| {
            Failure::internal(format!(
                "keyspace {keyspace} is being imported by another version of rkv ({error})"
            ))
        })
    }

    /// Returns the coordinator's position, whichever process owns it.
    pub(super) fn peek(&mut self) -> Result<Option<Position>, Failure> {
        let text = self.fetch(COORDINATOR)?;
        self.decode(COORDINATOR, &text)
    }

    /// Fails unless this process owns the import.
    pub(super) fn check_owner(&mut self) -> Result<(), Failure> {
        let owned = self.peek()?.filter(|it| it.owner == self.owner);
        owned.map(drop).ok_or_else(conflict)
    }

    /// Sends one step. Fails if a command or the keyspace rejects it.
    fn send(
        &mut self,
        database: u64,
        (expected, next): (&str, &str),
        commands: &[&Command],
    ) -> Result<StepResult, Failure> {
        let (keyspace, body) = (self.keyspace(database)?, encode(commands));
        let replies = if expected == next { "true" } else { "false" };
        let query = [
            ("keyspace", &*keyspace),
            ("expected", expected),
            ("next", next),
            ("replies", replies),
        ];
        let response =
            self.retry(|node, timeout| node.write("/v1/import/step", &query, &body, timeout))?;
        match response.read()? {
            StepResult::NotEmpty { keys } => {
                let text =
                    format!("keyspace {keyspace} is not empty: delete its {keys} keys first");
                Err(Failure::new(Kind::NotEmpty, "has_keys", text))
            }
            StepResult::Failed { command, error } => {
                let command = commands
                    .get(command)
                    .map(|it| describe(it))
                    .unwrap_or_default();
                let text = format!("cannot apply `{command}` to database {database}: {error}");
                Err(Failure::new(Kind::Unsupported, "command", text))
            }
            result => Ok(result),
        }
    }

    /// Executes commands exactly once, and replaces the database's position. `None` releases it.
    fn step(
        &mut self,
        database: u64,
        next: Option<Position>,
        commands: &[&Command],
    ) -> Result<(), Failure> {
        let [expected, encoded] = [self.positions.get(&database), next.as_ref()]
            .map(|it| it.map(Position::encode).unwrap_or_default());
        for _ in 0..MAX_ATTEMPTS {
            if let StepResult::OtherPosition { .. } =
                self.send(database, (&expected, &encoded), commands)?
            {
                // The cause may be an earlier attempt, which counts only if it has committed.
                match self.fetch(database)? {
                    committed if committed == encoded => {}
                    committed if committed == expected => continue,
                    _ => break,
                }
            }
            match next {
                Some(next) => self.positions.insert(database, next),
                None => self.positions.remove(&database),
            };
            return Ok(());
        }
        Err(conflict())
    }

    /// Executes commands exactly once, together with a change of the database's position.
    pub(super) fn update(
        &mut self,
        database: u64,
        commands: &[&Command],
        change: impl FnOnce(&mut Position),
    ) -> Result<(), Failure> {
        let mut next = self.positions.get(&database).cloned().unwrap_or_default();
        (next.database, next.owner, next.steps) = (database, self.owner, next.steps + 1);
        change(&mut next);
        self.step(database, Some(next), commands)
    }

    /// Takes over the databases of an earlier import, whose process can then change nothing more.
    /// Unless `is_first`, fails if another process has taken over from this one.
    pub(super) fn take_over(&mut self, is_first: bool) -> Result<(), Failure> {
        if !is_first {
            self.update(COORDINATOR, &[], |_| {})?;
        }
        self.positions.clear();
        (0..self.databases.keyspaces.len() as u64).try_for_each(|it| self.take_over_database(it))
    }

    fn take_over_database(&mut self, database: u64) -> Result<(), Failure> {
        let mut text = self.fetch(database)?;
        for _ in 0..MAX_ATTEMPTS {
            let Some(mut position) = self
                .decode(database, &text)?
                .filter(|it| it.database == database)
            else {
                return Ok(());
            };
            (position.owner, position.steps) = (self.owner, position.steps + 1);
            match self.send(database, (&text, &position.encode()), &[])? {
                StepResult::OtherPosition { position } if position.is_empty() => {
                    text = self.fetch(database)?;
                }
                // Retry at once, while the other process waits for its step to commit.
                StepResult::OtherPosition { position } => text = position,
                _ => {
                    self.positions.insert(database, position);
                    return Ok(());
                }
            }
        }
        Err(conflict())
    }

    /// Adds a database to the import unless it is part of it. Fails unless it is empty.
    pub(super) fn claim(&mut self, database: u64, point: Option<Point>) -> Result<(), Failure> {
        if self.positions.contains_key(&database) {
            return Ok(());
        } else if database != COORDINATOR {
            // An unclaimed database has no position that would stop a superseded importer.
            self.check_owner()?;
        }
        let (keyspace, text) = (self.keyspace(database)?, self.fetch(database)?);
        if let Some(other) = self
            .decode(database, &text)?
            .filter(|it| it.database != database)
        {
            let text = format!(
                "keyspace {keyspace} already receives database {}",
                other.database
            );
            return Err(Failure::new(Kind::NotEmpty, "importing", text));
        }
        self.apply(database, &[], point)
    }

    /// Executes writes exactly once, and moves the database to `point`.
    pub(super) fn apply(
        &mut self,
        database: u64,
        writes: &[Write],
        point: Option<Point>,
    ) -> Result<(), Failure> {
        let commands = Vec::from_iter(writes.iter().map(|(command, _)| command));
        let history = self.history.clone();
        match self.update(database, &commands, |it| {
            (it.history, it.point) = (history, point)
        }) {
            Err(failure) if TOO_LARGE.iter().any(|it| failure.has_reason(it)) => match writes {
                [] => Err(failure),
                [(command, _)] => {
                    let text = format!(
                        "cannot apply `{}` to database {database}: {failure}",
                        describe(command)
                    );
                    Err(Failure::new(Kind::Refused, "command", text))
                }
                _ => {
                    let (first, second) = writes.split_at(writes.len() / 2);
                    self.apply(database, first, first.last().and_then(|(_, point)| *point))?;
                    self.apply(database, second, point)
                }
            },
            result => result,
        }
    }

    /// Returns the replies to commands that only read, and that see expired keys too.
    pub(super) fn read(
        &mut self,
        database: u64,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        let position = self.positions.get(&database).ok_or_else(conflict)?.encode();
        let mut attempts = 1..MAX_ATTEMPTS;
        let replies_base64 = loop {
            match self.send(database, (&position, &position), &Vec::from_iter(commands))? {
                StepResult::Applied { replies_base64 } => break replies_base64,
                // A deposed leader may have reported an outdated position.
                _ if attempts.next().is_some() && self.fetch(database)? == position => {}
                _ => return Err(conflict()),
            }
        };
        let mut input =
            BytesMut::from(&BASE64_STANDARD.decode(replies_base64).unwrap_or_default()[..]);
        let mut parser = ReplyParser::new(ReplyLimits::default());
        let replies = commands
            .iter()
            .map(|_| parser.next(&mut input).ok().flatten());
        let replies: Option<_> = replies.collect();
        replies.ok_or_else(|| Failure::internal("the node sent invalid replies"))
    }

    /// Ends the import in all databases, after running these commands in each.
    pub(super) fn release(&mut self, commands: &[&Command]) -> Result<(), Failure> {
        // The coordinator is the lowest.
        while let Some(database) = self.positions.keys().next_back().copied() {
            self.step(database, None, commands)?;
        }
        Ok(())
    }

    /// Fails if the cluster has libraries, which a snapshot would replace.
    pub(super) fn ensure_no_libraries(&mut self) -> Result<(), Failure> {
        if self.databases.functions && !self.retry(libraries::fetch_once)?.is_empty() {
            let text = "the cluster has function libraries: delete them with FUNCTION FLUSH first";
            return Err(Failure::new(Kind::NotEmpty, "library_exists", text));
        }
        Ok(())
    }

    pub(super) fn change_functions(&mut self, change: &FunctionChange) -> Result<(), Failure> {
        let added = match change {
            FunctionChange::Delete(name) => {
                let name = String::from_utf8_lossy(name);
                return self.retry(|node, timeout| libraries::delete(node, Some(&name), timeout));
            }
            FunctionChange::Load(added) => added,
            FunctionChange::ReplaceAll(added) => {
                if self.databases.functions {
                    self.retry(|node, timeout| libraries::delete(node, None, timeout))?;
                }
                added
            }
        };
        (added.iter())
            .try_for_each(|it| self.retry(|node, timeout| libraries::load_once(node, it, timeout)))
    }
}
