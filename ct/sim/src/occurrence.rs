//! Counts what occurred in many simulated runs, and lists what must have occurred.
//!
//! A check proves nothing about faults that never happened, so a run reports how often each occurred, also those that never
//! did.

use std::collections::BTreeMap;

use rkv_vnode::actor::Step;

use crate::world::AMID;

/// From how many lives on all of it must have occurred.
pub const ENOUGH_SEEDS: u64 = 2_000;

/// Faults, upheavals and requests.
const DEEDS: [&str; 56] = [
    "asked Cancel",
    "asked Clear",
    "asked Commit",
    "asked Down",
    "asked Handoff",
    "asked Join",
    "asked Leave",
    "asked Remove",
    "asked Replace",
    "asked Resize",
    "asked Weight",
    "asked for shards",
    "asked to create a keyspace",
    "asked to drop a keyspace",
    "asked to merge",
    "asked to split",
    "clock drift",
    "clock jump",
    "command done",
    "command unknown",
    "command without leader",
    "copies told together",
    "crash Kill",
    "crash PowerCut",
    "crash Wiped",
    "cut both ways",
    "cut one way",
    "deaf",
    "died before telling what landed",
    "disk full",
    "disk refuses",
    "disk stalls",
    "dumb",
    "false suspicion",
    "get hedged",
    "left",
    "long absence",
    "old disk",
    "old disk merged",
    "old disk set aside",
    "message late",
    "message lost",
    "message twice",
    "partitions joined",
    "partitions split",
    "pause",
    "reaped",
    "ring not saved",
    "shard split",
    "shards merged",
    "state sent",
    "sync failed",
    "ForceReplace",
    "OldDisk",
    "Rejoin",
    "Replace",
];

/// The same, of members that go by force.
const REMOVALS: [&str; 2] = ["RemoveDead", "RemoveLive"];

/// Partial and long faults, full stores, blocking commands and scans.
const SERVICE: [&str; 25] = [
    "all stores full",
    "blocked client disconnected",
    "blocking command timed out",
    "command out of memory",
    "cut both ports",
    "cut gossip port",
    "cut peer port",
    "element popped",
    "lease acquired",
    "link throttled",
    "long crash",
    "long cut of one pair",
    "long isolation",
    "long pause",
    "long throttle",
    "message queued",
    "node not ready",
    "one store full",
    "outage of a sleeping group",
    "quorum scan completed",
    "read at a deposed leader",
    "scan page repeated",
    "send queue overflowed",
    "strong scan completed",
    "xread $ woken",
];

/// Transfers, by what flowed in them.
pub const TRANSFERS: [&str; 6] = [
    "transfer ownership",
    "transfer ownership resumed",
    "transfer hinted",
    "transfer repair",
    "transfer catching up",
    "transfer old copy",
];

/// What a keeper was about to do when it died.
const KEEPERS: [&str; 12] = [
    "Prepare",
    "Promise",
    "Accept",
    "Accepted",
    "Chosen",
    "RingIs",
    "Report",
    "saving a promise",
    "saving a proposal",
    "saving a ring",
    "saving a request to join",
    "adopt",
];

/// The name by which writes are counted that were acknowledged while this was wrong.
pub fn written_amid(what: &str) -> String {
    format!("written amid {what}")
}

/// The name by which a death is counted that came in this step of a transfer.
pub fn death_amid(step: Step) -> String {
    format!("died amid {step:?}")
}

/// The name by which a keeper's death is counted.
pub fn death_before(what: &str) -> String {
    format!("died before {what}")
}

/// Everything that must occur, at 0 each.
pub fn none_yet() -> BTreeMap<String, u64> {
    let named = DEEDS.into_iter().chain(REMOVALS).chain(TRANSFERS);
    let named = named.chain(SERVICE);
    let deaths = Step::ALL.into_iter().map(death_amid);
    let keepers = KEEPERS.into_iter().map(death_before);
    let amid = AMID.into_iter().map(written_amid);
    let all = named.map(str::to_owned).chain(deaths);
    all.chain(keepers)
        .chain(amid)
        .map(|what| (what, 0))
        .collect()
}
