//! A cluster that runs the test handlers, and its planned changes.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{DEFAULT_TIMEOUT, NodeOptions, Processes, eventually};
use serde_json::{Map, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::rolling::restart;

/// The name under which `rkv-example-node` runs the counters and the recorder.
pub(super) const PROGRAM: &str = "actors";
/// Like [`PROGRAM`], but timers and messages stay pending.
pub(super) const BUSY_PROGRAM: &str = "busy-actors";
/// Runs the recorder and the example `bank` on Raft.
pub(super) const RAFT_PROGRAM: &str = "raft-actors";
/// Runs that bank on the ring.
pub(super) const RING_BANK_PROGRAM: &str = "ring-bank";
/// Runs counters as a service on the ring, a service on Raft, and both kinds of state machine.
pub(super) const ALL_KINDS_PROGRAM: &str = "all-kinds";
/// The delay of a link in each direction.
const LINK_DELAY_MS: u64 = 10;

pub(super) struct ActorCluster {
    pub(super) runtime: Runtime,
    pub(super) processes: Processes,
    programs: TempDir,
}

impl ActorCluster {
    /// Starts and joins three nodes on disk, with eight partitions.
    pub(super) fn start(program: &str) -> Result<ActorCluster> {
        ActorCluster::start_with(program, 3, &[])
    }

    /// Like [`ActorCluster::start`], with this number of nodes and these environment variables.
    pub(super) fn start_with(
        program: &str,
        nodes: usize,
        environment: &[(&str, &str)],
    ) -> Result<ActorCluster> {
        let programs = tempfile::tempdir()?;
        let environment = environment.iter().chain(&[("RKV_RING__PARTITIONS", "8")]);
        for name in [
            PROGRAM,
            BUSY_PROGRAM,
            RAFT_PROGRAM,
            RING_BANK_PROGRAM,
            ALL_KINDS_PROGRAM,
        ] {
            let link = programs.path().join(name);
            std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rkv-example-node"), link)?;
        }
        let options = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            environment: environment
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
            faults: true,
            binary: Some(programs.path().join(program)),
            ..NodeOptions::default()
        };
        let processes = Processes::start_shaped(nodes, options)?;
        if nodes > 1 {
            processes.join()?;
        }
        Ok(ActorCluster {
            runtime: Runtime::new()?,
            processes,
            programs,
        })
    }

    pub(super) fn program(&self, name: &str) -> PathBuf {
        self.programs.path().join(name)
    }

    pub(super) fn connect(&self) -> Result<Client> {
        let seeds = self.processes.nodes.iter().map(|node| node.peer_address());
        let builder = Client::builder().seeds(seeds).timeout(DEFAULT_TIMEOUT);
        Ok(self.runtime.block_on(builder.build())?)
    }

    /// Delays all links. A node forgets its delays when it restarts.
    pub(super) fn delay_links(&self) -> Result<()> {
        let mut delays = Map::new();
        // One end of a link delays both directions.
        for node in &self.processes.nodes {
            node.set_faults(&json!({ "delay_ms": delays }))?;
            delays.insert(node.name.clone(), LINK_DELAY_MS.into());
        }
        Ok(())
    }

    pub(super) fn restart_one_by_one(&mut self) -> Result<()> {
        for index in 0..self.processes.nodes.len() {
            restart(&mut self.processes, index, None)?;
            self.delay_links()?;
        }
        self.processes.settle()
    }

    pub(super) fn join(&mut self, name: &str) -> Result<()> {
        let node = self.processes.another(name)?;
        node.cli(&["cluster", "join", &self.processes.nodes[0].peer_address()])?;
        self.processes.nodes.push(node);
        self.delay_links()?;
        self.commit()
    }

    pub(super) fn resize(&self, partitions: u16) -> Result<()> {
        let node = &self.processes.nodes[0];
        node.cli(&["cluster", "resize", &partitions.to_string()])?;
        self.commit()?;
        ensure!(node.cli(&["cluster", "ring"])?["partitions"] == partitions);
        Ok(())
    }

    /// Lets the oldest node leave, and waits until it has exited.
    pub(super) fn remove_oldest(&mut self) -> Result<()> {
        let mut leaver = self.processes.nodes.remove(0);
        self.processes.nodes[0].cli(&["cluster", "leave", &leaver.name])?;
        self.commit()?;
        eventually("the node that left to exit", || leaver.ended().is_some())
    }

    fn commit(&self) -> Result<()> {
        let node = &self.processes.nodes[0];
        let plan = node.cli(&["cluster", "plan"])?;
        let id = plan["plan"].as_str().context("no plan is staged")?;
        node.cli(&["cluster", "commit", "--plan", id])?;
        self.processes.settle()
    }
}
