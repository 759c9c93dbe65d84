//! Runs the scheduler under a simulated clock.

use std::collections::BTreeMap;

use rkv_ring::Partition;

use super::*;
use crate::fixtures::ID;

const SLICE_US: u64 = 500;
const SECOND_US: u64 = 1_000_000;
const LONG_DELAY_US: u64 = 20_000;

fn job(partition: u16, activity: Activity) -> Job {
    let partition = Partition(partition);
    (VnodeId { partition, ..ID }, activity)
}

/// A node whose jobs never end.
#[derive(Default)]
struct Node {
    scheduler: Scheduler<()>,
    now_us: u64,
    has_requests: bool,
    /// The wait for the writer after each slice.
    write_delay_us: u64,
}

impl Node {
    fn with(jobs: &[Job]) -> Node {
        let mut node = Node::default();
        jobs.iter().for_each(|job| node.scheduler.ready(*job));
        node
    }

    /// Runs for `duration_us`, and returns the percentage of that time that each job got.
    fn run(&mut self, duration_us: u64) -> BTreeMap<Job, u64> {
        let (mut used_us, end_us) = (BTreeMap::new(), self.now_us + duration_us);
        while self.now_us < end_us {
            if self.has_requests {
                self.scheduler.share.record_request();
            }
            match self.scheduler.next(self.now_us) {
                Ok(Slice::Job(job)) => {
                    self.scheduler.ready(job);
                    self.scheduler.charge(self.now_us, self.now_us + SLICE_US);
                    self.scheduler.writes_submitted();
                    self.scheduler.writes_completed(self.write_delay_us);
                    self.now_us += SLICE_US;
                    *used_us.entry(job).or_default() += SLICE_US;
                }
                Err(NextSlice::After(pause)) => {
                    self.now_us += (pause.as_micros() as u64).next_multiple_of(1_000);
                }
                next => panic!("unexpected {next:?}"),
            }
        }
        let percent = |us: u64| (us * 100 + duration_us / 2) / duration_us;
        used_us.values_mut().for_each(|us| *us = percent(*us));
        used_us
    }
}

#[test]
fn classes_share_the_time_by_their_prices_and_jobs_take_turns() {
    let jobs = [
        job(0, Activity::Hints),
        job(0, Activity::Handoff),
        job(0, Activity::Sweep),
        job(1, Activity::Deletion),
    ];
    let percents = Node::with(&jobs).run(SECOND_US);
    assert_eq!(jobs.map(|job| percents[&job]), [57, 29, 7, 7]);
}

#[test]
fn idle_class_passes_its_time_on_and_saves_none() {
    let (sweep, hints) = (job(0, Activity::Sweep), job(0, Activity::Hints));
    let mut node = Node::with(&[sweep]);
    assert_eq!(node.run(10 * SECOND_US)[&sweep], 100);
    node.scheduler.ready(hints);
    assert_eq!(node.run(SECOND_US)[&sweep], 20);
}

#[test]
fn share_falls_to_the_floor_only_while_requests_are_delayed() {
    let handoff = job(0, Activity::Handoff);
    let mut node = Node::with(&[handoff]);
    let mut settled_percent = |has_requests, write_delay_us| {
        (node.has_requests, node.write_delay_us) = (has_requests, write_delay_us);
        node.run(3 * SECOND_US);
        node.run(SECOND_US)[&handoff]
    };
    assert_eq!(settled_percent(true, 0), 100);
    assert_eq!(settled_percent(true, LONG_DELAY_US), 5);
    assert_eq!(settled_percent(true, 0), 100);
    assert_eq!(settled_percent(false, LONG_DELAY_US), 100);
}

#[test]
fn setting_and_full_store_raise_the_floor() {
    for (min_percent, is_store_full, expected) in
        [(30, false, 30), (100, false, 100), (5, true, 50)]
    {
        let expiry = job(0, Activity::Expiry);
        let mut node = Node::with(&[expiry]);
        (node.has_requests, node.write_delay_us) = (true, LONG_DELAY_US);
        node.scheduler.share.min_percent = min_percent;
        node.scheduler.share.is_store_full = is_store_full;
        node.run(3 * SECOND_US);
        assert_eq!(node.run(SECOND_US)[&expiry], expected);
    }
}

#[test]
fn late_task_lowers_the_share() {
    let handoff = job(0, Activity::Handoff);
    let mut scheduler = Scheduler::<()>::default();
    for now_us in (0..SECOND_US).step_by(LONG_DELAY_US as usize) {
        scheduler.share.record_request();
        scheduler.ready(handoff);
        if scheduler.next(now_us).is_ok() {
            scheduler.charge(now_us, now_us + SLICE_US);
        }
    }
    assert!(scheduler.share.percent() < 10);
}

#[test]
fn slices_wait_for_the_writer_but_an_overdue_page_does_not() {
    let mut scheduler = Scheduler::default();
    let deletion = job(0, Activity::Deletion);
    (0..MAX_WRITING_SLICES).for_each(|_| scheduler.writes_submitted());
    scheduler.ready(deletion);
    assert_eq!(scheduler.next(0), Err(NextSlice::WhenWoken));

    scheduler.receive("page", 0);
    let wait = Duration::from_micros(MAX_PAGE_WAIT_US);
    assert_eq!(scheduler.next(0), Err(NextSlice::After(wait)));
    assert!(matches!(
        scheduler.next(MAX_PAGE_WAIT_US),
        Ok(Slice::Page { .. })
    ));
    assert_eq!(scheduler.next(MAX_PAGE_WAIT_US), Err(NextSlice::WhenWoken));

    scheduler.take_wakeup();
    scheduler.writes_completed(0);
    assert!(scheduler.take_wakeup());
    assert_eq!(scheduler.next(MAX_PAGE_WAIT_US), Ok(Slice::Job(deletion)));
}

#[test]
fn settlement_waits_neither_for_a_pause_nor_for_the_writer() {
    let mut node = Node::with(&[job(0, Activity::Handoff)]);
    (node.has_requests, node.write_delay_us) = (true, LONG_DELAY_US);
    node.run(3 * SECOND_US);
    let (scheduler, settlement) = (&mut node.scheduler, job(1, Activity::Settlement));
    scheduler.charge(node.now_us - 10 * SLICE_US, node.now_us);
    assert!(matches!(
        scheduler.next(node.now_us),
        Err(NextSlice::After(_))
    ));
    (0..MAX_WRITING_SLICES).for_each(|_| scheduler.writes_submitted());
    scheduler.take_wakeup();
    scheduler.ready(settlement);
    assert!(scheduler.take_wakeup());
    assert_eq!(scheduler.next(node.now_us), Ok(Slice::Job(settlement)));
}

#[test]
fn fetched_job_goes_first_and_no_job_is_queued_twice() {
    let mut scheduler = Scheduler::<()>::default();
    let (first, second) = (job(0, Activity::Count), job(1, Activity::Count));
    scheduler.ready(first);
    scheduler.ready(first);
    scheduler.fetched(second);
    assert_eq!(scheduler.next(0), Ok(Slice::Job(second)));
    assert_eq!(scheduler.next(0), Ok(Slice::Job(first)));
    assert_eq!(scheduler.next(0), Err(NextSlice::WhenWoken));
}
