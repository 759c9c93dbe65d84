//! Resolves host names without depending on the name server.
//!
//! The system's resolver blocks a thread for as long as the name server is silent, and cannot be
//! cancelled. This module therefore runs one lookup per name at a time, on a few threads of its
//! own, and callers that know an address already do not wait for it.
//!
//! A name's addresses come from two sources. Neither expires, because the handshake verifies which
//! node has answered:
//!
//! - the latest successful lookup, which a failed one does not replace;
//! - the address that the node of that name reports through gossip.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum number of lookup threads in the process.
const MAX_THREADS: usize = 16;
/// Maximum number of names. The least recently used one makes room for another.
const MAX_NAMES: usize = 16_384;
/// How long the result of a lookup is used before the name is looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_millis(400);
/// The time after the start of a lookup until which callers prefer its result to an older one.
const FRESH_ANSWER_TIMEOUT: Duration = Duration::from_millis(200);

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A cache of addresses by `HOST:PORT`. IP addresses pass through it.
pub struct Resolver {
    look_up: Box<LookUp>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: BTreeMap<String, Entry>,
    /// The names whose lookups wait for a thread.
    queue: VecDeque<String>,
    threads: usize,
}

#[derive(Default)]
struct Entry {
    /// The result of the latest successful lookup.
    answer: Vec<SocketAddr>,
    /// Why the latest lookup has failed.
    error: Option<String>,
    reported: Option<ReportedAddress>,
    /// An address at which another node has answered.
    demoted: Option<SocketAddr>,
    /// The start of the pending lookup, and a channel that closes when it completes.
    pending: Option<(Instant, watch::Sender<()>)>,
    completed_at: Option<Instant>,
    used_at: Option<Instant>,
}

/// The address that a node reports for its own name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedAddress {
    /// The address.
    pub address: SocketAddr,
    /// Whether the node's datagrams arrive from there. It then takes precedence over the name
    /// server's answer, which may be stale.
    pub is_confirmed: bool,
}

