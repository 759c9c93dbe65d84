//! Tests the reporting and limits of transfers.

use std::collections::BTreeSet;
use std::sync::Arc;

use rkv_messages::message::{Answer, Message, Role, TransferKind};
use rkv_ring::handoff::HandoffChange;
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Service, Settings};

use crate::hosts::two::{Largest, Two};

#[test]
fn handoff_reports_its_progress() {
    let mut two = Two::new();
    two.fill(20_000, 100);
    two.trial.adopt(two.joined.clone());
    // Deliver only a few messages, so that the handoff is still in progress.
    for _ in 0..3 {
        two.arrive_one();
    }
    for _ in 0..20 {
        two.trial.tick();
    }
    let running = two.transfer(TransferKind::Ownership);
    assert!(running.active);
    assert_eq!(running.keys_total, 20_000);
    assert!(running.keys_done > 0 && running.keys_done < 20_000);
    let of = |done: u64, total: u64| done as f64 / total as f64;
    let keys = of(running.keys_done, running.keys_total);
    let bytes = of(running.bytes_done, running.bytes_total);
    assert!((keys - bytes).abs() < 0.01, "{running:?}");
    assert!(running.keys_per_s > 0, "{running:?}");
    assert_eq!(running.last_error, None);

    two.pass(1_000);
    assert!(two.is_ready());
    let ready = two.transfer(TransferKind::Ownership);
    assert_eq!(ready.keys_done, ready.keys_total);
    assert_eq!(ready.bytes_done, ready.bytes_total);
    assert_eq!(ready.waiting_for.as_deref(), Some("the next epoch"));

    two.complete();
    two.pass(200);
    let old = two.transfer(TransferKind::Ownership);
    assert_eq!(
        (old.settled, old.keys_done),
        (true, old.keys_total),
        "{old:?}"
    );
    two.pass(1_000);
    assert_eq!(two.report().transfers, []);
}

/// Otherwise the handoff would start in the old cluster's replica, which is then discarded, and all
/// data would be sent twice.
#[test]
fn new_ring_is_applied_before_a_message_that_arrives_during_adoption() {
    let mut two = Two::separate_clusters();
    two.fill(1_000, 100);
    two.trial.half_adopt("b", &two.joined);
    two.trial.host("a").adopt(Arc::new(two.joined.clone()));
    while two.arrive_one() {}
    two.trial.adopt(two.joined.clone());
    two.complete();
    let sent: usize = two.pages.iter().map(|(_, bytes)| bytes).sum();
    assert!(sent < 200_000, "{sent} bytes are sent of 100,000");
    assert_eq!(two.totals("b").entries, 1_000);
}

#[test]
fn target_with_an_old_ring_is_an_error_only_if_it_persists() {
    let mut two = Two::new();
    two.fill(10, 100);
    two.trial.host("a").adopt(Arc::new(two.joined.clone()));
    two.pass(150);
    let early = two.transfer(TransferKind::Ownership);
    assert_eq!(early.last_error, None);
    assert_eq!(early.waiting_for.as_deref(), Some("b to be ready"));
    two.pass(2_000);
    let late = two.transfer(TransferKind::Ownership).last_error;
    assert_eq!(
        late.as_deref(),
        Some("b is not ready: it has not adopted the ring that lists this handoff")
    );
    two.trial.host("b").adopt(Arc::new(two.joined.clone()));
    two.pass(2_000);
    assert!(two.is_ready());
    assert_eq!(two.transfer(TransferKind::Ownership).last_error, None);
}

