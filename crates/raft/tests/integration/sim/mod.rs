//! Whole lives of one group in simulated time: four nodes, of which the ring gives it three.
//!
//! A life is a storm and what comes after. Messages are lost, late, repeated and reordered, links are cut, nodes crash alone and
//! all at once and lose what was not synced, stores are set aside, the ring changes its mind. Then all is well, and the group
//! must be where the ring wants it, serve, and fall asleep. The same seed is the same life.
//!
//! `checks` what must hold · `state` what the group replicates · `store` disks · `carrier` carries out effects · `clients` append
//! and read · `chaos` what goes wrong.

mod carrier;
mod chaos;
mod checks;
mod clients;
mod state;
mod store;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use rkv_raft::{Base, Event, Message, Options, ReplicaId, Site, StoreId};
use rkv_ring::NodeName;

use chaos::Storm;
use checks::{Checks, Verdict};
use clients::Client;
use state::State;
use store::Store;

pub(crate) const MS: u64 = 1_000;
const NODES: usize = 4;
const CLIENTS: usize = 4;

/// A carrier's mistake, which the checks must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Writes are said to have landed before they are synced.
    AckBeforeSync,
    /// A crash takes the term and the vote.
    VoteNotSynced,
    /// A leader answers reads without asking whether it still leads.
    ReadWithoutBarrier,
    /// Snapshots lack the sessions.
    SessionsForgotten,
    /// Who leaves the group leaves no stone.
    NoStones,
}

/// How much happened, to see that a life was one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Counts {
    pub appends: u64,
    pub reads: u64,
    pub crashes: u64,
    pub cuts: u64,
    pub set_aside: u64,
    pub snapshots: u64,
    pub departures: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Counts) {
        self.appends += other.appends;
        self.reads += other.reads;
        self.crashes += other.crashes;
        self.cuts += other.cuts;
        self.set_aside += other.set_aside;
        self.snapshots += other.snapshots;
        self.departures += other.departures;
    }
}

/// What happens at a time.
enum What {
    Tick {
        node: usize,
        life: u64,
    },
    Hear {
        from: ReplicaId,
        to: ReplicaId,
        message: Message,
    },
    Inquiry {
        from: ReplicaId,
        to: usize,
    },
    Synced {
        node: usize,
        boot: u64,
        writes: usize,
    },
    Snapshot {
        from: ReplicaId,
        to: ReplicaId,
        base: Base,
        state: Box<State>,
    },
    Begin {
        client: usize,
    },
    Retry {
        client: usize,
        attempt: u64,
    },
    Late {
        event: Event,
    },
    News {
        of: usize,
        to: usize,
        is_up: bool,
    },
    Learn {
        node: usize,
    },
    Chaos,
    Down {
        node: usize,
    },
    Up {
        node: usize,
    },
    Heal,
}

struct Timed {
    at: u64,
    number: u64,
    what: What,
}

impl PartialEq for Timed {
    fn eq(&self, other: &Timed) -> bool {
        self.number == other.number
    }
}
impl Eq for Timed {}
impl PartialOrd for Timed {
    fn partial_cmp(&self, other: &Timed) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Timed {
    fn cmp(&self, other: &Timed) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.draw() % limit.max(1)
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }
}

/// One life.
pub(crate) struct World {
    /// In microseconds.
    now: u64,
    number: u64,
    rng: Rng,
    queue: BinaryHeap<Reverse<Timed>>,
    fault: Option<Fault>,
    storm: Storm,
    options: Options,
    stores: Vec<Store>,
    clients: Vec<Client>,
    /// Which client's attempt a request is.
    requests: BTreeMap<u64, (usize, u64)>,
    /// From whom to whom nothing comes through.
    cut: [[bool; NODES]; NODES],
    loss_per_mille: u64,
    /// Where the ring wants the group, epoch by epoch.
    targets: Vec<Vec<Site>>,
    is_calm: bool,
    healed_at: u64,
    /// Clients have stopped.
    is_over: bool,
    lives: u64,
    checks: Checks,
    counts: Counts,
}

fn site(node: usize, store: u64) -> Site {
    Site {
        node: NodeName::from(format!("n{node}")),
        store: StoreId(store),
    }
}

/// The founders have fixed numbers.
fn founders() -> Vec<ReplicaId> {
    let founder = |node| ReplicaId {
        site: site(node, 1 + node as u64),
        number: 1 + node as u64,
    };
    (0..3).map(founder).collect()
}

/// Lives the life of this seed, with a storm of so many milliseconds.
pub(crate) fn live(seed: u64, storm_ms: u64, fault: Option<Fault>) -> Result<Counts, String> {
    let mut world = World::new(seed, storm_ms, fault);
    world.run()?;
    Ok(world.counts)
}

