//! The events of a run, and the handler of each.

use rkv_messages::message::{Envelope, Message};
use rkv_ring::cluster::{Event, GossipState};

use super::{
    GOSSIP_MS, TICK_MS, World, corruption, departures, local_reads, outages, power_failures,
    rollbacks, services, slow_nodes,
};
use crate::node::Spawned;

/// An event in the queue, which moves its entries often. Large fields are therefore boxed.
pub(super) enum SimEvent {
    Deliver {
        from: usize,
        to: usize,
        /// The sender's incarnation and boot ID at the time of sending.
        speaks_as: Option<GossipState>,
        envelope: Box<Envelope>,
    },
    Tick {
        node: usize,
        boot: u64,
    },
    Fetched {
        node: usize,
        boot: u64,
    },
    /// A node runs a slice of background work.
    Slice {
        node: usize,
        boot: u64,
    },
    DiskJob {
        node: usize,
        boot: u64,
    },
    /// A disk reports the completion of a batch.
    DiskCompletion {
        node: usize,
        boot: u64,
    },
    DiskSync {
        node: usize,
    },
    Keeper {
        node: usize,
        boot: u64,
        event: Box<Event>,
    },
    /// An event for the Raft groups of a node.
    Groups {
        node: usize,
        boot: u64,
        event: Box<rkv_groups::Event>,
    },
    /// A local read takes its next step.
    LocalRead {
        node: usize,
        boot: u64,
        read: local_reads::PendingRead,
    },
    /// A timer of a node's Raft groups expires.
    GroupsDue {
        node: usize,
        boot: u64,
    },
    /// Some disk begins to fail.
    DiskFails,
    /// A step of a fault that destroys data.
    Storage(corruption::StorageEvent),
    /// A disk works again.
    DiskWorks {
        node: usize,
    },
    /// Node `at` receives the gossip state of node `of`.
    GossipArrives {
        at: usize,
        of: usize,
    },
    /// A gossip round between all nodes.
    Gossip,
    Start {
        node: usize,
    },
    /// A node that has just voted loses power.
    PowerCutAfterVote {
        node: usize,
    },
    /// All nodes lose power.
    Blackout,
    Power(power_failures::PowerEvent),
    /// A node probes its seeds.
    Discover {
        node: usize,
        boot: u64,
    },
    /// A paused node resumes.
    Resume {
        node: usize,
    },
    /// A client writes a key to a node before it joins.
    OwnKey {
        node: usize,
        number: u32,
    },
    /// A node's data directory is restored from its backup.
    RestoreBackup {
        node: usize,
    },
    Rollback(rollbacks::RollbackEvent),
    Client,
    /// A node reads a put that has waited in its socket during a pause.
    BufferedPut {
        node: usize,
        number: u64,
    },
    /// A client uses a hash.
    Collection,
    /// A client increments a counter.
    Counter,
    /// A client writes a sibling.
    Sibling,
    /// A client uses the keyspace whose n changes.
    KeyspaceWithOwnN,
    /// A client uses the Raft keyspace.
    Command,
    /// A client uses the Raft service.
    Bank,
    /// A step of a client's disconnect or of a graceful shutdown.
    Departure(departures::DepartureEvent),
    /// The clients of the change log are polled.
    Changes,
    /// A client scans, or writes an item.
    Scan,
    /// A client of this node reads while another node is slow.
    TimedReadBegins {
        node: usize,
    },
    TimedReadIsDue(slow_nodes::TimedRead),
    /// A client advances a coverage call, or writes to its service.
    Coverage,
    /// Connectivity, readiness and blocked requests are sampled.
    Sample,
    /// The clients of the Raft keyspace are idle until the next outage.
    ClientsIdle,
    OutageBegins,
    OutageEnds,
    /// A node is killed during a network partition.
    KillInSplit,
    /// A client of this node pushes a job for every worker.
    Jobs {
        node: usize,
    },
    /// A handler takes its next step, or its future is polled.
    Spawned {
        node: usize,
        boot: u64,
        work: Spawned,
    },
    Service(services::ServiceEvent),
    Nemesis,
    Storm,
    Operator,
}