#[test]
fn hint_reports_name_their_recipients() {
    let mut two = Two::new();
    two.fill(5, 100);
    two.trial.adopt(two.joined.clone());
    two.complete();
    two.pass(5_000);
    assert_eq!(two.report().transfers, []);

    two.trial.host("a").set_liveness(&"b".into(), false);
    for i in 0..3 {
        let answer = two.put(Role::Fallback, i, 200, vec!["b".into()]);
        assert_eq!(answer, Answer::Stored);
    }
    let hints = two.report().hints;
    assert_eq!(hints.len(), 1);
    assert_eq!(
        (hints[0].keys, &hints[0].waiting_for),
        (3, &vec!["b".into()])
    );
    let waiting = two.transfer(TransferKind::Hinted);
    assert_eq!((waiting.keys_done, waiting.keys_total), (0, 3));
    assert_eq!(
        waiting.waiting_for.as_deref(),
        Some("b, which is not reachable")
    );
    assert_eq!(waiting.last_error, None);

    two.trial.host("a").set_liveness(&"b".into(), true);
    two.pass(5_000);
    assert_eq!(
        (two.report().hints, two.report().transfers),
        (vec![], vec![])
    );
}

#[test]
fn handoff_respects_the_bandwidth_limit() {
    const BYTES_PER_S: u64 = 100_000;
    let mut two = Two::sending(BYTES_PER_S);
    two.fill(5_000, 100);
    let began_ms = two.trial.now_ms();
    two.trial.adopt(two.joined.clone());
    two.pass(4_000);
    let slow = two.transfer(TransferKind::Ownership);
    assert!((500..1_000).contains(&slow.keys_per_s), "{slow:?}");
    while !two.is_ready() {
        two.pass(1_000);
    }
    for (i, (from_ms, _)) in two.pages.iter().enumerate() {
        let mut bytes = 0;
        for (at_ms, page) in &two.pages[i..] {
            bytes += *page as u64;
            // Allow the refill, a full bucket (a quarter of a second) and one overdrawing message.
            let allowed = BYTES_PER_S * (at_ms - from_ms) / 1_000 + BYTES_PER_S * 6 / 10;
            assert!(
                bytes <= allowed,
                "{bytes} bytes from {from_ms} to {at_ms} ms"
            );
        }
    }
    let took_ms = two.trial.now_ms() - began_ms;
    let bytes: usize = two.pages.iter().map(|(_, bytes)| bytes).sum();
    let least_ms = bytes as u64 * 1_000 / BYTES_PER_S;
    assert!(
        took_ms < least_ms * 5 / 4 + 2_000,
        "{took_ms} ms for {bytes} bytes: the handoff is starved"
    );
}

#[test]
fn target_respects_the_incoming_transfer_limit() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Ping), Arc::new(Largest)] };
    let settings = Settings {
        transfers: 4,
        ..SETTINGS
    };
    let mut trial = TestRing::found("a", 1, settings, services);
    trial.join("b");
    trial.start("c");
    let mut ring = trial.joined("c");
    assert!(ring.moves.len() > 1, "{:?}", ring.moves);
    ring.handoff = ring.handoff.after(HandoffChange::Limit(Some(1)));
    trial.adopt(ring);
    let (mut running, mut peak, mut full) = (BTreeSet::new(), 0, 0);
    let mut reasons = BTreeSet::new();
    let end_ms = trial.now_ms() + 20_000;
    while !trial.ring.moves.is_empty() {
        assert!(trial.now_ms() < end_ms, "the handoffs timed out");
        trial.tick();
        while let Some(in_flight) = trial.next() {
            match &in_flight.2 {
                Message::HandoffOpened {
                    copy,
                    refused: None,
                    ..
                } => {
                    running.insert(*copy);
                }
                Message::HandoffOpened { full: true, .. } => full += 1,
                Message::HandoffMarked {
                    copy, equal: true, ..
                } => {
                    running.remove(copy);
                }
                _ => {}
            }
            peak = peak.max(running.len());
            trial.arrive(in_flight);
        }
        for node in ["a", "b"] {
            let transfers = trial.host(node).report().transfers;
            reasons.extend(transfers.into_iter().filter_map(|t| t.waiting_for));
        }
        trial.complete_ready();
    }
    assert_eq!(peak, 1, "one at a time");
    assert!(full > 0, "a source had to wait");
    let why = "c to finish a transfer (transfers.limit is 1)";
    assert!(reasons.contains(why), "{reasons:?}");
}