impl World {
    fn new(seed: u64, storm_ms: u64, fault: Option<Fault>) -> World {
        let founders = founders();
        let mut world = World {
            now: 0,
            number: 0,
            rng: Rng(seed),
            queue: BinaryHeap::new(),
            fault,
            storm: Storm::of(seed),
            options: Options {
                heartbeat_ms: 30,
                election_ms: 120,
                resend_ms: 60,
                sleep_after_ms: 500,
                message_bytes: 500,
                window_bytes: 2_000,
                pending_bytes: 20_000,
                keep_bytes: 6_000,
                ..Options::default()
            },
            stores: (0..NODES)
                .map(|node| Store::new(site(node, 1 + node as u64), 0))
                .collect(),
            clients: (0..CLIENTS).map(Client::new).collect(),
            requests: BTreeMap::new(),
            cut: [[false; NODES]; NODES],
            loss_per_mille: 0,
            targets: vec![founders.into_iter().map(|founder| founder.site).collect()],
            is_calm: false,
            healed_at: u64::MAX,
            is_over: false,
            lives: 0,
            checks: Checks::default(),
            counts: Counts::default(),
        };
        for node in 0..NODES {
            world.soon(50 * MS, What::Learn { node });
        }
        for client in 0..CLIENTS {
            world.soon(400 * MS, What::Begin { client });
        }
        world.soon(500 * MS, What::Chaos);
        world.at(storm_ms * MS, What::Heal);
        world
    }

    /// After exactly so long.
    fn at(&mut self, after: u64, what: What) {
        self.number += 1;
        let (at, number) = (self.now + after, self.number);
        self.queue.push(Reverse(Timed { at, number, what }));
    }

    /// At a random time within so long.
    fn soon(&mut self, within: u64, what: What) {
        let after = 1 + self.rng.below(within);
        self.at(after, what);
    }

    fn run(&mut self) -> Verdict {
        let mut looks_at = 0;
        while let Some(Reverse(Timed { at, what, .. })) = self.queue.pop() {
            self.now = at;
            self.happen(what)?;
            if self.is_calm && self.now >= looks_at {
                looks_at = self.now + 20 * MS;
                if self.has_settled()? {
                    return Ok(());
                }
            }
        }
        match self.has_settled()? {
            true => Ok(()),
            false => Err("everybody waits for ever".to_owned()),
        }
    }

    fn happen(&mut self, what: What) -> Verdict {
        match what {
            What::Tick { node, life } => self.tick(node, life)?,
            What::Hear { from, to, message } => self.deliver(from, to, message)?,
            What::Inquiry { from, to } => self.deliver_inquiry(from, to)?,
            What::Synced { node, boot, writes } => self.synced(node, boot, writes)?,
            What::Snapshot {
                from,
                to,
                base,
                state,
            } => self.snapshot(from, to, base, *state)?,
            What::Begin { client } => self.begin(client)?,
            What::Retry { client, attempt } => self.retry(client, attempt)?,
            What::Late { event } => self.late(event)?,
            What::News { of, to, is_up } => {
                let node = self.stores[of].site.node.clone();
                self.feed(to, Event::Peer { node, is_up })?;
            }
            What::Learn { node } => self.learn(node)?,
            What::Chaos => self.chaos()?,
            What::Down { node } => self.crash(node, 50 * MS),
            What::Up { node } => self.up(node)?,
            What::Heal => self.heal()?,
        }
        Ok(())
    }

    /// Whether all is as it must be after the storm: first everybody serves, then everybody sleeps. An error: it takes too long.
    fn has_settled(&mut self) -> Result<bool, String> {
        let wrong = match self.is_over {
            false => self.is_misplaced(),
            true => self.is_restless(),
        };
        match wrong {
            Some(wrong) if self.now > self.healed_at + 20_000 * MS => {
                Err(format!("20 s after healing {wrong}\n{}", self.describe()))
            }
            Some(_) => Ok(false),
            None if self.is_over => self.equal_in_the_end().map(|()| true),
            None => {
                self.is_over = true;
                Ok(false)
            }
        }
    }

    fn describe(&self) -> String {
        let replicas = self
            .stores
            .iter()
            .filter_map(|store| store.replica.as_ref());
        let lines = replicas.map(|replica| format!("{}: {:?}", replica.id, replica.group.status()));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn is_misplaced(&self) -> Option<String> {
        let target = self.targets.last().expect("the ring has an epoch");
        let waits = |client: &Client| client.served_at <= self.healed_at;
        if let Some(client) = self.clients.iter().find(|client| waits(client)) {
            return Some(format!("{client:?} is not served"));
        }
        for store in &self.stores {
            let replica = store.replica.as_ref();
            if replica.is_some() != target.contains(&store.site) {
                let status = replica.map(|replica| replica.group.status());
                return Some(format!("on {:?}, of {target:?}, is {status:?}", store.site));
            }
            let Some(replica) = replica else { continue };
            let members = replica.group.status().members;
            let is_there = members.all().count() == 3 && members.voters.contains(&replica.id);
            if !is_there || members.is_joint() {
                return Some(format!("{} has {members:?}", replica.id));
            }
        }
        None
    }

    fn is_restless(&self) -> Option<String> {
        let replicas = self.stores.iter();
        let replicas = replicas.filter_map(|store| store.replica.as_ref());
        let mut awake = replicas.filter(|replica| replica.group.due().is_some());
        awake
            .next()
            .map(|replica| format!("{:?} is awake", replica.group.status()))
    }

    fn equal_in_the_end(&self) -> Verdict {
        let replicas = self
            .stores
            .iter()
            .filter_map(|store| store.replica.as_ref());
        let states: Vec<&State> = replicas.map(|replica| &replica.state).collect();
        let is_equal =
            |state: &&State| (state.applied, state.digest) == (states[0].applied, states[0].digest);
        if !states.iter().all(is_equal) {
            return Err("replicas that sleep differ".to_owned());
        }
        self.checks.ends(states[0])
    }
}
