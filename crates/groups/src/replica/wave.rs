//! Brings writes to the log in waves, where a disk's sync takes most of the time.
//!
//! Callers who were just answered often write again. If the first of them did not wait for the others, its entry would be synced alone
//! on three disks, and the rest would wait for two syncs each time. So while a wave is synced, what comes waits for the next one; that one begins
//! when as many are there as were under way, or [`PATIENCE_MS`] after the sync. A single caller never waits. When waiting was in vain
//! it is tried ever more rarely.
//!
//! A wave that takes the processors as long as a sync takes the disk is full, and waits for nothing: from there on it pays more to evaluate
//! one wave while another is synced.

use rkv_raft::RequestId;
use rkv_storage::Backoff;

/// So long after a sync a wave begins without those that have not come.
const PATIENCE_MS: u64 = 5;
/// One in so many may be late.
const LATE_PART: usize = 8;
/// Below that a sync is not what takes the time, in milliseconds.
const SHORT_SYNC: f64 = 0.5;
/// So many commands take the processors about a millisecond, on their way from the callers to a majority and back.
const COMMANDS_A_MS: f64 = 64.0;
/// How much the last sync counts in what they usually take.
const LAST: f64 = 1.0 / 16.0;

/// The next wave of a leader.
#[derive(Debug, Default)]
pub(super) struct Wave {
    requests: Vec<RequestId>,
    commands: usize,
    /// When the write began that is being synced.
    synced_since: Option<u64>,
    /// How many commands it waits for after a sync, and until when.
    awaits: Option<(usize, u64)>,
    /// Milliseconds that a sync takes, by a clock that counts whole ones.
    sync_ms: f64,
    backoff: Backoff,
}

impl Wave {
    /// Whether who comes now waits for others.
    pub(super) fn waits(&self) -> bool {
        let is_worth_it = self.sync_ms >= SHORT_SYNC && !self.backoff.rests();
        self.awaits.is_some() || (self.synced_since.is_some() && is_worth_it)
    }

    pub(super) fn add(&mut self, request: RequestId, commands: usize) {
        self.requests.push(request);
        self.commands += commands;
    }

    /// A write begins that is synced.
    pub(super) fn leaves(&mut self, now: u64) {
        self.synced_since.get_or_insert(now);
    }

    /// It was synced. `under_way`: commands that are not answered, with those that wait here.
    pub(super) fn has_landed(&mut self, now: u64, under_way: usize) {
        let Some(since) = self.synced_since.take() else {
            return;
        };
        let took = now.saturating_sub(since) as f64;
        self.sync_ms += (took - self.sync_ms) * LAST;
        if self.backoff.rests() {
            self.backoff.skip();
        } else if under_way > 1 && self.sync_ms >= SHORT_SYNC {
            let most_late = under_way / LATE_PART;
            self.awaits = Some((under_way - most_late, now + PATIENCE_MS));
        }
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.requests.into_iter()
    }

    /// When it begins at the latest.
    pub(super) fn due(&self) -> Option<u64> {
        self.awaits.map(|(_, until)| until)
    }

    fn is_full(&self) -> bool {
        self.commands as f64 >= self.sync_ms.max(1.0) * COMMANDS_A_MS
    }

    /// Those that go to the log now.
    pub(super) fn take(&mut self, now: u64) -> Vec<RequestId> {
        if let Some((awaited, until)) = self.awaits {
            let is_whole = self.commands >= awaited || self.is_full();
            if !is_whole && now < until {
                return Vec::new();
            }
            self.awaits = None;
            self.backoff.tried(!is_whole);
        } else if self.waits() && !self.is_full() {
            return Vec::new();
        }
        self.commands = 0;
        std::mem::take(&mut self.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wave of a disk whose syncs take two milliseconds.
    fn wave() -> Wave {
        let mut wave = Wave::default();
        for now in 0..32 {
            wave.leaves(4 * now);
            wave.has_landed(4 * now + 2, 1);
        }
        wave
    }

    fn add(wave: &mut Wave, requests: std::ops::Range<u64>) {
        requests.for_each(|number| wave.add(RequestId(number), 1));
    }

    /// Lost without it: of many callers one is synced alone, and the others wait for two syncs each time.
    #[test]
    fn who_was_answered_is_waited_for() {
        let mut wave = wave();
        assert!(!wave.waits(), "nobody is under way");
        wave.leaves(1_000);
        assert!(wave.waits());
        add(&mut wave, 0..16);
        assert_eq!(wave.take(1_001), [], "they would wait for the disk anyway");
        wave.has_landed(1_002, 64);
        assert_eq!(wave.take(1_002), []);
        add(&mut wave, 16..56);
        assert_eq!(wave.take(1_003).len(), 56, "a few may be late");
        assert!(!wave.waits());
    }

    /// Lost without it: with hundreds of callers the processors are idle during each sync, and the disks between two.
    #[test]
    fn a_full_wave_waits_for_nothing() {
        let mut wave = wave();
        wave.leaves(1_000);
        add(&mut wave, 0..100);
        assert_eq!(wave.take(1_001), [], "a sync takes longer than they do");
        add(&mut wave, 100..128);
        assert_eq!(wave.take(1_001).len(), 128);
        wave.has_landed(1_002, 512);
        add(&mut wave, 128..256);
        assert_eq!(wave.take(1_002).len(), 128);
    }

    /// Lost without it: a caller who is alone, or whose store is in memory, waits for nobody each time.
    #[test]
    fn who_is_alone_does_not_wait() {
        let mut wave = wave();
        wave.leaves(1_000);
        wave.has_landed(1_002, 1);
        assert!(!wave.waits());
        let mut quick = Wave::default();
        quick.leaves(1_000);
        assert!(!quick.waits());
        quick.has_landed(1_000, 64);
        assert!(!quick.waits());
    }

    /// Lost without it: callers who come as they like, or are far away, wait for each other at every sync.
    #[test]
    fn in_vain_is_not_tried_often() {
        let (mut wave, mut now, mut late) = (wave(), 1_000, 0);
        for _ in 0..10_000 {
            wave.leaves(now);
            wave.has_landed(now + 2, 64);
            now = wave.due().unwrap_or(now + 2);
            late += u32::from(wave.waits());
            add(&mut wave, 0..3);
            assert_eq!(wave.take(now).len(), 3);
        }
        assert!((30..100).contains(&late), "{late}");
    }
}
