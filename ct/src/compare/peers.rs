//! Starts Valkey and Kvrocks, alone or with replicas.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::table::Line;
use crate::processes::{Redis, eventually};
use crate::replies::server::RedisServer;

/// A disk-based or persistent server that speaks the Redis protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Valkey,
    Kvrocks,
}

impl Peer {
    pub(super) fn program(self) -> &'static str {
        match self {
            Peer::Valkey => "valkey-server",
            Peer::Kvrocks => "kvrocks",
        }
    }

    pub(super) fn is_installed(self) -> bool {
        let version = Command::new(self.program()).arg("--version").output();
        version.is_ok_and(|output| output.status.success())
    }

    /// Returns a [`Line::Skipped`] if the server is not installed.
    pub(super) fn missing(self, case: u8) -> Option<Vec<Line>> {
        let why = format!("{} is not installed", self.program());
        (!self.is_installed()).then(|| vec![Line::Skipped { case, why }])
    }

    /// Starts a primary and its replicas, and returns them in this order. If `syncs` is set, each
    /// syncs a write before it acknowledges it.
    pub(super) fn start(self, syncs: bool, replicas: usize) -> Result<Vec<RedisServer>> {
        let mut servers = vec![self.start_one(syncs, &[])?];
        let primary = servers[0].port.to_string();
        for _ in 0..replicas {
            let replica = self.start_one(syncs, &[])?;
            let mut redis = Redis::connect(replica.port)?;
            redis.call(&["SLAVEOF", "127.0.0.1", &primary])?;
            eventually("the replica has synchronised", || {
                let info = redis.call(&["INFO", "replication"]);
                info.is_ok_and(|it| it.text().contains("master_link_status:up"))
            })?;
            servers.push(replica);
        }
        Ok(servers)
    }

    /// Starts one server with further command-line options.
    pub(super) fn start_one(self, syncs: bool, further: &[&str]) -> Result<RedisServer> {
        let program = Path::new(self.program());
        match self {
            Peer::Valkey => {
                let policy = if syncs { "always" } else { "everysec" };
                let options = ["--appendonly", "yes", "--appendfsync", policy];
                RedisServer::start_program(program, &[&options, further].concat())
            }
            Peer::Kvrocks => {
                let syncs = if syncs { "yes" } else { "no" };
                let options = ["--rocksdb.write_options.sync", syncs];
                RedisServer::start_plain(program, &[&options, further].concat())
            }
        }
    }
}
