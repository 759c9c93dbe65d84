//! Tests pausing and resuming transfers.

use rkv_messages::message::{Answer, Role, TransferKind};
use rkv_ring::Ring;
use rkv_ring::handoff::{HandoffChange, PAUSED};

use crate::hosts::two::Two;

/// Makes every node adopt the current ring with `change` applied.
fn apply_change(two: &mut Two, change: HandoffChange) {
    let mut ring = Ring::clone(&two.trial.ring);
    ring.handoff = ring.handoff.after(change);
    ring.epoch.0 += 1;
    two.joined = ring.clone();
    two.trial.adopt(ring);
}

#[test]
fn paused_handoff_stops_and_resumes_where_it_was() {
    let mut two = Two::sending(200_000);
    two.fill(20_000, 100);
    two.trial.adopt(two.joined.clone());
    two.pass(1_000);
    apply_change(&mut two, HandoffChange::Pause);
    two.pass(100);
    let paused = two.transfer(TransferKind::Ownership);
    assert!(paused.keys_done > 500, "{paused:?}");
    assert!(
        !paused.active && paused.keys_done < paused.keys_total,
        "{paused:?}"
    );
    assert_eq!(paused.waiting_for.as_deref(), Some(PAUSED));
    let pages = two.pages.len();
    // Writes are still forwarded during the pause, so they do not block.
    assert_eq!(two.put(Role::Owner, 1, 200, Vec::new()), Answer::Stored);
    two.pass(10_000);
    assert_eq!(two.pages.len(), pages, "nothing is sent");
    assert_eq!(two.transfer(TransferKind::Ownership).last_error, None);

    apply_change(&mut two, HandoffChange::Resume);
    two.pass(300);
    let resumed = two.transfer(TransferKind::Ownership);
    assert!(
        resumed.active && resumed.keys_done > paused.keys_done,
        "{resumed:?}"
    );
    two.complete();
    let copies = two.trial.host("b").report().copies;
    let entries: u64 = copies.iter().map(|copy| copy.totals.entries).sum();
    assert_eq!(entries, 20_000);
}

#[test]
fn no_transfer_starts_while_paused() {
    let mut two = Two::new();
    two.fill(100, 100);
    apply_change(&mut two, HandoffChange::Pause);
    let mut ring = two.trial.joined("b");
    let first = *ring.moves.keys().next().expect("b receives a partition");
    ring.moves.retain(|partition, _| *partition == first);
    ring.next.retain(|partition, _| *partition == first);
    two.joined = ring.clone();
    two.trial.adopt(ring);
    two.pass(5_000);
    assert!(two.pages.is_empty());
    let waiting = two.transfer(TransferKind::Ownership);
    assert_eq!(waiting.waiting_for.as_deref(), Some(PAUSED));
    apply_change(&mut two, HandoffChange::Resume);
    two.complete();
    two.pass(2_000);
    two.trial.host("a").set_liveness(&"b".into(), false);
    for i in 0..3 {
        let answer = two.put(Role::Fallback, i, 200, vec!["b".into()]);
        assert_eq!(answer, Answer::Stored);
    }
    apply_change(&mut two, HandoffChange::Pause);
    two.trial.host("a").set_liveness(&"b".into(), true);
    two.pass(5_000);
    let hinted = two.transfer(TransferKind::Hinted);
    assert_eq!((hinted.keys_done, hinted.keys_total), (0, 3), "{hinted:?}");
    assert_eq!(hinted.waiting_for.as_deref(), Some(PAUSED));
    apply_change(&mut two, HandoffChange::Resume);
    two.pass(500);
    assert_eq!(two.report().hints, []);
}
