//! The cluster from which each case starts.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::dataset::{Dataset, QUORUM, Round, SHARDED, STRONG};
use super::fault::{Damage, Target};
use super::{Case, Mode, files, operator};
use crate::processes::{Node, Processes};
use crate::{pending_unless, transient};

/// The Raft keyspaces of the dataset.
pub(super) const RAFT_KEYSPACES: [&str; 2] = [STRONG, SHARDED];

const SHARDS: usize = 3;

/// A cluster, and a copy of its data directories to which it can be reset.
pub(super) struct Fixture {
    pub(super) cluster: Processes,
    /// The data in the copy.
    dataset: Dataset,
    /// The tables of each node that the full compaction wrote, relative to its data directory.
    bottom_tables: Vec<BTreeSet<PathBuf>>,
}

fn template_of(node: &Node) -> PathBuf {
    node.data().with_extension("template")
}

impl Fixture {
    /// Writes the rounds that are in tables, stops the nodes and copies their directories.
    pub(super) fn build(mode: Mode) -> Result<Fixture> {
        let mut cluster = operator::start_cluster(mode.node_count(), Vec::new())?;
        let (first, shards) = (&cluster.nodes[0], format!("shards={SHARDS}..{SHARDS}"));
        let properties = ["rule=strong", &shards, "cooldown_s=1"];
        first.cli(&[&["keyspace", "create", SHARDED], &properties[..]].concat())?;
        first.cli(&[
            "keyspace",
            "set",
            QUORUM,
            "counters=true",
            "collections=true",
        ])?;
        cluster.settle()?;

        let mut dataset = Dataset::new();
        dataset.write(Round::Compacted, &mut first.redis()?)?;
        transient::retry(|| {
            let count = operator::groups(first, SHARDED)?.len();
            pending_unless!(count == SHARDS, "{SHARDED} has {count} shards");
            Ok(())
        })?;
        await_replicated(&cluster, &dataset)?;
        let mut bottom_tables = Vec::new();
        for node in &cluster.nodes {
            operator::compact(node)?;
            let tables = files::list(&node.data().join(files::TABLES))?;
            let relative = |table: &PathBuf| Ok(table.strip_prefix(node.data())?.to_owned());
            bottom_tables.push(tables.iter().map(relative).collect::<Result<_>>()?);
        }

        dataset.write(Round::Flushed, &mut first.redis()?)?;
        await_replicated(&cluster, &dataset)?;
        for node in &mut cluster.nodes {
            ensure!(node.stop()?.success(), "{} did not stop cleanly", node.name);
            files::copy(node.data(), &template_of(node))?;
        }
        Ok(Fixture {
            cluster,
            dataset,
            bottom_tables,
        })
    }

    /// Starts the nodes on fresh copies of their directories, and writes [`Round::Recent`]. Returns
    /// the data.
    pub(super) fn reset(&mut self) -> Result<Dataset> {
        for node in &mut self.cluster.nodes {
            node.kill()?;
        }
        for node in &mut self.cluster.nodes {
            if node.data().exists() {
                node.wipe()?;
            }
            fs::write(node.log(), "")?;
            files::copy(&template_of(node), node.data())?;
            node.start()?;
        }
        operator::await_healthy(&self.cluster.nodes, &[])?;
        let mut dataset = self.dataset.clone();
        dataset.write(Round::Recent, &mut self.cluster.nodes[0].redis()?)?;
        await_replicated(&self.cluster, &dataset).context("before the damage")?;
        Ok(dataset)
    }

    /// Stops or kills the node at `index`, and injects the case's fault.
    pub(super) fn stop_and_damage(&mut self, index: usize, case: &mut Case) -> Result<Damage> {
        let node = &mut self.cluster.nodes[index];
        // A clean stop flushes the WAL, and turns its segment into a spare.
        let is_killed = match case.cell.target {
            Target::WalSegment => true,
            Target::WalSpare => false,
            _ => case.rng.chance(500),
        };
        if is_killed {
            node.kill()?;
        } else {
            ensure!(node.stop()?.success(), "{} did not stop cleanly", node.name);
        }
        let stop = if is_killed { "killed" } else { "stopped" };
        case.steps.push(format!("{} {stop}", node.name));
        let damage = (case.cell).inject(node.data(), &self.bottom_tables[index], &mut case.rng)?;
        case.steps.push(damage.description.clone());
        case.damage = Some(damage.clone());
        Ok(damage)
    }
}

/// Waits until every node has all writes.
fn await_replicated(cluster: &Processes, dataset: &Dataset) -> Result<()> {
    if cluster.nodes.len() == 1 {
        return Ok(());
    }
    operator::await_healthy(&cluster.nodes, &RAFT_KEYSPACES)?;
    operator::await_equal_replicas(&cluster.nodes[0], &dataset.stable_quorum_keys())
}
