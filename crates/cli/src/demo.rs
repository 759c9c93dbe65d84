//! The command `rkv demo`, which demonstrates rkv's guarantees on the local host.
//!
//! It runs three real processes of this program. Each step prints what it checked and the observed
//! result. The first failing step stops the demo with exit code 1 and keeps the directory with the
//! logs.

mod corruption;
mod load;
mod nodes;
mod resp;
mod undo;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rkv_api::documents::{
    ClusterStatus, CommitRequest, Committed, GetResponse, JoinRequest, KvRequest, Members,
    PingRequest, Plan, PlanKeyspaces, Pong, PutResponse, RingTable, Status,
};
use rkv_resp::Reply;
use rkv_storage::{BackendKind, stall_factor};
use serde_json::{Value, json};

use crate::Outcome;
use crate::admin::wait;
use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::{Output, cluster, plan};
use load::{Load, LoadResults};
use nodes::{COUNT, Nodes};

/// The number of keys written to node1 before the other nodes join.
const KEYS: usize = 2000;

/// The node that is killed; the load goes through the others.
const VICTIM: usize = 1;

/// How long the load runs before the kill, while the node is down, and after its restart.
const BEFORE: Duration = Duration::from_millis(1500);
const DOWN: Duration = Duration::from_secs(6);
const AFTER: Duration = Duration::from_secs(2);

/// Errors are tolerated for this long after the kill, while the failure is being detected.
const DETECTION: Duration = Duration::from_secs(2);

/// Timeout for the cluster to settle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);

/// Timeout for every other condition that the demo polls for.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of keys whose replicas are compared individually.
const SAMPLE: usize = 25;

/// `rkv demo`.
pub(crate) fn run(output: &Output, backend: BackendKind, keep: bool) -> Result<Outcome, Failure> {
    let mut temp_dir = tempfile::Builder::new()
        .prefix("rkv-demo-")
        .tempdir()
        .map_err(|error| {
            Failure::internal(format!("cannot create a temporary directory: {error}"))
        })?;
    let dir = temp_dir.path().to_owned();
    let nodes = Nodes::configure(&dir, backend)?;
    nodes.kill_on_signal((!keep).then(|| dir.clone()))?;
    let mut demo = Demo {
        output,
        nodes,
        steps: Vec::new(),
        begun: Instant::now(),
    };
    let outcome = demo.run_steps(backend, &dir);
    let Demo {
        steps,
        begun,
        nodes,
        ..
    } = demo;
    // Stop the nodes first, so that none writes into the directory while it is being deleted.
    drop(nodes);
    let took = begun.elapsed();
    if keep || outcome.is_err() {
        temp_dir.disable_cleanup(true);
        output.report(&format!("data and logs: {}", dir.display()));
    }
    outcome.map_err(|failure| {
        let more = json!({"steps": steps, "folder": dir});
        Failure::with(
            failure.kind,
            "demo",
            format!("the demo failed: {}", failure.message),
            more,
        )
    })?;
    let count = steps.len();
    let document = json!({"ok": true, "steps": steps, "seconds": took.as_secs_f64()});
    output.result(&document.to_string(), || {
        format!(
            "\nAll {count} checks passed in {:.1} s.\n",
            took.as_secs_f64()
        )
    })?;
    Ok(Outcome::Done)
}

/// The state of a running demo.
struct Demo<'a> {
    output: &'a Output,
    nodes: Nodes,
    steps: Vec<Value>,
    begun: Instant,
}

