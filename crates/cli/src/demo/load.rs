//! Generates read and write load during the demo, and checks the values read.
//!
//! Each key has a single writer, which writes increasing numbers. A read must therefore return at
//! least the number acknowledged before it started, and at most the last number attempted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::resp::{self, Redis};
use crate::failure::Failure;
use rkv_resp::Reply;

/// The number of keys per writer.
const KEYS: usize = 50;

/// Delay between the requests of a thread, so that the load does not saturate the host.
const PAUSE: Duration = Duration::from_millis(1);

/// Delay after an error.
const BACK_OFF: Duration = Duration::from_millis(20);

/// Threads that read and write until stopped.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    keys: Vec<Arc<Vec<Counter>>>,
    threads: Vec<JoinHandle<Tally>>,
}

/// The state of one key, shared by its writer and its readers.
#[derive(Debug)]
pub(super) struct Counter {
    /// The key.
    pub(super) key: String,
    attempted: AtomicU64,
    acknowledged: AtomicU64,
}

/// The results of one thread.
#[derive(Debug, Default)]
struct Tally {
    reads: u64,
    writes: u64,
    /// The start time and error of each failed request.
    errors: Vec<(Instant, String)>,
    /// Reads that missed an acknowledged write.
    stale: Vec<String>,
}

/// The combined results of all threads.
#[derive(Debug, Default)]
pub(super) struct LoadResults {
    /// Successful reads.
    pub(super) reads: u64,
    /// Writes that were acknowledged.
    pub(super) writes: u64,
    /// The start time and error of each failed request.
    pub(super) errors: Vec<(Instant, String)>,
    /// Reads that missed an acknowledged write.
    pub(super) stale: Vec<String>,
    /// The keys written.
    pub(super) keys: Vec<Arc<Vec<Counter>>>,
}

impl Counter {
    /// Returns whether the key may currently have `value`: the last acknowledged write, or a later
    /// one with an unknown outcome.
    pub(super) fn allows(&self, value: u64) -> bool {
        (self.acknowledged.load(Ordering::Acquire)..=self.attempted.load(Ordering::Acquire))
            .contains(&value)
    }
}

impl Load {
    /// Starts a writer and a reader for each Redis address in `nodes`. Each reader reads the keys
    /// that are written through another node.
    pub(super) fn start(nodes: &[String]) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let counters = |writer: usize| -> Vec<Counter> {
            let key = |i| format!("load:{writer}:{i}");
            (0..KEYS)
                .map(|i| Counter {
                    key: key(i),
                    attempted: 0.into(),
                    acknowledged: 0.into(),
                })
                .collect()
        };
        let keys: Vec<_> = (0..nodes.len())
            .map(|writer| Arc::new(counters(writer)))
            .collect();
        let mut threads = Vec::new();
        for (i, node) in nodes.iter().enumerate() {
            let (address, mine, stopped) = (node.clone(), keys[i].clone(), stop.clone());
            threads.push(std::thread::spawn(move || {
                run(&address, &mine, &stopped, write)
            }));
            let (address, theirs, stopped) = (
                node.clone(),
                keys[(i + 1) % nodes.len()].clone(),
                stop.clone(),
            );
            threads.push(std::thread::spawn(move || {
                run(&address, &theirs, &stopped, read)
            }));
        }
        Load {
            stop,
            keys,
            threads,
        }
    }

    /// Stops the threads and returns their results.
    pub(super) fn stop(mut self) -> Result<LoadResults, Failure> {
        self.stop.store(true, Ordering::Release);
        let mut results = LoadResults {
            keys: std::mem::take(&mut self.keys),
            ..LoadResults::default()
        };
        for thread in self.threads.drain(..) {
            let tally = thread
                .join()
                .map_err(|_| Failure::internal("a load thread panicked"))?;
            results.reads += tally.reads;
            results.writes += tally.writes;
            results.errors.extend(tally.errors);
            results.stale.extend(tally.stale);
        }
        Ok(results)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

type Request = fn(&mut Redis, &Counter, &mut Tally) -> Result<(), String>;

fn run(address: &str, keys: &[Counter], stop: &AtomicBool, request: Request) -> Tally {
    let mut tally = Tally::default();
    let mut connection = None;
    for counter in keys.iter().cycle() {
        if stop.load(Ordering::Acquire) {
            break;
        }
        let begun = Instant::now();
        let outcome = match connection.take() {
            Some(redis) => Ok(redis),
            None => resp::connect(address).map_err(|error| error.to_string()),
        };
        let outcome =
            outcome.and_then(|mut redis| request(&mut redis, counter, &mut tally).map(|()| redis));
        match outcome {
            Ok(redis) => {
                connection = Some(redis);
                std::thread::sleep(PAUSE);
            }
            Err(error) => {
                tally.errors.push((begun, error));
                std::thread::sleep(BACK_OFF);
            }
        }
    }
    tally
}

fn write(redis: &mut Redis, counter: &Counter, tally: &mut Tally) -> Result<(), String> {
    let next = counter.attempted.fetch_add(1, Ordering::AcqRel) + 1;
    let reply = redis
        .call(&["SET", &counter.key, &next.to_string()])
        .map_err(|error| error.to_string())?;
    if reply != Reply::OK {
        return Err(format!("SET {}: {reply:?}", counter.key));
    }
    counter.acknowledged.store(next, Ordering::Release);
    tally.writes += 1;
    Ok(())
}

fn read(redis: &mut Redis, counter: &Counter, tally: &mut Tally) -> Result<(), String> {
    let min = counter.acknowledged.load(Ordering::Acquire);
    let reply = redis
        .call(&["GET", &counter.key])
        .map_err(|error| error.to_string())?;
    let value = match &reply {
        Reply::Null => 0,
        Reply::Bulk(_) => resp::text(&reply)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0),
        _ => return Err(format!("GET {}: {reply:?}", counter.key)),
    };
    let max = counter.attempted.load(Ordering::Acquire);
    if !(min..=max).contains(&value) {
        tally.stale.push(format!(
            "{} was {value} after {min} had been acknowledged",
            counter.key
        ));
    }
    tally.reads += 1;
    Ok(())
}
