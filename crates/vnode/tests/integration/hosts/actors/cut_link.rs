//! The first two owners cannot reach each other, but both reach the third.

use super::*;

impl Cluster {
    /// Advances time, and drops the messages between the first two owners.
    fn pass_with_cut(&self, ms: u64) {
        for _ in 0..ms / 50 {
            self.ring.tick();
            while let Some(message) = self.ring.next() {
                if ![&message.0, &message.1]
                    .iter()
                    .all(|node| self.owners[..2].contains(node))
                {
                    self.ring.arrive(message);
                }
            }
        }
    }

    fn detect_cut(&self) {
        for (one, other) in [(0, 1), (1, 0)] {
            let host = self.ring.host(self.owners[one].as_str());
            host.set_liveness(&self.owners[other], false);
        }
    }
}

#[test]
fn partition_keeps_one_executor_whether_or_not_the_cut_is_detected() {
    for is_detected in [false, true] {
        let cluster = Cluster::three();
        if is_detected {
            cluster.detect_cut();
        }
        for _ in 0..100 {
            let _ = cluster.begin(1, &[Add(1)]);
            cluster.pass_with_cut(100);
            assert_eq!(cluster.executors(), [true, false, false], "{is_detected}");
        }
    }
}

#[test]
fn calls_stop_waiting_for_a_silent_owner_and_hints_repair_it() {
    let mut cluster = Cluster::three();
    let first = cluster.begin(0, &[Add(1)]).unwrap();
    cluster.pass_with_cut(400);
    assert_eq!(cluster.reply(first), Some(Ok(1)));
    // More batches than the executor can keep open.
    for round in 0..50 {
        let calls = [(); 100].map(|()| cluster.begin(0, &[Add(1)]).unwrap());
        cluster.pass_with_cut(50);
        assert_eq!(cluster.reply(calls[99]), Some(Ok(101 + 100 * round)));
    }
    cluster.ring.pass(4_000);
    cluster.connect(0, false);
    cluster.connect(2, false);
    cluster.ring.pass(100);
    cluster.owners.swap(0, 1);
    assert_eq!(cluster.call_with(KEY, &[], SLOPPY), Ok(5_001));
}