impl Demo<'_> {
    fn run_steps(&mut self, backend: BackendKind, dir: &Path) -> Result<(), Failure> {
        self.section(&format!(
            "Three nodes, storage {backend}, in {}",
            dir.display()
        ));
        self.start_nodes()?;
        self.write_initial_keys()?;
        self.section("Forming a cluster");
        self.join()?;
        self.plan_and_commit()?;
        self.check_ring()?;
        self.section("Quorums");
        self.ping()?;
        self.put_get_delete()?;
        self.section("Killing a node under read and write load");
        let results = self.kill_and_restart()?;
        self.replicas_agree(&results)?;
        // The step looks for a value in the tables of this engine.
        if backend == BackendKind::Fjall {
            self.section("Corrupting a Raft replica on disk");
            self.corrupt_and_repair()?;
        }
        self.section("Undoing a FLUSHALL");
        self.undo_flushall(dir)?;
        self.section("Shutting down");
        self.stop_nodes()
    }

    fn section(&self, title: &str) {
        self.output.report(&format!("\n{title}"));
    }

    /// Prints and records a check with its observed result. Fails unless `passed` is set.
    fn check(
        &mut self,
        description: &str,
        observed: impl std::fmt::Display,
        passed: bool,
    ) -> Result<(), Failure> {
        let (observed, word) = (observed.to_string(), if passed { "ok" } else { "FAILED" });
        let at = self.begun.elapsed().as_secs_f64();
        self.output.report(&format!(
            "  {at:5.1} s  {word:<6}  {description}: {observed}"
        ));
        self.steps
            .push(json!({"check": description, "figure": observed, "held": passed, "at_s": at}));
        if passed {
            Ok(())
        } else {
            Err(Failure::new(
                Kind::Internal,
                "demo",
                format!("{description}: {observed}"),
            ))
        }
    }

    fn start_nodes(&mut self) -> Result<(), Failure> {
        // Together, because each new node first listens for a former cluster.
        let begun = Instant::now();
        (0..COUNT).try_for_each(|i| self.nodes.launch(i))?;
        for i in 0..COUNT {
            let took = self.nodes.await_ready(i, begun)?;
            let info = self.nodes.info(i).clone();
            let observed = format!(
                "after {} ms, redis {}, peer {}",
                took.as_millis(),
                info.redis,
                info.peer
            );
            self.check(&format!("{} is ready", info.name), observed, true)?;
        }
        Ok(())
    }

    fn write_initial_keys(&mut self) -> Result<(), Failure> {
        let mut redis = self.nodes.redis(0)?;
        let words: Vec<(String, String)> = (0..KEYS).map(|i| (key(i), value(i))).collect();
        let commands: Vec<[&str; 3]> = words
            .iter()
            .map(|(key, value)| ["SET", key, value])
            .collect();
        let mut acknowledged = 0;
        for part in commands.chunks(100) {
            acknowledged += redis
                .pipeline(part)
                .map_err(connection_failure)?
                .iter()
                .filter(|reply| **reply == Reply::OK)
                .count();
        }
        self.check(
            "writes acknowledged by node1 alone",
            format!("{acknowledged} of {KEYS}"),
            acknowledged == KEYS,
        )
    }

    fn join(&mut self) -> Result<(), Failure> {
        let peer = self.nodes.info(0).peer.clone();
        for i in 1..COUNT {
            let request = JoinRequest { peer: peer.clone() };
            self.nodes
                .api(i)
                .post("/v1/cluster/join", &request, RESPONSE_TIMEOUT)?;
            self.check(
                &format!("{} requests to join", self.nodes.info(i).name),
                "staged",
                true,
            )?;
        }
        Ok(())
    }

    fn plan_and_commit(&mut self) -> Result<(), Failure> {
        let api = self.nodes.api(0);
        let plan: Plan = self.poll_until(
            || api.get_json("/v1/cluster/plan"),
            |plan: &Plan| plan.changes.len() == COUNT - 1,
        )?;
        let text = plan::render(&plan, &PlanKeyspaces::default());
        self.output.report(text.trim_end());
        let keys: u64 = plan.transfers.iter().map(|transfer| transfer.keys).sum();
        let observed = format!(
            "{} changes, {} transfers, {keys} keys",
            plan.changes.len(),
            plan.transfers.len()
        );
        self.check(
            "plan",
            observed,
            plan.plan.is_some() && !plan.transfers.is_empty(),
        )?;
        let response = api.post(
            "/v1/cluster/commit",
            &CommitRequest { plan: plan.plan },
            RESPONSE_TIMEOUT,
        )?;
        let committed: Committed = response.read()?;
        self.check("committed", format!("epoch {}", committed.epoch), true)?;
        let begun = Instant::now();
        let status = wait::settled(&api, SETTLE_TIMEOUT, self.output)?;
        let observed = format!(
            "epoch {} after {:.1} s",
            status.epoch,
            begun.elapsed().as_secs_f64()
        );
        self.check("settled", observed, true)
    }

    fn check_ring(&mut self) -> Result<(), Failure> {
        let members: Members = self.nodes.api(0).get_json("/v1/cluster/members")?;
        let ring: RingTable = self.nodes.api(0).get_json("/v1/cluster/ring")?;
        let tables = cluster::members(&members.members) + &cluster::ring(&ring);
        self.output.report(tables.trim_end());
        let valid = members
            .members
            .iter()
            .filter(|member| member.status == "valid" && member.reachable)
            .count();
        self.check("valid members", valid, valid == COUNT)?;
        let mut firsts: Vec<usize> = members
            .members
            .iter()
            .map(|member| {
                (member.ring_percent * f64::from(ring.partitions) / 100.0).round() as usize
            })
            .collect();
        firsts.sort_unstable();
        self.check(
            "primary partitions per node",
            format!("{firsts:?} of {}", ring.partitions),
            firsts == [5, 5, 6],
        )?;
        let distinct = ring
            .owners
            .iter()
            .filter(|row| row.iter().collect::<BTreeSet<_>>().len() == COUNT)
            .count();
        let observed = format!("{distinct} of {}", ring.partitions);
        self.check(
            "partitions with three replicas on three nodes",
            observed,
            distinct == usize::from(ring.partitions),
        )?;
        let mut digests = BTreeSet::new();
        for i in 0..COUNT {
            digests.insert(
                self.nodes
                    .api(i)
                    .get_json::<ClusterStatus>("/v1/cluster/status")?
                    .ring_digest,
            );
        }
        self.check(
            "distinct ring digests across the nodes",
            digests.len(),
            digests.len() == 1,
        )?;
        for i in 0..COUNT {
            let correct = self.readable(i)?;
            let name = self.nodes.info(i).name.clone();
            self.check(
                &format!("initial writes readable from {name}"),
                format!("{correct} of {KEYS}"),
                correct == KEYS,
            )?;
        }
        Ok(())
    }

    /// Returns how many of the initial writes node `i` reads back correctly.
    fn readable(&self, i: usize) -> Result<usize, Failure> {
        let mut redis = self.nodes.redis(i)?;
        let names: Vec<String> = (0..KEYS).map(key).collect();
        let commands: Vec<[&str; 2]> = names.iter().map(|key| ["GET", key]).collect();
        let mut replies = Vec::new();
        for part in commands.chunks(100) {
            replies.extend(redis.pipeline(part).map_err(connection_failure)?);
        }
        Ok(replies
            .iter()
            .enumerate()
            .filter(|(i, reply)| resp::text(reply) == Some(value(*i)))
            .count())
    }

    fn ping(&mut self) -> Result<(), Failure> {
        let mut answers = Vec::new();
        for sent in [3, 5, 7] {
            let response = self.nodes.api(0).query(
                "/v1/ping",
                &PingRequest { value: sent },
                RESPONSE_TIMEOUT,
            )?;
            let pong: Pong = response.read()?;
            answers.push((
                pong.pong == sent + 1,
                format!(
                    "pong {} {} partition {}",
                    pong.pong, pong.node, pong.partition
                ),
            ));
        }
        let passed = answers.iter().all(|(passed, _)| *passed);
        let observations: Vec<String> = answers.into_iter().map(|(_, observed)| observed).collect();
        self.check("ping 3, 5, 7", observations.join("; "), passed)
    }

    fn put_get_delete(&mut self) -> Result<(), Failure> {
        let request = |r, w, text: Option<&str>| KvRequest {
            key: Some("greeting".to_owned()),
            value_base64: text.map(|text| BASE64_STANDARD.encode(text)),
            n: Some(3),
            r,
            w,
            ..KvRequest::default()
        };
        let get = |node: Node| -> Result<GetResponse, Failure> {
            let request = request(Some(2), None, None);
            node.query("/v1/kv/get", &request, RESPONSE_TIMEOUT)?.read()
        };
        let put: PutResponse = self
            .nodes
            .api(0)
            .post(
                "/v1/kv/put",
                &request(None, Some(3), Some("hello")),
                RESPONSE_TIMEOUT,
            )?
            .read()?;
        let stored: BTreeSet<&str> = put
            .replicas
            .iter()
            .filter(|it| it.result == "ok")
            .map(|it| it.node.as_str())
            .collect();
        let observed = stored.iter().copied().collect::<Vec<_>>().join(" ");
        self.check(
            "put at node1, n=3 w=3, stored by",
            observed,
            stored.len() == 3,
        )?;
        let got = get(self.nodes.api(1))?;
        let observed = format!(
            "{:?}, {} replicas",
            got.value.as_deref().unwrap_or("nothing"),
            got.replicas.len()
        );
        self.check(
            "get at node2, n=3 r=2",
            observed,
            got.value.as_deref() == Some("hello") && got.replicas.len() >= 2,
        )?;
        let gone: PutResponse = self
            .nodes
            .api(2)
            .post(
                "/v1/kv/delete",
                &request(None, Some(3), None),
                RESPONSE_TIMEOUT,
            )?
            .read()?;
        self.check(
            "delete at node3, n=3 w=3, replicas",
            gone.replicas.len(),
            gone.ok && gone.replicas.len() == 3,
        )?;
        let got = get(self.nodes.api(0))?;
        self.check(
            "get at node1 after the delete, found",
            got.found,
            !got.found,
        )?;
        let (mut one, mut two) = (self.nodes.redis(0)?, self.nodes.redis(1)?);
        let set = one
            .call(&["SET", "redis", "42"])
            .map_err(connection_failure)?;
        let got = two
            .call(&["GET", "redis"])
            .map(|reply| resp::text(&reply))
            .map_err(connection_failure)?;
        let observed = format!("{:?}", got.as_deref().unwrap_or("nothing"));
        self.check(
            "Redis SET at node1, GET at node2",
            observed,
            set == Reply::OK && got.as_deref() == Some("42"),
        )
    }

    /// Kills a node under load and restarts it. Returns the results of the load.
    fn kill_and_restart(&mut self) -> Result<LoadResults, Failure> {
        let (api, victim) = (self.nodes.api(0), self.nodes.info(VICTIM).name.clone());
        let through: Vec<String> = (0..COUNT)
            .filter(|i| *i != VICTIM)
            .map(|i| self.nodes.info(i).redis.clone())
            .collect();
        let load = Load::start(&through);
        std::thread::sleep(BEFORE);
        let killed = Instant::now();
        self.nodes.kill(VICTIM)?;
        self.check(&format!("{victim} killed"), "SIGKILL", true)?;
        let status: Status = self.poll_until(
            || api.get_json("/v1/status"),
            |status: &Status| status.health != "ok",
        )?;
        let observed = format!(
            "{} after {} ms",
            status.health,
            killed.elapsed().as_millis()
        );
        self.check("health", observed, status.health == "degraded")?;
        std::thread::sleep(DOWN.saturating_sub(killed.elapsed()));
        let hints = api.get_json::<ClusterStatus>("/v1/cluster/status")?.hints;
        self.check(&format!("hints stored for {victim}"), hints, hints > 0)?;
        let took = self.nodes.start(VICTIM)?;
        self.check(
            &format!("{victim} restarted"),
            format!("ready after {} ms", took.as_millis()),
            true,
        )?;
        std::thread::sleep(AFTER);
        let results = load.stop()?;
        self.check_load(&results, killed)?;
        let status = wait::settled(&api, SETTLE_TIMEOUT, self.output)?;
        self.check("hints remaining", status.hints, status.hints == 0)?;
        let health = self
            .poll_until(
                || api.get_json("/v1/status"),
                |status: &Status| status.health == "ok",
            )?
            .health;
        self.check("health", &health, health == "ok")?;
        Ok(results)
    }

    fn check_load(&mut self, results: &LoadResults, killed: Instant) -> Result<(), Failure> {
        let observed = format!("{} writes, {} reads", results.writes, results.reads);
        self.check(
            "requests served under load",
            observed,
            results.writes > 0 && results.reads > 0,
        )?;
        let allowed = killed..killed + DETECTION;
        let (soon, late): (Vec<_>, Vec<_>) = results
            .errors
            .iter()
            .partition(|(begun, _)| allowed.contains(begun));
        let first = late
            .first()
            .map(|(_, error)| format!(", first: {error}"))
            .unwrap_or_default();
        let observed = format!(
            "{} (and {} within {DETECTION:?} of the kill){first}",
            late.len(),
            soon.len()
        );
        self.check("errors", observed, late.is_empty())?;
        let first = results
            .stale
            .first()
            .map(|example| format!(", first: {example}"))
            .unwrap_or_default();
        self.check(
            "reads that missed an acknowledged write",
            format!("{}{first}", results.stale.len()),
            results.stale.is_empty(),
        )
    }

    fn replicas_agree(&mut self, results: &LoadResults) -> Result<(), Failure> {
        let counters: Vec<_> = results.keys.iter().flat_map(|keys| keys.iter()).collect();
        for i in 0..COUNT {
            let mut redis = self.nodes.redis(i)?;
            let mut correct = 0;
            for counter in &counters {
                let current = redis
                    .call(&["GET", &counter.key])
                    .map(|reply| resp::text(&reply))
                    .map_err(connection_failure)?;
                correct += usize::from(
                    current
                        .and_then(|text| text.parse().ok())
                        .is_some_and(|it| counter.allows(it)),
                );
            }
            let description = format!(
                "load keys with the correct value at {}",
                self.nodes.info(i).name
            );
            self.check(
                &description,
                format!("{correct} of {}", counters.len()),
                correct == counters.len(),
            )?;
        }
        let step = (counters.len() / SAMPLE).max(1);
        let sample: Vec<&str> = counters
            .iter()
            .step_by(step)
            .map(|counter| counter.key.as_str())
            .collect();
        let mut redis = self.nodes.redis(VICTIM)?;
        let mut equal = 0;
        let mut first_unequal = String::new();
        for key in &sample {
            let reply = redis
                .call(&["RKV.REPLICAS", key])
                .map_err(connection_failure)?;
            if three_equal_replicas(&reply) {
                equal += 1;
            } else if first_unequal.is_empty() {
                first_unequal = format!(", first: {key} {reply:?}");
            }
        }
        let observed = format!("{equal} of {}{first_unequal}", sample.len());
        self.check(
            "keys with three identical replicas (RKV.REPLICAS)",
            observed,
            equal == sample.len(),
        )?;
        let correct = self.readable(VICTIM)?;
        let description = format!(
            "initial writes readable from {}",
            self.nodes.info(VICTIM).name
        );
        self.check(
            &description,
            format!("{correct} of {KEYS}"),
            correct == KEYS,
        )
    }

    fn stop_nodes(&mut self) -> Result<(), Failure> {
        for i in 0..COUNT {
            let (name, begun) = (self.nodes.info(i).name.clone(), Instant::now());
            let status = self.nodes.stop(i)?;
            let observed = format!("{status} after {} ms", begun.elapsed().as_millis());
            self.check(
                &format!("{name} stopped by SIGTERM"),
                observed,
                status.success(),
            )?;
        }
        Ok(())
    }

    /// Polls `fetch` until `passed` accepts its result. Returns the last result on timeout.
    fn poll_until<T>(
        &self,
        fetch: impl Fn() -> Result<T, Failure>,
        passed: impl Fn(&T) -> bool,
    ) -> Result<T, Failure> {
        self.poll_within(stall_factor::scale(POLL_TIMEOUT), fetch, passed)
    }

    fn poll_within<T>(
        &self,
        timeout: Duration,
        fetch: impl Fn() -> Result<T, Failure>,
        passed: impl Fn(&T) -> bool,
    ) -> Result<T, Failure> {
        let until = Instant::now() + timeout;
        loop {
            let observed = fetch()?;
            if passed(&observed) || Instant::now() >= until {
                return Ok(observed);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn key(i: usize) -> String {
    format!("key{i}")
}

fn value(i: usize) -> String {
    format!("value of {i}")
}

fn connection_failure(error: std::io::Error) -> Failure {
    Failure::internal(format!("lost the Redis connection: {error}"))
}

/// Returns whether an RKV.REPLICAS reply shows three values with the same version and digest on
/// three distinct nodes.
fn three_equal_replicas(reply: &Reply) -> bool {
    let Reply::Array(rows) = reply else {
        return false;
    };
    let mut nodes = BTreeSet::new();
    let mut contents = BTreeSet::new();
    for row in rows {
        let Reply::Array(fields) = row else {
            return false;
        };
        let fields: Vec<String> = fields
            .iter()
            .map(|field| resp::text(field).unwrap_or_default())
            .collect();
        let [node, _, _, _, state, version, digest, ..] = fields.as_slice() else {
            return false;
        };
        nodes.insert(node.clone());
        contents.insert((state.clone(), version.clone(), digest.clone()));
    }
    nodes.len() == COUNT
        && contents.len() == 1
        && contents.iter().all(|(state, ..)| state == "value")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(node: &str, state: &str, version: &str) -> Reply {
        let text = |it: &str| Reply::bulk(it.to_owned());
        let (partition, replica) = (Reply::Integer(3), Reply::Integer(0));
        Reply::Array(vec![
            text(node),
            partition,
            replica,
            text("primary"),
            text(state),
            text(version),
            text("d"),
        ])
    }

    #[test]
    fn replicas_are_equal_only_with_three_values_of_one_version() {
        let same = |rows: &[(&str, &str, &str)]| {
            three_equal_replicas(&Reply::Array(
                rows.iter()
                    .map(|(node, state, version)| row(node, state, version))
                    .collect(),
            ))
        };
        assert!(same(&[
            ("a", "value", "1"),
            ("b", "value", "1"),
            ("c", "value", "1")
        ]));
        assert!(!same(&[
            ("a", "value", "1"),
            ("b", "value", "1"),
            ("c", "value", "2")
        ]));
        assert!(!same(&[("a", "value", "1"), ("b", "value", "1")]));
        assert!(!same(&[
            ("a", "missing", ""),
            ("b", "missing", ""),
            ("c", "missing", "")
        ]));
        assert!(!three_equal_replicas(&Reply::Error("ERR".into())));
    }
}