impl SimEvent {
    /// Returns the node whose process handles the event. The event waits while that node is paused.
    pub(super) fn process(&self) -> Option<usize> {
        match self {
            SimEvent::Deliver { to: node, .. }
            | SimEvent::Tick { node, .. }
            | SimEvent::DiskJob { node, .. }
            | SimEvent::Fetched { node, .. }
            | SimEvent::Slice { node, .. }
            | SimEvent::DiskCompletion { node, .. }
            | SimEvent::DiskSync { node }
            | SimEvent::Keeper { node, .. }
            | SimEvent::Groups { node, .. }
            | SimEvent::GroupsDue { node, .. }
            | SimEvent::LocalRead { node, .. }
            | SimEvent::Spawned { node, .. }
            | SimEvent::Discover { node, .. }
            | SimEvent::BufferedPut { node, .. }
            | SimEvent::GossipArrives { at: node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns whether the event concerns only the Raft groups.
    pub(super) fn is_of_groups(&self) -> bool {
        match self {
            SimEvent::Groups { .. }
            | SimEvent::GroupsDue { .. }
            | SimEvent::LocalRead { .. }
            | SimEvent::Command
            | SimEvent::Bank
            | SimEvent::Changes
            | SimEvent::Sample => true,
            SimEvent::Deliver { envelope, .. } => {
                matches!(envelope.message, Message::Raft { .. })
            }
            _ => false,
        }
    }

    /// Returns the node whose disk the event waits for.
    fn disk(&self) -> Option<usize> {
        match self {
            SimEvent::DiskJob { node, .. }
            | SimEvent::DiskSync { node }
            | SimEvent::Keeper { node, .. } => Some(*node),
            _ => None,
        }
    }
}

impl World {
    /// Handles an event, or defers it while its node is paused or its disk stalls.
    pub(super) fn dispatch(&mut self, sim_event: SimEvent) {
        if let Some(node) = sim_event.process()
            && let Some(waiting) = self.paused.get_mut(&node)
        {
            waiting.push(sim_event);
            return;
        }
        if let Some(node) = sim_event.disk()
            && let Some(after) = self.stalled_for(node)
        {
            return self.push(after, sim_event);
        }
        match sim_event {
            SimEvent::Deliver {
                from,
                to,
                speaks_as,
                envelope,
            } => self.deliver((from, to), speaks_as, *envelope),
            SimEvent::Tick { node, boot } => {
                if self.runs(node, boot) {
                    self.note(2, node);
                    self.with(node, |engine| engine.tick());
                    self.update_groups(node);
                    self.push(TICK_MS, SimEvent::Tick { node, boot });
                    self.watch_store(node);
                    self.replace_obsolete_store(node);
                }
            }
            SimEvent::DiskJob { node, boot } => {
                if self.runs(node, boot) {
                    self.note(3, node);
                    self.land(node, boot);
                }
            }
            SimEvent::Fetched { node, boot } => {
                if self.runs(node, boot) {
                    self.count("fetched");
                    self.observer.before_fetch_ends(&self.nodes, node);
                    let disk = self.nodes[node].disk.clone();
                    self.with(node, |_| disk.cold_reads.finish_one());
                }
            }
            SimEvent::Slice { node, boot } => {
                if self.runs(node, boot) {
                    self.run_slice(node, boot);
                }
            }
            SimEvent::DiskCompletion { node, boot } => {
                if self.runs(node, boot) {
                    self.note(7, node);
                    self.tell_landed(node, boot);
                }
            }
            SimEvent::DiskSync { node } => {
                self.nodes[node].disk.sync_all();
                self.push(100, SimEvent::DiskSync { node });
            }
            SimEvent::Keeper { node, boot, event } => {
                if self.runs(node, boot) {
                    self.step_keeper(node, *event);
                }
            }
            SimEvent::GossipArrives { at, of } => self.look(at, of),
            SimEvent::Gossip => {
                for of in 0..self.nodes.len() {
                    self.gossip_round(of);
                }
                self.push(GOSSIP_MS * 4, SimEvent::Gossip);
            }
            SimEvent::Groups { node, boot, event } => {
                if self.runs(node, boot) {
                    self.step_groups(node, *event);
                }
            }
            SimEvent::LocalRead { node, boot, read } => {
                if self.runs(node, boot) {
                    self.step_local_read(node, read);
                }
            }
            SimEvent::GroupsDue { node, boot } => {
                if self.runs(node, boot) {
                    self.groups_are_due(node);
                }
            }
            SimEvent::DiskFails => self.inject_disk_fault(),
            SimEvent::Storage(event) => self.storage_event(event),
            SimEvent::DiskWorks { node } => self.restore_disk(node),
            SimEvent::Start { node } => self.start(node),
            SimEvent::PowerCutAfterVote { node } => self.cut_power_after_vote(node),
            SimEvent::Blackout => self.cut_power_of_all(),
            SimEvent::Power(event) => self.power_event(event),
            SimEvent::Discover { node, boot } => self.discover(node, boot),
            SimEvent::Resume { node } => self.resume(node),
            SimEvent::OwnKey { node, number } => self.own_key(node, number),
            SimEvent::RestoreBackup { node } => self.put_back(node),
            SimEvent::Rollback(event) => self.rollback_event(event),
            SimEvent::Client => self.client(),
            SimEvent::BufferedPut { node, number } => self.read_buffered_put(node, number),
            SimEvent::Collection => self.use_collection(),
            SimEvent::Counter => self.use_counter(),
            SimEvent::Sibling => self.use_siblings(),
            SimEvent::KeyspaceWithOwnN => self.use_keyspace_with_own_n(),
            SimEvent::Command => self.command(),
            SimEvent::Bank => self.use_bank(),
            SimEvent::Departure(event) => self.departure_event(event),
            SimEvent::Changes => self.poll_change_clients(),
            SimEvent::Scan => self.use_scans(),
            SimEvent::TimedReadBegins { node } => self.begin_timed_read(node),
            SimEvent::TimedReadIsDue(read) => self.check_timed_read(&read),
            SimEvent::Coverage => self.use_coverage(),
            SimEvent::Sample => self.sample_service(),
            SimEvent::ClientsIdle => self.traffic = outages::Traffic::Idle,
            SimEvent::OutageBegins => self.begin_outage(),
            SimEvent::Jobs { node } => self.push_jobs(node),
            SimEvent::OutageEnds => self.end_outage(),
            SimEvent::KillInSplit => self.kill_in_split(),
            SimEvent::Spawned { node, boot, work } => {
                if self.runs(node, boot) {
                    self.step_spawned(node, boot, work);
                }
            }
            SimEvent::Service(event) => self.service_event(event),
            SimEvent::Nemesis => self.nemesis(),
            SimEvent::Storm => self.storm(),
            SimEvent::Operator => self.operate(),
        }
    }
}
