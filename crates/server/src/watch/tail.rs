//! Follows the end of a keyspace's log once for all watches that wait on this node.
//!
//! A tail delivers no changes. It shows a watch which part of the log has none for its filter, and
//! wakes it when that part ends. Without a tail, a watch polls the log itself.
//!
//! **Invariant:** no change after a filter's `quiet_after` and up to the tail's position matches it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_changes::protocol::MAX_WAIT_MS;
use rkv_changes::{Error, KeyFilter, Page, Position, Reader, Record};
use rkv_types::store::key_layout::{key_of, slot_of};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::idle::IdlePeriod;
use super::skipping::Skipping;
use crate::task;

/// The pause after records that woke no watch.
const PAUSE: Duration = Duration::from_millis(10);
/// A filter is forgotten once no watch has used it for one such interval.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum memory of the filters of one tail.
const MAX_BYTES: usize = 64 << 20;
/// The approximate memory of a filter without its key.
const FILTER_BYTES: usize = 512;

/// The number of the Raft keyspace that stores a log, and the progress interval of its watches.
type TailId = (u32, u64);

/// The running tails.
#[derive(Default)]
pub(super) struct Tails(Mutex<BTreeMap<TailId, Weak<Tail>>>);

impl Tails {
    pub(super) fn get(&self, id: TailId) -> Option<Arc<Tail>> {
        self.0
            .lock()
            .get(&id)?
            .upgrade()
            .filter(|it| !it.0.lock().has_ended)
    }

    /// Starts a tail at `start`, unless one is running. It ends at its first error, when unused,
    /// or when `retention_s` changes. That returns `None` once the keyspace has lost this log.
    pub(super) fn start(
        &self,
        id: TailId,
        reader: Reader,
        is_quorum: bool,
        start: Position,
        retention_s: impl Fn() -> Option<u32> + Send + 'static,
    ) -> Arc<Tail> {
        let initial = retention_s();
        let is_current = move || initial.is_some() && retention_s() == initial;
        let mut all = self.0.lock();
        all.retain(|_, it| it.upgrade().is_some_and(|it| !it.0.lock().has_ended));
        if let Some(tail) = all.get(&id).and_then(Weak::upgrade) {
            return tail;
        }
        let tail = Arc::new(Tail(Mutex::new(State {
            through: start,
            idle: IdlePeriod::new(start, initial.unwrap_or(0)),
            ..State::default()
        })));
        all.insert(id, Arc::downgrade(&tail));
        let own = tail.clone();
        task::spawn(async move {
            if let Err(error) = own.follow(reader, is_quorum, is_current).await {
                tracing::debug!(%error, "failed to follow a change log for its watches");
            }
            own.0.lock().end();
        });
        tail
    }
}

/// The state of one filter.
struct Interest {
    quiet_after: Position,
    /// Publishes a position before the next match, and is then replaced.
    wake: watch::Sender<Position>,
    is_used: bool,
}

impl Interest {
    /// Records a match after `before` and up to `record`. Returns whether a watch was waiting.
    fn wake(&mut self, before: Position, record: Position) -> bool {
        self.quiet_after = record;
        !self.wake.is_closed() && std::mem::take(&mut self.wake).send(before).is_ok()
    }
}

#[derive(Default)]
struct State {
    through: Position,
    clock_offset_ms: i64,
    /// `through` includes all records that were committed before this time.
    complete_at: Option<Instant>,
    idle: IdlePeriod,
    skipping: Skipping,
    keys: HashMap<Bytes, Interest>,
    prefixes: HashMap<Bytes, Interest>,
    prefix_lengths: BTreeSet<usize>,
    bytes: usize,
    has_ended: bool,
}

impl State {
    /// Returns the state of a filter, which it adds if there is room.
    fn interest(&mut self, filter: &KeyFilter) -> Option<&mut Interest> {
        let (all, key) = match filter {
            KeyFilter::Key(key) => (&mut self.keys, key),
            KeyFilter::Prefix(prefix) => (&mut self.prefixes, prefix),
        };
        if !all.contains_key(key) && !self.has_ended && self.bytes + key.len() < MAX_BYTES {
            self.bytes += FILTER_BYTES + key.len();
            if matches!(filter, KeyFilter::Prefix(_)) {
                self.prefix_lengths.insert(key.len());
            }
            let interest = Interest {
                quiet_after: self.through,
                wake: watch::Sender::default(),
                is_used: true,
            };
            // The key may be a slice of a connection's buffer.
            all.insert(Bytes::copy_from_slice(key), interest);
            self.skipping.interrupt();
        }
        let interest = all.get_mut(key)?;
        interest.is_used = true;
        Some(interest)
    }

