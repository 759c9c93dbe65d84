//! Reads this node's status for the history. It uses only published counters and snapshots, so it
//! sends no message and does not wake an idle Raft group.

use std::collections::BTreeMap;
use std::time::Duration;

use rkv_ring::keyspace::group_number;
use rkv_server::process;
use rkv_vnode::View;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::events::{Leadership, Observation};
use super::sample::Reading;
use crate::Http;

/// Timeout for the store's size.
const SIZE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns how far this node's clock must be advanced to agree with its peers'.
pub(crate) fn clock_correction_ms(http: &Http) -> i64 {
    -http.node_core.clock().ahead_ms()
}

/// Returns the cluster's Unix time in milliseconds.
pub(crate) fn cluster_time_ms(http: &Http) -> u64 {
    let wall_ms = http.node_core.wall_ms();
    wall_ms.saturating_add_signed(clock_correction_ms(http))
}

/// Reads the counters and gauges.
#[derive(Default)]
pub(crate) struct Meter {
    /// The query for the store's size. It waits for the disk, so it runs on a thread of its own,
    /// and no other starts before it has ended.
    size_query: Option<JoinHandle<Option<u64>>>,
}

impl Meter {
    pub(crate) async fn read(&mut self, http: &Http) -> Reading {
        Reading {
            now_ms: http.node_core.now_ms(),
            requests: http.node_core.coordinator().counters().read(),
            cpu_seconds: process::cpu_seconds().map(|(user, system)| user + system),
            memory_bytes: process::resident_bytes(),
            connections: http.parts.redis.read().open,
            data_bytes: self.data_bytes(http).await,
        }
    }

    async fn data_bytes(&mut self, http: &Http) -> Option<u64> {
        if self.size_query.as_ref().is_some_and(|it| !it.is_finished()) {
            return None;
        }
        let store = http.node_core.host().store().clone();
        let query = self.size_query.insert(spawn_blocking(move || {
            let stats = store.stats();
            // A custom engine that does not know its size reports 0 bytes and no entries.
            (stats.bytes > 0 || stats.entries.is_some()).then_some(stats.bytes)
        }));
        timeout(SIZE_TIMEOUT, query).await.ok()?.ok()?
    }
}

/// Reads the status from which events are derived.
pub(crate) fn observation(http: &Http) -> Observation {
    let view = http.node_core.view();
    let ring = view.ring();
    let members = ring.members.iter();
    let keyspaces = ring.keyspaces.all();
    let keyspaces = keyspaces.filter(|it| rkv_ring::quorum_log::source_of(&it.1.name).is_none());
    let keyspaces = keyspaces.map(|(number, keyspace)| {
        let shards = keyspace.shards(number);
        let existing = shards.iter().filter(|shard| !shard.is_expected);
        (keyspace.name.clone(), existing.count())
    });
    let alarms = http.node_core.host().alarms().active().into_iter();
    Observation {
        cluster: ring.cluster,
        members: members
            .map(|(node, member)| (node.clone(), (member.status, view.known(node))))
            .collect(),
        has_handoffs: !ring.moves.is_empty(),
        keyspaces: keyspaces.collect(),
        leaders: leaders(http, &view),
        alarms: alarms.map(|alarm| (alarm.cause, alarm.what)).collect(),
    }
}

/// Returns the leaders of the shards with a local replica, if the leader is this node or runs a
/// version that records no events.
fn leaders(http: &Http, view: &View) -> BTreeMap<(String, u16), Leadership> {
    let Some((strong, peers)) = http
        .parts
        .strong
        .as_ref()
        .zip(http.parts.telemetry.as_ref())
    else {
        return BTreeMap::new();
    };
    let keyspaces = view.ring().keyspaces.all();
    let names: BTreeMap<u64, &String> = keyspaces
        .map(|(number, keyspace)| (group_number(number), &keyspace.name))
        .collect();
    let leaders = strong.reports().into_iter().filter_map(|report| {
        let (_, name) = names.range(..=report.group.number).next_back()?;
        let first_slot = report.slots.0;
        let leadership = if report.led.is_some() {
            let (node, term) = (view.me().clone(), report.raft.map(|raft| raft.term));
            Leadership { node, term }
        } else {
            let node = strong.presumed_leader(name, first_slot)?;
            let is_older = node != *view.me() && view.is_up(&node) && !peers.is_supported_by(&node);
            is_older.then_some(Leadership { node, term: None })?
        };
        Some((((*name).clone(), first_slot), leadership))
    });
    leaders.collect()
}
