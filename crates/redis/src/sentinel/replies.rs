//! Formats the topology as the replies and events of Redis Sentinel.

use std::fmt::Write as _;

use rkv_resp::Reply;

use super::failover::FAILOVER_TIMEOUT;
use super::master::{Announcement, Topology};
use super::subscriptions::Message;
use crate::net::address::split;
use crate::replication::table::ListedReplica;
use rkv_resp::REDIS_VERSION;

/// The time after which a hung master is replaced, with the default timeouts.
const DOWN_AFTER_MS: u64 = 2_000;

/// SENTINEL GET-MASTER-ADDR-BY-NAME
pub(super) fn master_address(topology: &Topology) -> Reply {
    match topology.master.as_ref().filter(|_| topology.is_master_up) {
        Some(master) => {
            let (host, port) = split(&master.redis);
            Reply::bulks([host, port.to_string()])
        }
        // Predis tries the next Sentinel only after this error code.
        None => Reply::error("IDONTKNOW no master is known at the moment; try again"),
    }
}

/// The record of SENTINEL MASTER and MASTERS. Without a live master it is flagged as down, since
/// redis-py does not handle an error here. `local_address` stands in if there has never been a
/// master.
pub(super) fn master(
    name: &str,
    topology: &Topology,
    local_address: &str,
    replicas: usize,
) -> Reply {
    let master = topology.master.as_ref();
    let (address, run_id) = master.map_or((local_address, ""), |it| (&it.redis, &it.run_id));
    let flags = match topology.is_master_up {
        true => "master",
        false => "master,s_down",
    };
    let (_, term) = master.and_then(|it| it.leadership).unwrap_or_default();
    let others = topology.sentinels.len();
    let details = [
        ("role-reported", "master".to_owned()),
        ("config-epoch", term.to_string()),
        ("num-slaves", replicas.to_string()),
        ("num-other-sentinels", others.to_string()),
        ("quorum", quorum(topology).to_string()),
        ("down-after-milliseconds", DOWN_AFTER_MS.to_string()),
        ("failover-timeout", FAILOVER_TIMEOUT.as_millis().to_string()),
        ("parallel-syncs", "1".to_owned()),
    ];
    record([name, address, run_id, flags], details)
}

/// SENTINEL REPLICAS
pub(super) fn replicas(topology: &Topology, replicas: &[ListedReplica]) -> Reply {
    let (host, port) = split(topology.master.as_ref().map_or("", |it| &it.redis));
    let link_status = if topology.is_master_up { "ok" } else { "err" };
    let replica = |it: &ListedReplica| {
        let details = [
            ("role-reported", "slave".to_owned()),
            ("master-link-status", link_status.to_owned()),
            ("master-host", host.clone()),
            ("master-port", port.to_string()),
            ("slave-priority", "100".to_owned()),
            ("slave-repl-offset", it.offset.to_string()),
            ("replica-announced", "1".to_owned()),
        ];
        record([&it.address, &it.address, &it.run_id, "slave"], details)
    };
    Reply::Array(replicas.iter().map(replica).collect())
}

/// SENTINEL SENTINELS
pub(super) fn sentinels(topology: &Topology) -> Reply {
    let sentinel =
        |it: &Announcement| record([&it.run_id, &it.sentinel, &it.run_id, "sentinel"], []);
    Reply::Array(topology.sentinels.iter().map(sentinel).collect())
}

/// Returns a record. The order of the first five fields matters: Predis reads them by position.
fn record<const N: usize>(
    [name, address, run_id, flags]: [&str; 4],
    details: [(&'static str, String); N],
) -> Reply {
    let (host, port) = split(address);
    let fields = [
        ("name", name.to_owned()),
        ("ip", host),
        ("port", port.to_string()),
        ("runid", run_id.to_owned()),
        ("flags", flags.to_owned()),
    ];
    let pair = |(name, value)| (Reply::bulk(name), Reply::bulk(value));
    Reply::Map(fields.into_iter().chain(details).map(pair).collect())
}

/// Returns a majority of the listed Sentinels and this one.
fn quorum(topology: &Topology) -> usize {
    topology.sentinels.len().div_ceil(2) + 1
}

/// SENTINEL CKQUORUM
pub(super) fn check_quorum(topology: &Topology) -> Reply {
    let usable = topology.sentinels.len() + 1;
    match topology.is_master_up {
        true => Reply::simple(format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        )),
        false => Reply::error(format!(
            "NOQUORUM {usable} usable Sentinels. No master is known at the moment"
        )),
    }
}

/// The facts about this process that INFO reports.
pub(super) struct Process<'a> {
    pub(super) run_id: &'a str,
    pub(super) port: u16,
    pub(super) uptime_s: u64,
}