    /// Returns whether a filter matches a record with these keys, or a flush.
    fn matches(&self, keys: Option<&[Bytes]>) -> bool {
        let matches_key = |key: &Bytes| {
            let mut lengths = self.prefix_lengths.range(..=key.len());
            self.keys.contains_key(key)
                || lengths.any(|length| self.prefixes.contains_key(&key[..*length]))
        };
        keys.is_none_or(|keys| keys.iter().any(matches_key))
    }

    /// Passes a record with these keys, or a flush. Returns whether it woke a watch.
    fn pass(&mut self, record: Position, keys: Option<&[Bytes]>) -> bool {
        let (before, mut has_woken) = (std::mem::replace(&mut self.through, record), false);
        let mut wake = |it: &mut Interest| has_woken |= it.wake(before, record);
        if keys.is_none() {
            self.keys
                .values_mut()
                .chain(self.prefixes.values_mut())
                .for_each(&mut wake);
        }
        for key in keys.unwrap_or_default() {
            self.keys.get_mut(key).into_iter().for_each(&mut wake);
            for length in self.prefix_lengths.range(..=key.len()) {
                self.prefixes
                    .get_mut(&key[..*length])
                    .into_iter()
                    .for_each(&mut wake);
            }
        }
        has_woken
    }

    /// Forgets the unused filters, and returns whether any remain.
    fn sweep(&mut self) -> bool {
        self.bytes = 0;
        for all in [&mut self.keys, &mut self.prefixes] {
            all.retain(|_, it| std::mem::replace(&mut it.is_used, !it.wake.is_closed()));
            self.bytes += all.keys().map(|it| FILTER_BYTES + it.len()).sum::<usize>();
        }
        self.prefix_lengths = self.prefixes.keys().map(Bytes::len).collect();
        self.bytes > 0
    }

    fn end(&mut self) {
        self.pass(self.through, None);
        *self = State {
            has_ended: true,
            ..State::default()
        };
    }
}

/// Returns at least the keys that a record changes, or `None` for a flush.
fn changed_keys(record: &Record, is_quorum: bool) -> Result<Option<Vec<Bytes>>, Error> {
    if is_quorum {
        let (info, keys) = rkv_feed::logged_keys(record)?;
        return Ok((!info.flushes).then_some(keys));
    }
    let contents = record.contents()?;
    let keys = contents.changed.map(|mut changed| {
        let heads = contents.writes.iter().filter(|it| slot_of(&it.0).1);
        changed.keys.extend(heads.map(|it| key_of(&it.0).0));
        changed.keys
    });
    Ok((!contents.header.flushes).then(|| keys.unwrap_or_default()))
}

/// The result of [`Tail::wait`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Waited {
    /// Nothing that was committed before the watch's request matches, nor up to the page's end.
    Quiet(Page<rkv_changes::Change>),
    /// Nothing matches up to this position. The watch must read on from there.
    ReadAfter(Position),
    /// The tail has ended, or has no room for the filter.
    Untracked,
}

/// Lets a wait continue while the log is idle.
#[derive(Clone, Copy)]
pub(super) struct Extension {
    /// The position that the client has.
    pub(super) client: Position,
    /// The end of the client's own wait.
    pub(super) deadline: Instant,
}

/// The end of one log, and the filters that wait there.
#[derive(Default)]
pub(super) struct Tail(Mutex<State>);

