//! Runs three executors against each other, over a channel that loses, duplicates and reorders
//! messages, while clients increment a counter on all of them. A handler's job takes a round.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_messages::service::{pack, unpack};
use rkv_ring::Slot;
use rkv_storage::Store;

use crate::actor::{Actor, Event, Request};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::fixtures::{Fixture, ID};
use crate::metrics::services::ServiceCounters;
use crate::phase::Phase;
use crate::reply::ReplyTo;
use crate::service::aborts::AbortJournal;
use crate::service::job::{Job, JobId};
use crate::service::transaction::EntrySource;
use crate::service::work::{Completion, Work};
use crate::view::View;
use crate::{Entries, Handler, HandlerError, HandlerService, Service};

const NAMES: [&str; 3] = ["a", "b", "c"];
const ROUND_MS: u64 = 20;

/// Increments the key's counter, and replies with the result.
struct Counter;

impl Handler for Counter {
    type Value = u64;
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        (): (),
    ) -> Result<u64, HandlerError> {
        let count = entries.get(entries.key())?.unwrap_or(0) + 1;
        entries.put(entries.key(), &count)?;
        Ok(count)
    }
}

struct Owner {
    fixture: Fixture,
    actor: std::cell::RefCell<Actor>,
    job: Option<Box<Job>>,
}

/// A job's reads of its owner's entries.
struct Reads<'a>(&'a Owner, JobId);

impl EntrySource for Reads<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        let mut actor = self.0.actor.borrow_mut();
        let reader = actor.job_reader(self.1, Some(key), &self.0.fixture.store, false);
        let aborted = || HandlerError::Busy("aborted".to_owned());
        Ok(reader.ok_or_else(aborted)?.get(key).unwrap())
    }

    fn page(&self, _: &PageRange) -> Result<EntryPage, HandlerError> {
        unreachable!("the handler does not scan")
    }

    fn check_message(&self, _: &str, _: &[u8]) -> Result<(), HandlerError> {
        unreachable!("the handler sends no message")
    }

    fn elapsed_ms(&self) -> u64 {
        0
    }
}

/// Three owners, the channel between them, and the clients.
struct Trio {
    owners: [Owner; 3],
    /// The messages in transit, with their senders and recipients.
    channel: Vec<(usize, usize, Message)>,
    random: u64,
    calls: u64,
    acknowledged: Vec<u64>,
    /// The owners that have been the executor.
    executors: BTreeSet<usize>,
}

impl Trio {
    fn new(seed: u64, fault: Fault) -> Trio {
        let owner = |name: &str| {
            let mut fixture = Fixture::new(&NAMES);
            fixture.settings.fault = fault;
            let ring = Arc::clone(fixture.view.ring());
            fixture.view = View::new(name.into(), ring.clone());
            NAMES.iter().for_each(|peer| fixture.set_up(peer, true));
            let vnode = HandlerService::new(ID.service, "counter", |_| Counter).vnode(ID.partition);
            let actor = Actor::new(
                ID,
                ring.cluster,
                ring.partitions,
                Phase::Serving,
                vnode,
                seed,
            )
            .into();
            Owner {
                fixture,
                actor,
                job: None,
            }
        };
        let mut trio = Trio {
            owners: NAMES.map(owner),
            channel: Vec::new(),
            random: seed,
            calls: 0,
            acknowledged: Vec::new(),
            executors: BTreeSet::new(),
        };
        (0..3).for_each(|node| trio.step(node, Event::View));
        trio
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        (self.random % limit as u64) as usize
    }

