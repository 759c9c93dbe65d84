use std::time::Duration;

use super::*;

const DAY_MS: u64 = 24 * HOUR_MS;
const WEEKLY: ScrubSettings = ScrubSettings {
    interval: Duration::from_millis(7 * DAY_MS),
    bytes_per_s: 1_000_000,
};
const STORE_BYTES: u64 = 300_000_000;

/// A scrubber with simulated clocks, whose store's cursor is an offset.
struct Node {
    settings: ScrubSettings,
    schedule: Schedule,
    now: Now,
    saved: Option<Vec<u8>>,
    read_bytes: u64,
    /// The monotonic times at which passes began.
    starts: Vec<u64>,
    corrupt_offset: Option<u64>,
    is_failing: bool,
    shards: Vec<ShardScrubState>,
}

impl Node {
    /// Returns a node whose first pass is due after one day.
    fn new(settings: ScrubSettings) -> Node {
        let now = Now {
            monotonic_ms: 0,
            wall_ms: 20_000 * DAY_MS,
        };
        Node {
            settings,
            schedule: Schedule::new(settings, None, DAY_MS, now),
            now,
            saved: None,
            read_bytes: 0,
            starts: Vec::new(),
            corrupt_offset: None,
            is_failing: false,
            shards: Vec::new(),
        }
    }

    fn restart(&mut self) {
        let saved = self.saved.as_ref();
        let checkpoint = saved.map(|bytes| rmp_serde::from_slice(bytes).unwrap());
        self.schedule = Schedule::new(self.settings, checkpoint, DAY_MS, self.now);
    }

    fn run(&mut self, ms: u64) {
        let until = self.now.monotonic_ms + ms;
        while self.now.monotonic_ms < until {
            let now_ms = self.now.monotonic_ms;
            match self.schedule.next_action(now_ms) {
                Action::Wait { ms } => {
                    assert!(ms > 0);
                    self.now.monotonic_ms += ms.min(until - now_ms);
                    self.now.wall_ms += ms.min(until - now_ms);
                }
                Action::Save => {
                    self.saved = rmp_serde::to_vec_named(&self.schedule.checkpoint(self.now)).ok();
                }
                Action::Begin(_) => {
                    self.starts.push(now_ms);
                    self.schedule.files_verified(Vec::new());
                }
                Action::Verify { cursor, max_bytes } => {
                    let result = self.verify(&cursor, max_bytes);
                    self.schedule.store_verified(now_ms, result);
                }
                Action::Compare(ScrubRequest { id, .. }) => {
                    let shards = self.shards.iter().cloned();
                    let shards = Vec::from_iter(shards.map(|state| ShardScrub { id, state }));
                    self.schedule.shards_polled(now_ms, &shards);
                }
            }
        }
    }

