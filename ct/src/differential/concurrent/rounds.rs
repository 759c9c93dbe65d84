//! Takes one key through alternating sequential and concurrent phases.

use std::sync::Barrier;
use std::thread;

use anyhow::{Result, anyhow};

use super::client::{Client, Key};
use super::generator::Generator;
use super::history::{Command, Event, Outcome, State, Value, Violation};
use super::invariants::Phase;
use super::model::Model;

/// The number of concurrent phases of a key. Later ones meet the tombstones of earlier ones.
const ROUNDS: usize = 3;
/// The number of generated commands in a sequential phase.
const SEQUENTIAL_COMMANDS: usize = 5;

/// The reason why the test of a key ended early.
pub(super) enum Failure {
    Violation(Box<Violation>),
    /// A connection or a thread failed.
    Harness(anyhow::Error),
}

impl From<Box<Violation>> for Failure {
    fn from(violation: Box<Violation>) -> Failure {
        Failure::Violation(violation)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        Failure::Harness(error)
    }
}

/// The test of one key, which must be missing at first.
pub(super) struct Rounds<'a> {
    key: &'a Key,
    clients: &'a mut [Client],
    generator: Generator,
    /// All events so far, in the order of their start.
    pub(super) events: Vec<Event>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(key: &'a Key, clients: &'a mut [Client], seed: u64) -> Rounds<'a> {
        Rounds {
            key,
            clients,
            generator: Generator::new(key.keyspace, seed),
            events: Vec::new(),
        }
    }

    /// Runs all phases, up to the first violation.
    pub(super) fn run(&mut self) -> Result<(), Failure> {
        let mut model = Model::new(self.key.keyspace, None);
        self.sequential_phase(&mut model)?;
        for _ in 0..ROUNDS {
            model = self.concurrent_phase(model.state())?;
            self.sequential_phase(&mut model)?;
        }
        Ok(())
    }

    fn sequential_phase(&mut self, model: &mut Model) -> Result<(), Failure> {
        for _ in 0..SEQUENTIAL_COMMANDS {
            let command = self.generator.sequential(model.state());
            model.step(self.execute(command)?)?;
        }
        let first = self.events.len();
        self.observe()?;
        for event in &self.events[first..] {
            model.step(event)?;
        }
        Ok(())
    }

    /// Runs overlapping commands and then observes the key. Returns a model in the observed state.
    fn concurrent_phase(&mut self, initial: &State) -> Result<Model, Failure> {
        let scripts = self.generator.concurrent(initial);
        let first = self.events.len();
        let events = self.execute_concurrently(&scripts)?;
        self.events.extend(events);
        self.events[first..]
            .iter()
            .try_for_each(reject_unexpected)?;
        let first_observation = self.events.len();
        let observed = self.observe()?;

        let phase = Phase::new(self.key.keyspace, initial, &self.events[first..]);
        phase.check()?;
        let mut model = Model::new(self.key.keyspace, observed);
        // The reads of the observation must agree with each other.
        for event in &self.events[first_observation..] {
            model.step(event)?;
        }
        if phase.may_hide_values() {
            let command = self.generator.reset();
            model.step(self.execute(command)?)?;
        }
        Ok(model)
    }

    fn execute_concurrently(&mut self, scripts: &[Vec<Command>]) -> Result<Vec<Event>> {
        let key = self.key;
        let barrier = Barrier::new(scripts.len());
        let run_script = |client: &mut Client, script: &[Command]| -> Result<Vec<Event>> {
            barrier.wait();
            script
                .iter()
                .map(|command| client.execute(key, *command))
                .collect()
        };
        // Varies the nodes that take part.
        self.clients.rotate_left(1);
        thread::scope(|scope| {
            let assignments = self.clients.iter_mut().zip(scripts);
            let threads = Vec::from_iter(
                assignments.map(|(client, script)| scope.spawn(|| run_script(client, script))),
            );
            let mut events = Vec::new();
            for thread in threads {
                events.extend(thread.join().map_err(|_| anyhow!("a client panicked"))??);
            }
            events.sort_by_key(|event| event.start);
            Ok(events)
        })
    }

    /// Reads the key's TTL, type and elements. It counts as missing if any of the reads says so.
    fn observe(&mut self) -> Result<State, Failure> {
        let ttl = self.execute(Command::Ttl)?.outcome.clone();
        let Outcome::Type(Some(key_type)) = self.execute(Command::Type)?.outcome else {
            return Ok(None);
        };
        Ok(
            match (ttl, &self.execute(Command::Read(key_type))?.outcome) {
                (Outcome::Ttl(Some(ttl)), Outcome::Elements(elements)) if !elements.is_empty() => {
                    Some(Value {
                        key_type,
                        elements: elements.clone(),
                        ttl,
                    })
                }
                _ => None,
            },
        )
    }

    /// Executes one command through the next client.
    fn execute(&mut self, command: Command) -> Result<&Event, Failure> {
        let index = self.events.len();
        let client = &mut self.clients[index % self.clients.len()];
        self.events.push(client.execute(self.key, command)?);
        reject_unexpected(&self.events[index])?;
        Ok(&self.events[index])
    }
}

/// Fails at an error other than WRONGTYPE, because the cluster meets no fault.
fn reject_unexpected(event: &Event) -> Result<(), Box<Violation>> {
    match event.outcome {
        Outcome::Unexpected => {
            event.violation("a reply is an error or malformed", "a well-formed reply")
        }
        _ => Ok(()),
    }
}