impl Tail {
    async fn follow(
        &self,
        mut reader: Reader,
        is_quorum: bool,
        is_current: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let (mut after, mut swept_at) = (self.0.lock().through, Instant::now());
        // A busy keyspace with several shards always has more, so a fixed position ends each round.
        let mut round: Option<(Instant, Position)> = None;
        let mut wait_ms = MAX_WAIT_MS;
        while is_current() {
            let (started, mut has_woken) = (Instant::now(), false);
            let page = reader.read_records(after, wait_ms).await?;
            wait_ms = MAX_WAIT_MS;
            for record in &page.items {
                let keys = changed_keys(record, is_quorum)?;
                let mut state = self.0.lock();
                state.idle.add_record(record.position, record.body.len());
                has_woken |= state.pass(record.position, keys.as_deref());
            }
            after = page.through;
            let completed = round
                .take_if(|it| it.1.offset() <= after.offset())
                .map(|it| it.0);
            let completed = if page.has_more {
                completed
            } else {
                Some(started)
            };
            {
                let mut state = self.0.lock();
                (state.through, state.clock_offset_ms) = (after, page.clock_offset_ms);
                state.complete_at = state.complete_at.max(completed);
                if swept_at.elapsed() >= SWEEP_INTERVAL {
                    swept_at = Instant::now();
                    if !state.sweep() {
                        return Ok(());
                    }
                }
            }
            if completed.is_none() && round.is_none() {
                round = Some((Instant::now(), reader.latest().await?));
            } else if completed.is_some() && !has_woken {
                if !page.items.is_empty() {
                    sleep(PAUSE).await;
                }
                if reader.is_sharded() && self.skip(&reader, after, is_quorum).await {
                    wait_ms = 0;
                }
            }
        }
        Ok(())
    }

    /// Waits until the records after a position need an ordered read. Returns `false` at once if
    /// the tail must stay current.
    async fn skip(&self, reader: &Reader, after: Position, is_quorum: bool) -> bool {
        let Some(end) = self.0.lock().skipping.begin(Instant::now()) else {
            return false;
        };
        let is_wanted = |record: &Record| match changed_keys(record, is_quorum) {
            Ok(keys) => self.0.lock().matches(keys.as_deref()),
            Err(_) => true,
        };
        tokio::select! {
            () = end => {}
            () = reader.peek(after, is_wanted) => {}
        }
        true
    }

    /// Returns whether a position is known to be in the tail's history.
    pub(super) fn has_passed(&self, position: Position) -> bool {
        let through = self.0.lock().through;
        position.timeline() == through.timeline() && position <= through
    }

    /// Records that a watch has found no match after `after` and up to `through`.
    pub(super) fn record_quiet(&self, filter: &KeyFilter, after: Position, through: Position) {
        if let Some(interest) = self.0.lock().interest(filter)
            && (after.offset()..=through.offset()).contains(&interest.quiet_after.offset())
        {
            interest.quiet_after = after;
        }
    }

    /// See [`IdlePeriod::postpone`]. Only a read of the log after `since` shows that it is idle.
    fn postpone(
        self: &Arc<Self>,
        client: Position,
        since: Instant,
    ) -> Option<impl Future<Output = ()>> {
        let state = &mut *self.0.lock();
        // The tail's task has one reference, and each waiting watch another.
        let watches = Arc::strong_count(self) - 1;
        let wait = state.idle.postpone(client, state.through, watches);
        wait.filter(|_| state.complete_at >= Some(since))
    }