/// INFO, with the sections for which `is_requested` returns true.
pub(super) fn info(
    process: &Process<'_>,
    names: &[String],
    topology: &Topology,
    replicas: usize,
    is_requested: impl Fn(&str) -> bool,
) -> Reply {
    let mut sections = Vec::new();
    if is_requested("server") {
        sections.push(format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nprocess_id:{}\r\n\
             run_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{}\r\n",
            std::process::id(),
            process.run_id,
            process.port,
            process.uptime_s,
        ));
    }
    if is_requested("sentinel") {
        let mut text = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n",
            names.len()
        );
        let status = if topology.is_master_up { "ok" } else { "sdown" };
        let (host, port) = split(topology.master.as_ref().map_or("", |it| &it.redis));
        let sentinels = topology.sentinels.len() + 1;
        for (number, name) in names.iter().enumerate() {
            // Writing to a String cannot fail.
            let _ = write!(
                text,
                "master{number}:name={name},status={status},address={host}:{port},\
                 slaves={replicas},sentinels={sentinels}\r\n"
            );
        }
        sections.push(text);
    }
    Reply::Verbatim(sections.join("\r\n").into())
}

/// The channel that announces a new master.
pub(super) const SWITCH_MASTER: &str = "+switch-master";

/// Returns the events for a change of the master. `+sdown` is sent even for a planned change,
/// because node-redis does not subscribe to `+switch-master`.
pub(super) fn switch_events(names: &[String], from: &str, to: &str) -> Vec<Message> {
    let (from, to) = (spaced(from), spaced(to));
    let events = names.iter().flat_map(|name| {
        [
            ("+sdown", format!("master {name} {from}").into()),
            (SWITCH_MASTER, format!("{name} {from} {to}").into()),
        ]
    });
    events.collect()
}

/// Returns the events for a new Sentinel. They name the master, so there are none without one.
pub(super) fn sentinel_events(
    names: &[String],
    added: &Announcement,
    topology: &Topology,
) -> Vec<Message> {
    let Some(master) = &topology.master else {
        return Vec::new();
    };
    let (id, address, master) = (
        &added.run_id,
        spaced(&added.sentinel),
        spaced(&master.redis),
    );
    let event = |name| {
        let text = format!("sentinel {id} {address} @ {name} {master}");
        ("+sentinel", text.into())
    };
    names.iter().map(event).collect()
}

/// Formats `host:port` as `host port`.
fn spaced(address: &str) -> String {
    let (host, port) = split(address);
    format!("{host} {port}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::master::tests::announcement;

    fn first_fields(record: Reply) -> Vec<(Reply, Reply)> {
        let Reply::Map(fields) = record else {
            panic!("{record:?} is not a map");
        };
        fields[..5].to_vec()
    }

    #[test]
    fn master_that_is_down_is_flagged_in_records_and_has_no_address() {
        let mut topology = Topology {
            master: Some(announcement("[::1]", Some((1, 7)))),
            is_master_up: true,
            sentinels: Vec::new(),
        };
        let expected = |flags| {
            let names = ["name", "ip", "port", "runid", "flags"].map(Reply::bulk);
            let values = ["m", "::1", "6379", "id-[::1]", flags].map(Reply::bulk);
            Vec::from_iter(names.into_iter().zip(values))
        };
        assert_eq!(
            first_fields(master("m", &topology, "", 0)),
            expected("master")
        );
        assert_eq!(master_address(&topology), Reply::bulks(["::1", "6379"]));

        topology.is_master_up = false;
        let record = master("m", &topology, "", 0);
        assert_eq!(first_fields(record), expected("master,s_down"));
        let address = master_address(&topology);
        assert!(matches!(address, Reply::Error(text) if text.starts_with("IDONTKNOW ")));
        assert!(matches!(check_quorum(&topology), Reply::Error(_)));
    }
}
