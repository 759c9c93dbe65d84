//! Coverage counters: the events that must occur in a large set of runs.
//!
//! A check proves nothing about faults that never happened, so the simulator reports the count of
//! every event, including counts of zero.

use std::collections::BTreeMap;

use rkv_vnode::actor::Step;

use crate::Options;
use crate::world::OVERLAPPING_FAULTS;

/// The number of seeds from which the events of [`none_yet`] must have occurred.
pub const ENOUGH_SEEDS: u64 = 2_000;
/// The same for the events of [`of_scenario`], which are more frequent.
pub const ENOUGH_SCENARIO_SEEDS: u64 = 200;

/// Faults, membership changes and requests.
const EVENTS: [&str; 69] = [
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
    "asked Upgrade",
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
    "batch completed for several replicas",
    "batch of several operations",
    "batch sent as single messages",
    "crash Kill",
    "crash PowerCut",
    "crash Wiped",
    "all clocks stepped",
    "clock corrected",
    "clock wrong at boot",
    "cut both ways",
    "cut one way",
    "inbound links cut",
    "inbound peer port cut",
    "outbound peer port cut",
    "crashed before reporting a batch",
    "disk full",
    "disk rejects writes",
    "disk stalls",
    "outbound links cut",
    "false suspicion",
    "get hedged",
    "left",
    "long absence",
    "old disk",
    "old disk merged",
    "old disk quarantined",
    "message late",
    "message lost",
    "message twice",
    "partitions joined",
    "partitions split",
    "pause",
    "put read after its client gave it up",
    "reaped",
    "ring not saved",
    "slow node",
    "shard split",
    "shards merged",
    "snapshot sent",
    "sync failed",
    "EmptyRestart",
    "empty node started first",
    "expected nodes committed",
    "ForceReplace",
    "OldDisk",
    "Rejoin",
    "Replace",
];

/// The replies to hashes of chunks in anti-entropy.
const CHUNKS: [&str; 3] = ["chunks all differ", "chunks ignored", "chunks skipped"];

/// Forced removals of members.
const REMOVALS: [&str; 2] = ["RemoveDead", "RemoveLive"];

/// Partial and long faults, full stores, blocking commands and scans.
const SERVICE: [&str; 31] = [
    "all stores full",
    "blocked client disconnected",
    "blocked client woken",
    "blocking command ended by a shutdown",
    "blocking command timed out",
    "client disconnected before its command started",
    "command out of memory",
    "cut both ports",
    "cut gossip port",
    "cut peer port",
    "element popped",
    "graceful shutdown",
    "job for a departed worker",
    "lease acquired",
    "local read",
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

/// The events that a long run with `--services` must cover.
pub const SERVICES: [&str; 15] = [
    "graceful restart",
    "late join",
    "left",
    "partitions split",
    "partitions joined",
    "network partition",
    "crash PowerCut",
    "single link cut",
    "timer aborted its node",
    "handler stalled",
    "executed Defer",
    "executed Fire",
    "executed IncrementOnce",
    "executed Receive",
    "executed SloppyInsert",
];

/// The events that a sweep with `--raft-services` must cover.
pub const RAFT_SERVICES: [&str; 5] = [
    "bank call done",
    "bank call repeated",
    "messages accepted",
    "messages not accepted",
    "raft handler stalled",
];

/// The events that a sweep with `--sites` must cover, in place of all others.
pub const SITES: [&str; 18] = [
    "base after a gap",
    "clock jump",
    "clocks of a site stepped",
    "crash PowerCut",
    "crash Wiped",
    "cut both ways",
    "flush",
    "fork discarded",
    "fork merged",
    "link cut",
    "long absence",
    "node rolled back",
    "partitions split",
    "reaped",
    "restore",
    "switchover",
    "transfer ownership",
    "watch restarted",
];

/// The further events of such a sweep with `--comparisons`.
pub const COMPARISONS: [&str; 6] = [
    "entries repaired after a forced recovery",
    "key returned",
    "lost entries repaired",
    "node cloned",
    "site cloned",
    "site recovered by force",
];

/// The events of runs with storage faults.
pub const STORAGE: [&str; 15] = [
    "corrupt applied entry",
    "corrupt dead entry",
    "corrupt live entry",
    "crash during a repair",
    "damage on two nodes",
    "store beyond repair",
    "corrupt Raft state",
    "corrupt metadata",
    "corrupt vnode",
    "corruption found by a read",
    "corruption found by a scrub",
    "hole in the WAL",
    "restart after a storage fault",
    "sole copy refused to start",
    "sync lost writes",
];

/// The kinds of transfer.
pub const TRANSFERS: [&str; 6] = [
    "transfer ownership",
    "transfer ownership resumed",
    "transfer hinted",
    "transfer repair",
    "transfer catching up",
    "transfer old replica",
];

/// The effects before which a ring driver must have crashed.
const RING_DRIVER_EFFECTS: [&str; 12] = [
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

/// Returns the counter name for acknowledged writes that overlapped the fault `what`.
pub fn written_amid(what: &str) -> String {
    format!("written during {what}")
}

/// Returns the counter name for crashes in this step of a transfer.
pub fn death_amid(step: Step) -> String {
    format!("crashed during {step:?}")
}

/// Returns the counter name for crashes of a ring driver before the effect `what`.
pub fn death_before(what: &str) -> String {
    format!("crashed before {what}")
}

/// Returns the events that a sweep of runs like `run` must cover beside those of [`none_yet`], or
/// with services or sites in place of them.
pub fn of_scenario(run: &Options) -> Vec<&'static str> {
    if run.services.is_some() {
        SERVICES.into()
    } else if run.raft_services {
        RAFT_SERVICES.into()
    } else if run.sites && run.comparisons {
        [&SITES[..], &COMPARISONS].concat()
    } else if run.sites {
        SITES.into()
    } else if run.storage_faults {
        STORAGE.into()
    } else {
        Vec::new()
    }
}

/// Returns a counter at zero for every event that must occur in runs of a single cluster.
pub fn none_yet() -> BTreeMap<String, u64> {
    let named = EVENTS.into_iter().chain(REMOVALS).chain(TRANSFERS);
    let named = named.chain(SERVICE).chain(CHUNKS);
    let deaths = Step::ALL.into_iter().map(death_amid);
    let keepers = RING_DRIVER_EFFECTS.into_iter().map(death_before);
    let amid = OVERLAPPING_FAULTS.into_iter().map(written_amid);
    let all = named.map(str::to_owned).chain(deaths);
    all.chain(keepers)
        .chain(amid)
        .map(|what| (what, 0))
        .collect()
}