    /// Delivers `event`, completes its writes, and advances the execution as a host does.
    fn step(&mut self, node: usize, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let (owner, mut effects) = (&self.owners[node], Vec::new());
            let cx = Cx {
                is_coordinated: false,
                ..owner.fixture.cx()
            };
            owner.actor.borrow_mut().step(&cx, event, &mut effects);
            for effect in effects {
                events.extend(self.perform(node, effect));
            }
            let needs_step = self.owners[node].actor.borrow().execution().needs_step();
            events.extend((events.is_empty() && needs_step).then_some(Event::Confirmed));
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Write { token, batch, .. } => {
                let result = self.owners[node].fixture.store.apply(&batch);
                return Some(Event::Landed { token, result });
            }
            Effect::Send { to, message } => self.send(node, to.as_str(), *message),
            Effect::Answer {
                to: ReplyTo::Remote(to, id),
                answer,
                body,
            } => {
                self.send(node, to.as_str(), Message::Answer { id, answer, body });
            }
            Effect::Answer {
                answer: Answer::Custom(count),
                ..
            } => self.acknowledged.push(unpack(&count).unwrap()),
            Effect::Start(work) => match *work {
                Work::Job(job) => self.owners[node].job = Some(job),
                _ => unreachable!("the handler starts no other work"),
            },
            _ => {}
        }
        None
    }

    fn send(&mut self, from: usize, to: &str, message: Message) {
        let to = NAMES.iter().position(|name| *name == to).unwrap();
        self.channel.push((from, to, message));
    }

    fn deliver(&mut self, from: usize, to: usize, message: Message) {
        let from = NAMES[from].into();
        let event = match message {
            Message::Command {
                id,
                role,
                within_ms,
                command,
                body,
                ..
            } => {
                let to = ReplyTo::Remote(from, id);
                Event::Command(Request {
                    to,
                    role,
                    command,
                    body,
                    within_ms,
                })
            }
            message => Event::Message {
                from,
                message: Box::new(message),
            },
        };
        self.step(to, event);
    }

    fn call(&mut self, node: usize) {
        let partitions = self.owners[node].fixture.view.ring().partitions;
        let is_in_partition =
            |key: &String| partitions.partition_of(Slot::of(key.as_bytes())) == ID.partition;
        let key = (0..)
            .map(|number| format!("{number}"))
            .find(is_in_partition)
            .unwrap();
        self.calls += 1;
        let request = Request {
            to: ReplyTo::Local(RequestId(self.calls)),
            role: Role::Owner,
            command: Command::Custom(pack(&())),
            body: key.into(),
            within_ms: 2_000,
        };
        self.step(node, Event::Command(request));
    }

    /// Calls one owner, runs the jobs, and delivers most of the messages in random order. `cut` has
    /// the ends of a link that loses all of them.
    fn run_round(&mut self, cut: Option<[usize; 2]>) {
        let node = self.below(3);
        self.call(node);
        for node in 0..3 {
            if let Some(job) = self.owners[node].job.take() {
                let reads = Reads(&self.owners[node], job.id);
                let finished = job.run(&reads, &ServiceCounters::new(""), &AbortJournal::default());
                self.step(node, Event::Completed(Completion::Job(Box::new(finished))));
            }
            self.owners[node].fixture.now_ms += ROUND_MS;
            self.step(node, Event::Tick);
        }
        for _ in 0..3 * self.channel.len() {
            if self.channel.is_empty() {
                break;
            }
            let at = self.below(self.channel.len());
            let (from, to, message) = self.channel.swap_remove(at);
            if self.below(100) < 10 {
                self.channel.push((from, to, message.clone()));
            }
            if self.below(100) >= 10 && cut != Some([from.min(to), from.max(to)]) {
                self.deliver(from, to, message);
            }
        }
    }

    /// Moves the role around by failures of the stores, and then cuts a link. Fails if two owners
    /// execute, or if two calls get the same count.
    fn run(&mut self) -> Result<(), String> {
        for round in 0..500 {
            self.run_round((round >= 250).then_some([0, 1]));
            let executors = Vec::from_iter(
                (0..3).filter(|node| self.owners[*node].actor.borrow().is_executor()),
            );
            match executors[..] {
                [] => {}
                [node] => {
                    self.executors.insert(node);
                    if round == 60 {
                        let owner = &mut self.owners[node];
                        owner
                            .actor
                            .get_mut()
                            .execution_mut()
                            .store_failed(owner.fixture.now_ms);
                    }
                }
                _ => return Err(format!("{executors:?} execute in round {round}")),
            }
        }
        match BTreeSet::from_iter(&self.acknowledged).len() == self.acknowledged.len() {
            true => Ok(()),
            false => Err(format!("an increment is lost: {:?}", self.acknowledged)),
        }
    }
}

#[test]
fn one_owner_executes_at_a_time_and_no_acknowledged_increment_is_lost() {
    let mut handovers = 0;
    for seed in 0..20 {
        let mut trio = Trio::new(seed, Fault::None);
        assert_eq!(trio.run(), Ok(()), "seed {seed}");
        assert!(
            trio.acknowledged.len() > 50,
            "seed {seed}: {:?}",
            trio.acknowledged
        );
        handovers += trio.executors.len() - 1;
    }
    assert!(handovers >= 10, "{handovers}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "injects a bug")]
fn injected_bugs_of_the_election_are_caught() {
    for fault in [Fault::ClaimWithoutGrants, Fault::ClaimNotRelayed] {
        assert!(
            (0..20).any(|seed| Trio::new(seed, fault).run().is_err()),
            "{fault:?}"
        );
    }
}