impl Entry {
    /// Returns the addresses in the order in which to try them.
    fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = self.answer.clone();
        match self.reported {
            Some(reported) if reported.is_confirmed => {
                addresses.retain(|address| *address != reported.address);
                addresses.insert(0, reported.address);
            }
            Some(reported) if !addresses.contains(&reported.address) => {
                addresses.push(reported.address);
            }
            _ => {}
        }
        addresses.sort_by_key(|address| Some(*address) == self.demoted);
        addresses
    }

    /// Returns how long a caller should wait for the lookup that began at `started`.
    fn patience(&self, started: Instant) -> Duration {
        match self.reported {
            Some(reported) if reported.is_confirmed => Duration::ZERO,
            None if self.answer.is_empty() => Duration::MAX,
            _ => FRESH_ANSWER_TIMEOUT.saturating_sub(started.elapsed()),
        }
    }

    fn complete(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.pending = None;
        self.completed_at = Some(Instant::now());
        match result {
            Ok(answer) if answer.is_empty() => self.error = None,
            Ok(answer) => (self.answer, self.error) = (answer, None),
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

impl State {
    fn entry(&mut self, name: &str) -> &mut Entry {
        if self.names.len() >= MAX_NAMES && !self.names.contains_key(name) {
            let oldest = self.names.iter().min_by_key(|(_, entry)| entry.used_at);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.names.remove(&oldest);
                self.queue.retain(|queued| *queued != oldest);
            }
        }
        let entry = self.names.entry(name.to_owned()).or_default();
        entry.used_at = Some(Instant::now());
        entry
    }
}

impl Resolver {
    /// Returns the resolver of this process. Gossip and all transports share it, so that the limit
    /// on threads holds for all of them.
    pub fn shared() -> &'static Arc<Resolver> {
        static SHARED: LazyLock<Arc<Resolver>> =
            LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));
        &SHARED
    }

    fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Resolver> {
        Arc::new(Resolver {
            look_up: Box::new(look_up),
            state: Mutex::default(),
        })
    }

    /// Returns the addresses of `name`, best first. Fails with [`ErrorKind::NotFound`] if it has
    /// never had any.
    ///
    /// While no address is known, this waits for the name server, so the caller needs a timeout. A
    /// lookup outlives the call, and a later call gets its result.
    pub async fn resolve(self: &Arc<Self>, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let pending = self.refresh(name, |entry| {
            let (started, completion) = entry.pending.as_ref()?;
            Some((entry.patience(*started), completion.subscribe()))
        });
        if let Some((patience, mut completion)) = pending.filter(|(time, _)| !time.is_zero()) {
            let _ = timeout(patience, completion.changed()).await;
        }
        let mut state = self.state.lock();
        let entry = state.entry(name);
        let addresses = entry.addresses();
        if addresses.is_empty() {
            let cause = entry.error.as_deref().unwrap_or("the name has no address");
            return Err(io::Error::new(ErrorKind::NotFound, cause));
        }
        Ok(addresses)
    }

    /// Returns the name server's latest answer for `name` without waiting, and starts a lookup if
    /// that answer is not recent.
    pub fn latest_answer(self: &Arc<Self>, name: &str) -> Vec<SocketAddr> {
        match name.parse() {
            Ok(address) => vec![address],
            Err(_) => self.refresh(name, |entry| entry.answer.clone()),
        }
    }

    /// Records the address that the node which advertises `name` reports.
    pub fn report(&self, name: &str, reported: ReportedAddress) {
        self.state.lock().entry(name).reported = Some(reported);
    }

    /// Records that another node has answered at `address`, which is tried last from now on.
    pub(crate) fn demote(&self, name: &str, address: SocketAddr) {
        if let Some(entry) = self.state.lock().names.get_mut(name) {
            entry.demoted = Some(address);
        }
    }

    /// Starts a lookup of `name` if one is due, and then calls `read` with its entry.
    fn refresh<T>(self: &Arc<Self>, name: &str, read: impl FnOnce(&Entry) -> T) -> T {
        let mut state = self.state.lock();
        let entry = state.entry(name);
        let is_recent = |completed_at: Instant| completed_at.elapsed() < REFRESH_INTERVAL;
        if entry.pending.is_some() || entry.completed_at.is_some_and(is_recent) {
            return read(entry);
        }
        entry.pending = Some((Instant::now(), watch::Sender::new(())));
        state.queue.push_back(name.to_owned());
        if state.threads < MAX_THREADS {
            let resolver = self.clone();
            let thread = std::thread::Builder::new().name("resolver".to_owned());
            match thread.spawn(move || resolver.run_lookups()) {
                Ok(_) => state.threads += 1,
                Err(error) => {
                    state.queue.pop_back();
                    state.entry(name).complete(Err(error));
                }
            }
        }
        read(state.entry(name))
    }

    /// Runs the queued lookups until none is left.
    fn run_lookups(&self) {
        let mut state = self.state.lock();
        while let Some(name) = state.queue.pop_front() {
            drop(state);
            let result = (self.look_up)(&name);
            state = self.state.lock();
            if let Some(entry) = state.names.get_mut(&name) {
                entry.complete(result);
            }
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const NAME: &str = "node:1";

    type Answer = io::Result<Vec<SocketAddr>>;

    /// Returns a resolver whose lookups hang until the test sends their results.
    fn scripted() -> (Arc<Resolver>, mpsc::Sender<Answer>) {
        let (answers, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let look_up = move |_: &str| receiver.lock().recv().unwrap_or(Ok(Vec::new()));
        (Resolver::new(look_up), answers)
    }

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    /// Lets the next lookup of [`NAME`] return `answer`, and waits until it has.
    async fn answer(resolver: &Arc<Resolver>, answers: &mpsc::Sender<Answer>, answer: Answer) {
        resolver.state.lock().entry(NAME).completed_at = None;
        let subscribe = |entry: &Entry| entry.pending.as_ref().unwrap().1.subscribe();
        let mut completion = resolver.refresh(NAME, subscribe);
        answers.send(answer).unwrap();
        let _ = completion.changed().await;
    }

    #[tokio::test]
    async fn last_answer_outlasts_a_failing_and_a_hanging_name_server() {
        let (resolver, answers) = scripted();
        answers.send(Err(io::Error::other("late"))).unwrap();
        let error = resolver.resolve(NAME).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);

        answer(&resolver, &answers, Ok(vec![address(1)])).await;
        answer(&resolver, &answers, Err(io::Error::other("down"))).await;
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);

        resolver.state.lock().entry(NAME).completed_at = None;
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
        answer(&resolver, &answers, Ok(vec![address(2)])).await;
        assert_eq!(resolver.latest_answer(NAME), [address(2)]);
    }

    #[tokio::test]
    async fn slow_lookup_serves_the_caller_after_the_one_that_gave_up() {
        let (resolver, answers) = scripted();
        let impatient = timeout(Duration::from_millis(1), resolver.resolve(NAME));
        assert!(impatient.await.is_err());
        answers.send(Ok(vec![address(1)])).unwrap();
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [address(1)]);
    }

    #[tokio::test]
    async fn hanging_lookups_are_bounded_and_do_not_delay_a_reported_address() {
        let (resolver, _answers) = scripted();
        for number in (0..100).cycle().take(1_000) {
            resolver.latest_answer(&format!("node{number}:1"));
        }
        assert_eq!(resolver.state.lock().threads, MAX_THREADS);
        assert!(resolver.state.lock().queue.len() <= 100);
        let reported = ReportedAddress {
            address: address(1),
            is_confirmed: true,
        };
        resolver.report(NAME, reported);
        let resolved = timeout(Duration::ZERO, resolver.resolve(NAME)).await;
        assert_eq!(resolved.unwrap().unwrap(), [address(1)]);
    }

    #[tokio::test]
    async fn confirmed_address_precedes_the_answer_unless_another_node_is_there() {
        let (resolver, answers) = scripted();
        answer(&resolver, &answers, Ok(vec![address(1)])).await;
        for (is_confirmed, order) in [(false, [1, 2]), (true, [2, 1])] {
            let reported = ReportedAddress {
                address: address(2),
                is_confirmed,
            };
            resolver.report(NAME, reported);
            assert_eq!(resolver.resolve(NAME).await.unwrap(), order.map(address));
        }
        resolver.demote(NAME, address(2));
        assert_eq!(resolver.resolve(NAME).await.unwrap(), [1, 2].map(address));
    }
}