    /// Waits until `deadline` for a match after a position, for a request that arrived at `since`.
    pub(super) async fn wait(
        self: &Arc<Self>,
        filter: &KeyFilter,
        after: Position,
        since: Instant,
        deadline: Instant,
        extension: Option<Extension>,
    ) -> Waited {
        let mut wake = match self.0.lock().interest(filter) {
            None => return Waited::Untracked,
            Some(it) if after.offset() < it.quiet_after.offset() => {
                return Waited::ReadAfter(after);
            }
            Some(it) => it.wake.subscribe(),
        };
        if Instant::now() < deadline {
            self.0.lock().skipping.watch_waits(since, deadline);
            drop(timeout_at(deadline, wake.changed()).await);
        }
        if let Some(extension) = extension.filter(|it| it.deadline > deadline)
            && let Some(postponed) = self.postpone(extension.client, since)
        {
            tokio::select! {
                _ = wake.changed() => {}
                _ = timeout_at(extension.deadline, postponed) => {}
            }
        }
        let later = |it: Position| {
            if it.offset() > after.offset() {
                it
            } else {
                after
            }
        };
        // Under the lock, either the match is published or the tail has not passed it.
        let state = self.0.lock();
        if wake.has_changed().is_err() {
            return Waited::ReadAfter(later(*wake.borrow()));
        }
        match state.complete_at >= Some(since) {
            true => Waited::Quiet(Page {
                items: Vec::new(),
                through: later(state.through),
                has_more: false,
                clock_offset_ms: state.clock_offset_ms,
            }),
            false => Waited::ReadAfter(later(state.through)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn at(ms: u64) -> Position {
        Position::at_ms(ms)
    }

    #[tokio::test]
    async fn only_matching_watches_wake_and_skip_to_their_first_match() {
        let (tail, now) = (Arc::<Tail>::default(), Instant::now());
        let filters = [
            KeyFilter::Key("a".into()),
            KeyFilter::Prefix("a".into()),
            KeyFilter::Key("z".into()),
        ];
        let never = now + Duration::from_secs(3_600);
        let mut waits = filters
            .each_ref()
            .map(|it| Box::pin(tail.wait(it, at(0), now, never, None)));
        assert!(waits.iter_mut().all(|it| it.now_or_never().is_none()));
        for (ms, key, wakes) in [
            (1, "b", false),
            (2, "ab", true),
            (3, "ac", false),
            (4, "a", true),
        ] {
            assert_eq!(tail.0.lock().matches(Some(&[key.into()])), key != "b");
            assert_eq!(tail.0.lock().pass(at(ms), Some(&[key.into()])), wakes);
        }
        assert!(
            (0..3).all(|_| tail.0.lock().sweep()),
            "a waiting filter stays"
        );
        assert!(tail.0.lock().pass(at(5), None));
        assert_eq!(
            waits.map(FutureExt::now_or_never),
            [3, 1, 4].map(|ms| Some(Waited::ReadAfter(at(ms))))
        );
        assert!(!(0..2).all(|_| tail.0.lock().sweep()));
    }

    #[tokio::test]
    async fn many_watches_of_an_idle_log_sleep_until_a_match_many_records_or_their_renewal() {
        let (tail, now) = (Arc::<Tail>::default(), Instant::now());
        let _others = vec![tail.clone(); 1_000];
        *tail.0.lock() = State {
            through: at(900_000),
            idle: IdlePeriod::new(at(0), 3_600),
            complete_at: Some(now),
            ..State::default()
        };
        let [written, quiet] = ["a", "z"].map(|key| KeyFilter::Key(key.into()));
        let wait = |filter, client_ms| {
            let extension = Extension {
                client: at(client_ms),
                deadline: now + Duration::from_secs(3_600),
            };
            let wait = tail.wait(filter, at(900_000), now, now, Some(extension));
            Box::pin(timeout_at(now + Duration::from_secs(60), wait).map(Result::unwrap))
        };
        assert!(matches!(wait(&quiet, 1).await, Waited::Quiet(_)));

        let filters = [&quiet; 40].into_iter().chain([&written]);
        let mut waits = Vec::from_iter(filters.map(|it| wait(it, 900_000)));
        assert!(waits.iter_mut().all(|it| it.now_or_never().is_none()));
        tail.0.lock().pass(at(900_001), Some(&["a".into()]));
        let matched = waits.pop().unwrap().now_or_never();
        assert_eq!(matched, Some(Waited::ReadAfter(at(900_000))));
        assert!(waits.iter_mut().all(|it| it.now_or_never().is_none()));
        tail.0.lock().idle.add_record(at(900_001), usize::MAX);
        for waited in futures::future::join_all(waits).await {
            assert!(matches!(waited, Waited::Quiet(page) if page.through == at(900_001)));
        }
    }

    #[tokio::test]
    async fn only_checked_records_are_skipped() {
        let (tail, now, filter) = (
            Arc::<Tail>::default(),
            Instant::now(),
            KeyFilter::Key("a".into()),
        );
        let wait = |ms| {
            tail.wait(&filter, at(ms), now, now, None)
                .now_or_never()
                .unwrap()
        };
        tail.0.lock().pass(at(5), Some(&[]));
        assert_eq!(wait(1), Waited::ReadAfter(at(1)));
        tail.record_quiet(&filter, at(1), at(4));
        assert_eq!(wait(1), Waited::ReadAfter(at(1)));
        tail.record_quiet(&filter, at(1), at(5));
        assert_eq!(wait(1), Waited::ReadAfter(at(5)), "the tail may be behind");
        tail.0.lock().complete_at = Some(now);
        assert!(matches!(wait(1), Waited::Quiet(page) if page.through == at(5)));
        tail.0.lock().pass(at(6), Some(&["a".into()]));
        assert_eq!(wait(5), Waited::ReadAfter(at(5)));
        tail.0.lock().end();
        assert_eq!(wait(6), Waited::Untracked);
    }
}