    fn verify(&mut self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, String> {
        if self.is_failing {
            return Err("I/O error".to_owned());
        }
        let start = cursor.try_into().map_or(0, u64::from_be_bytes);
        let end = STORE_BYTES.min(start + max_bytes);
        self.read_bytes += end - start;
        let corrupt = self.corrupt_offset.filter(|it| (start..end).contains(it));
        Ok(ScrubStep {
            next: (end < STORE_BYTES).then(|| end.to_be_bytes().to_vec().into()),
            read_bytes: end - start,
            remaining_bytes: STORE_BYTES - end,
            corrupt: Vec::from_iter(corrupt.map(|_| "table 7".to_owned())),
        })
    }

    fn report(&self) -> ScrubReport {
        self.schedule.report(self.now)
    }

    fn pass(&self) -> ScrubPass {
        self.report().pass.unwrap()
    }
}

#[test]
fn periodic_passes_are_staggered_and_keep_to_the_rate() {
    let mut node = Node::new(WEEKLY);
    node.run(DAY_MS + 150_000);
    assert_eq!(node.read_bytes, STORE_BYTES / 2);
    assert_eq!(
        (node.pass().percent, node.report().completed_ms),
        (50, None)
    );
    node.run(15 * DAY_MS);
    assert_eq!(node.starts, [DAY_MS, 8 * DAY_MS, 15 * DAY_MS]);
    let report = node.report();
    assert_eq!(report.total_read_bytes, 3 * STORE_BYTES);
    assert_eq!(report.completed_ms.unwrap() / DAY_MS, 20_015);
    assert!(!report.is_overdue);
}

#[test]
fn restart_continues_the_pass_and_keeps_its_findings() {
    let mut node = Node::new(WEEKLY);
    node.corrupt_offset = Some(5);
    node.run(DAY_MS + 200_000);
    node.restart();
    node.run(DAY_MS);
    assert!(node.read_bytes <= STORE_BYTES + 60 * WEEKLY.bytes_per_s);
    let before = node.report();
    node.restart();
    assert_eq!(node.report().completed_ms, before.completed_ms);
    let pass = node.pass();
    assert_eq!((pass.read_bytes, pass.corruptions), (STORE_BYTES, 1));
    assert_eq!(pass.corrupt, ["table 7"]);
}

#[test]
fn clock_that_goes_back_at_every_restart_postpones_no_pass() {
    let mut node = Node::new(WEEKLY);
    for _ in 0..10 {
        node.run(DAY_MS);
        node.now.wall_ms -= 365 * DAY_MS;
        node.restart();
    }
    assert_eq!(node.read_bytes, 2 * STORE_BYTES);
}

#[test]
fn clock_that_was_far_ahead_postpones_no_pass() {
    let mut node = Node::new(WEEKLY);
    node.run(1);
    node.now.wall_ms += 3_650 * DAY_MS;
    node.restart();
    node.run(HOUR_MS);
    node.now.wall_ms -= 3_650 * DAY_MS;
    node.restart();
    node.run(7 * DAY_MS + HOUR_MS);
    assert_eq!(node.starts.len(), 2);
    assert!(node.report().completed_ms.unwrap() <= node.now.wall_ms);
}

#[test]
fn request_runs_once_even_if_periodic_passes_are_off() {
    let mut node = Node::new(ScrubSettings::OFF);
    node.run(30 * DAY_MS);
    assert_eq!((node.read_bytes, node.report().is_overdue), (0, false));
    for _ in 0..2 {
        node.schedule.request(1, STORE_BYTES);
        node.run(1_100);
        assert_eq!(node.pass().phase, ScrubPhase::Ended);
        assert_eq!(node.read_bytes, STORE_BYTES);
    }
}

#[test]
fn result_of_a_request_outlasts_periodic_passes() {
    let mut node = Node::new(WEEKLY);
    node.run(DAY_MS + 1_000);
    node.schedule.request(4, STORE_BYTES);
    node.run(15 * DAY_MS);
    node.schedule.request(4, STORE_BYTES);
    let report = node.report();
    assert_eq!(node.pass().number, 0);
    assert_eq!(report.requested().unwrap().number, 4);
    assert_eq!(report.requested().unwrap().read_bytes, STORE_BYTES);
}

#[test]
fn failing_passes_are_repeated_and_become_overdue() {
    let mut node = Node::new(WEEKLY);
    node.is_failing = true;
    node.run(15 * DAY_MS);
    assert!(node.report().is_overdue);
    assert!(node.pass().error.unwrap().ends_with("I/O error"));
    node.is_failing = false;
    node.run(2 * HOUR_MS);
    assert!(!node.report().is_overdue);
}

#[test]
fn pass_waits_for_running_comparisons_but_not_for_blocked_ones() {
    let mut node = Node::new(ScrubSettings::OFF);
    let (reason, divergence) = ("c is down".to_owned(), Some("b differs".to_owned()));
    node.shards = vec![
        ShardScrubState::Running { percent: 30 },
        ShardScrubState::Blocked { reason },
        ShardScrubState::NotLed,
    ];
    node.schedule.request(1, u64::MAX);
    node.run(MINUTE_MS);
    let pass = node.pass();
    assert_eq!((pass.phase, pass.percent), (ScrubPhase::Comparing, 30));
    node.shards[0] = ShardScrubState::Compared { divergence };
    node.run(3_000);
    let pass = node.pass();
    assert_eq!((pass.phase, pass.compared_shards), (ScrubPhase::Ended, 1));
    assert_eq!(pass.diverged, ["b differs"]);
    assert_eq!(pass.uncompared, ["c is down"]);
}
