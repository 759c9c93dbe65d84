//! The subcommands and flags of `rkv cluster`, and their dispatch.

use std::time::Duration;

use clap::Subcommand;
use rkv_api::documents::HandoffRequest;

use crate::admin::{cluster, databases, join, maintenance, repair, scrub, show, wait};
use crate::failure::Failure;
use crate::{Global, Outcome};

/// The end of `rkv cluster --help`.
pub(super) const HELP: &str = "\
A change is staged first. Review it with `plan`, apply it with `commit`, and then `wait`.

To stage a change:
  Add a node           On the new node: rkv cluster join MEMBER
  Retire a node        rkv cluster leave NODE
  Drop a dead node     rkv cluster remove NODE
  Replace a dead node  Join the new node, then: rkv cluster replace DEAD NEW --force

To upgrade, restart one node at a time with the new program, each after `can-stop NODE` succeeds.
Once you no longer need to downgrade, run `upgrade`.";

/// The subcommands of `rkv cluster`.
#[derive(Debug, Subcommand)]
pub(super) enum Cluster {
    /// Join the contacted node to the cluster of MEMBER (staged until commit)
    #[command(after_help = "\
Run this on the new node, or point --node at it. The commit merges its keys of `default` into the
cluster, where they replace older values. It must have no keys in other keyspaces. To discard its
keys, start it on an empty node.data_dir.

Examples:
  rkv cluster join 10.0.0.1                Uses the default peer port, 7379
  rkv cluster join http://10.0.0.1:8098    Asks the member for its peer address
  rkv --node http://127.0.0.1:8298 cluster join 127.0.0.1:8199")]
    Join {
        /// Host, peer address or HTTP address of a member of that cluster
        member: String,
    },
    /// Hand off a node's data and remove it from the cluster (staged until commit)
    Leave {
        /// Name of the leaving node [default: the contacted node]
        #[arg(value_name = "NODE")]
        name: Option<String>,
    },
    /// Force-remove a node without handoff (staged until commit)
    ///
    /// The node's replicas are discarded and rebuilt from the other nodes.
    Remove {
        /// Name of the node to remove
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Transfer all replicas of OLD to the joining node NEW (staged until commit)
    #[command(after_help = "\
Example:
  rkv --node http://127.0.0.1:8498 cluster join 127.0.0.1:8199
  rkv cluster replace node2 node4")]
    Replace {
        /// Name of the node to replace
        old: String,
        /// Name of the replacement, whose join must be staged but not yet committed
        new: String,
        /// Skip handoff because OLD is lost, and rebuild NEW from the surviving replicas
        #[arg(long)]
        force: bool,
    },
    /// Mark an unreachable node as down, effective immediately
    ///
    /// Until the node rejoins, it has no vote and the cluster does not wait for it.
    Down {
        /// Name of the node to mark as down
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Change a node's share of the replicas (staged until commit)
    #[command(
        after_help = "Example:\n  rkv cluster weight node1 2.0      Twice the share of a node with weight 1"
    )]
    Weight {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
        /// Positive weight, relative to the other nodes; nodes start with 1.0 unless configured
        #[arg(value_name = "W")]
        weight: f64,
    },
    /// Assign a node to a failure domain (staged until commit)
    ///
    /// The replicas of each partition are spread across zones.
    #[command(after_help = "Example:\n  rkv cluster zone node1 rack-a")]
    Zone {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
        /// Name of the zone, such as a rack
        #[arg(required_unless_present = "none", conflicts_with = "none")]
        zone: Option<String>,
        /// Clear the zone; all nodes without one count as a single zone
        #[arg(long)]
        none: bool,
    },
    /// Choose whether zones or weights decide the placement (staged until commit)
    ///
    /// With `zones`, the replicas of each partition are spread evenly over the zones, even if the
    /// nodes of a small zone then hold more than their share. Three replicas in at least three
    /// zones survive the loss of any zone. With `balanced`, each node holds its weighted share.
    ///
    /// Commit the current rule again to restore it after cancelled transfers, or after a commit
    /// while a member was marked as down.
    #[command(after_help = "Example:\n  rkv cluster placement zones")]
    Placement {
        /// Placement rule
        #[arg(value_parser = ["zones", "balanced"])]
        rule: String,
    },
    /// Change the number of partitions (staged until commit)
    ///
    /// More partitions spread evenly over more nodes; use at least four per node. To grow the ring,
    /// partitions are split in place and then rebalanced. To shrink it, partitions are first moved
    /// to the same nodes and then merged.
    #[command(after_help = "Example:\n  rkv cluster resize 256")]
    Resize {
        /// New number of partitions: a power of two from 8 to 16384
        partitions: u16,
    },
    /// Recover from the permanent loss of a majority of the nodes
    ///
    /// The contacted node continues without the lost nodes, and other survivors follow
    /// automatically. If a lost node turns out to be alive, it hands off its data and exits. Raft
    /// keyspaces that lost a majority of their replicas continue from the most up-to-date one.
    ///
    /// If --without is omitted, only Raft keyspaces are recovered; use this after nodes have
    /// restarted with empty stores. Nothing changes unless --accept-data-loss is given.
    #[command(after_help = "\
Example:
  rkv cluster recover --without node2 node3                      Report what may be lost
  rkv cluster recover --without node2 node3 --accept-data-loss")]
    Recover {
        /// Names of the permanently lost nodes
        #[arg(long, value_name = "NODE", num_args = 1..)]
        without: Vec<String>,
        /// Perform the recovery, losing any data that only the lost nodes had
        #[arg(long)]
        accept_data_loss: bool,
    },
    /// Cancel pending and active transfers; replicas and leaving nodes stay where they are
    Cancel,
    /// Show the plan for the staged changes: its ID, membership, disks, transfers and warnings
    Plan,
    /// Apply the staged changes
    #[command(after_help = "\
Example:
  rkv cluster commit --plan 1a2b3c4d      Fails if the plan has changed since")]
    Commit {
        /// ID of the reviewed plan, from `rkv cluster plan`
        #[arg(long, value_name = "ID")]
        plan: Option<String>,
        /// Commit even if the plan estimates that a member's new replicas do not fit on its disk
        #[arg(long)]
        ignore_disk_space: bool,
        /// Commit even if a member gives up entries of a service that its program lacks
        #[arg(long)]
        accept_data_loss: bool,
    },
    /// Discard the staged changes; a joining node remains a cluster of its own
    Clear,
    /// Make an empty node that has a cluster secret or waits for its seeds serve as a new cluster
    Bootstrap,
    /// List the members with their shares of all replicas, reachability, zones and addresses
    Members,
    /// Show the replica sets: which nodes store which partitions
    #[command(after_help = "With --verbose, lists the owners of every partition in order.")]
    Ring {
        /// Show only the partition and preference list of this key
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Show whether the cluster is settled
    Status,
    /// Show the progress of transfers and what blocks them
    Transfers {
        /// Refresh every second until no transfers remain
        #[arg(long)]
        watch: bool,
    },
    /// Pause, resume or limit transfers, or show the current settings
    #[command(after_help = "\
The settings apply to the whole cluster and survive restarts. Pausing stops ownership handoff,
hinted handoff and anti-entropy. Requests continue, and so does replica catch-up, which reads
depend on.

Examples:
  rkv cluster handoff
  rkv cluster handoff pause
  rkv cluster handoff limit 4          Allow 4 incoming and 4 outgoing transfers per node
  rkv cluster handoff limit default    Use each node's transfers.limit again")]
    Handoff {
        #[command(subcommand)]
        change: Option<Handoff>,
    },
    /// Wait until the cluster is settled: all members reachable, one ring, no transfers or hints
    #[command(after_help = "\
Shows what is left while it waits, and exits with 5 if it gives up. The transfers continue anyway.

Examples:
  rkv cluster wait
  rkv cluster wait --timeout 2m")]
    Wait {
        /// Maximum time to wait, such as 30s or 2m; a bare number is seconds [default: until there
        /// has been no progress for a minute]
        #[arg(long, value_name = "T", value_parser = rkv_config::duration::parse_seconds)]
        timeout: Option<Duration>,
        /// Succeed once the reachable members have settled, and name the others
        #[arg(long)]
        allow_unreachable: bool,
    },
    /// Start anti-entropy repair now, without waiting for it to finish
    #[command(after_help = "\
Examples:
  rkv cluster repair                      Repair all replicas
  rkv cluster repair --partition 3        Repair the replicas of one partition
  rkv cluster repair --node node2         Repair the replicas on one member
  rkv cluster repair --status             Show the last exchange of each replica and its result")]
    Repair {
        #[command(flatten)]
        args: repair::RepairArgs,
    },
    /// Switch to data format 2; afterwards no node can be downgraded
    #[command(after_help = "\
Run this once all members run the new version and you no longer need to downgrade. Every member
must be up. The members then migrate their data while they serve requests, and `rkv status` shows
the progress. A change log that ring version 11 started also gains the detection of rollbacks,
and new TTLs of collections last through a network partition. The placement stays as it is.
Running the command again changes nothing.")]
    Upgrade,
    /// List the keyspaces of the Redis databases, or choose that of database 0
    #[command(after_help = "\
With --first redis-0, the databases are redis-0, strong and default. With --first default, they are
default and strong. The change moves no keys, and disconnects all Redis clients. Every member must
be up. Nodes with redis.databases or in standalone mode are not affected.")]
    Databases {
        /// Keyspace of database 0
        #[arg(long, value_name = "KEYSPACE", value_parser = ["redis-0", "default"])]
        first: Option<String>,
        /// Proceed even if database 0 has keys and its new keyspace has none
        #[arg(long, requires = "first")]
        allow_empty: bool,
    },
    /// Compact the members' stores one at a time, and report the space freed
    #[command(after_help = "\
A compaction rewrites the member's data, so it needs free disk space and slows requests down. If
you interrupt the command, the current member finishes and the others are left alone.")]
    Compact {
        /// Name of the only member to compact [default: all members]
        #[arg(value_name = "NODE")]
        name: Option<String>,
    },
    /// Verify all members' data now, and compare the replicas of Raft keyspaces
    #[command(after_help = "\
Damage is repaired from healthy replicas. The command exits with 1 if it finds any, or if a member
or a shard could not be checked. If you interrupt it, the members finish the scrub; running it again
starts over.")]
    Scrub {
        /// Bytes that each member reads per second, such as 20MB [default: 128MiB]
        #[arg(long, value_name = "SIZE", value_parser = rkv_config::parse_size)]
        rate: Option<u64>,
    },
    /// Check that every keyspace, state machine and service keeps its quorums without NODE
    ///
    /// Exits with 0 if so. Otherwise lists the requests that will fail and exits with 4.
    CanStop {
        /// Name of the node to check [default: the contacted node]
        #[arg(value_name = "NODE")]
        name: Option<String>,
        /// Accept the failures that no waiting avoids, as in a keyspace with n=2 or w=3
        #[arg(long)]
        allow_unavailable: bool,
    },
}

/// The subcommands of `rkv cluster handoff`.
#[derive(Debug, Subcommand)]
pub(super) enum Handoff {
    /// Pause ownership handoff, hinted handoff and anti-entropy
    Pause,
    /// Resume transfers immediately
    Resume,
    /// Limit the concurrent transfers per node, in each direction
    Limit {
        /// 1 to 1024, or `default` to use each node's transfers.limit
        #[arg(value_name = "N", value_parser = cluster::limit)]
        limit: cluster::Limit,
    },
}

impl Handoff {
    fn request(self) -> HandoffRequest {
        match self {
            Handoff::Pause => HandoffRequest::Pause,
            Handoff::Resume => HandoffRequest::Resume,
            Handoff::Limit { limit } => HandoffRequest::Limit { limit: limit.0 },
        }
    }
}

/// Executes a subcommand of `rkv cluster`.
pub(super) fn run(global: &Global, command: Cluster) -> Result<Outcome, Failure> {
    match command {
        Cluster::Join { member } => join::join(global, &member),
        Cluster::Leave { name } => cluster::leave(global, name),
        Cluster::Remove { name } => cluster::remove(global, name),
        Cluster::Replace { old, new, force } => cluster::replace(global, old, new, force),
        Cluster::Down { name } => cluster::down(global, name),
        Cluster::Weight { name, weight } => cluster::weight(global, name, weight),
        Cluster::Zone { name, zone, .. } => cluster::zone(global, name, zone),
        Cluster::Placement { rule } => cluster::placement(global, rule),
        Cluster::Resize { partitions } => cluster::resize(global, partitions),
        Cluster::Recover {
            without,
            accept_data_loss,
        } => cluster::recover(global, without, accept_data_loss),
        Cluster::Cancel => cluster::cancel(global),
        Cluster::Plan => show::plan(global),
        Cluster::Commit {
            plan,
            ignore_disk_space,
            accept_data_loss,
        } => cluster::commit(global, plan, ignore_disk_space, accept_data_loss),
        Cluster::Bootstrap => cluster::bootstrap(global),
        Cluster::Clear => cluster::clear(global),
        Cluster::Members => show::members(global),
        Cluster::Ring { key } => show::ring(global, key.as_deref()),
        Cluster::Status => show::cluster_status(global),
        Cluster::Transfers { watch } => show::transfers(global, watch),
        Cluster::Handoff { change } => cluster::handoff(global, change.map(Handoff::request)),
        Cluster::Wait {
            timeout,
            allow_unreachable,
        } => wait::wait(global, timeout, allow_unreachable),
        Cluster::Repair { args } => repair::repair(global, args),
        Cluster::Upgrade => maintenance::upgrade(global),
        Cluster::Databases { first, allow_empty } => {
            databases::run(global, first.as_deref(), allow_empty)
        }
        Cluster::Compact { name } => maintenance::compact(global, name),
        Cluster::Scrub { rate } => scrub::scrub(global, rate),
        Cluster::CanStop {
            name,
            allow_unavailable,
        } => show::can_stop(global, name.as_deref(), allow_unavailable),
    }
}
