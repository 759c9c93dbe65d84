//! Tests requests that need an owner which is suspected but still connected.

use std::sync::mpsc::Receiver;

use rkv_quorum::outcome::PutOutcome;

use super::*;

/// Returns a cluster without fallbacks in which owner 2 is dead and owner 1 has just stalled.
fn one_dead_and_one_stalled(properties: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::start(properties);
    cluster.set(0, "1", None);
    cluster.disconnect(&[2, 3, 4, 5]);
    cluster.stall(&[1]);
    cluster
}

fn put(cluster: &Cluster) -> Receiver<Result<PutOutcome, KvError>> {
    let (body, options) = (Bytes::from("2"), PutOptions::default());
    let write = Write::Value { body, at_ms: None };
    cluster.submit(0, |core, space, done| {
        core.keys().put(space, KEY, write, &options, done);
    })
}

/// Starts a put, a get, a scan and an increment `after_ms` into a stall of two seconds.
fn assert_requests_outlast_stall(after_ms: u64) {
    for properties in [&[][..], COUNTERS, SIBLINGS] {
        let mut cluster = one_dead_and_one_stalled(properties);
        cluster.pass(after_ms);
        let get = cluster.submit(0, |core, space, done| {
            core.keys().get(space, KEY, &GetOptions::default(), done);
        });
        let put = put(&cluster);
        let scan = cluster.submit(0, |core, space, done| {
            core.scanner().scan(space, 0, 10, done)
        });
        let add = (properties == COUNTERS).then(|| {
            cluster.submit(0, |core, space, done| {
                core.counters().add(space, b"n", 1, done)
            })
        });
        cluster.pass(2_000 - after_ms);
        cluster.stall(&[]);
        cluster.pass(1_500);
        put.try_recv().unwrap().unwrap();
        assert!(get.try_recv().unwrap().unwrap().object.is_some());
        scan.try_recv().unwrap().unwrap();
        if let Some(add) = add {
            add.try_recv().unwrap().unwrap();
        }
    }
}

#[test]
fn requests_in_flight_outlast_a_suspicion() {
    assert_requests_outlast_stall(0);
}

#[test]
fn requests_that_start_during_a_suspicion_wait_for_its_end() {
    assert_requests_outlast_stall(1_500);
}

#[test]
fn put_that_no_suspect_answers_fails_at_its_deadline_as_not_applied() {
    let mut cluster = one_dead_and_one_stalled(&[]);
    cluster.pass(1_500);
    let put = put(&cluster);
    cluster.pass(4_900);
    assert!(put.try_recv().is_err(), "the deadline has not passed");
    cluster.pass(200);
    let error = put.try_recv().unwrap().unwrap_err();
    assert!(!error.was_maybe_applied(), "{error}");
    cluster.stall(&[]);
    cluster.pass(1_500);
    assert_eq!(cluster.get(0).as_deref(), Some("1"));
}

#[test]
fn closed_connection_ends_the_wait_for_a_suspected_owner() {
    let mut cluster = one_dead_and_one_stalled(&[]);
    let sent = put(&cluster);
    cluster.pass(1_500);
    let unsent = put(&cluster);
    cluster.disconnect(&[1, 2, 3, 4, 5]);
    cluster.pass(50);
    assert!(sent.try_recv().unwrap().unwrap_err().was_maybe_applied());
    assert!(!unsent.try_recv().unwrap().unwrap_err().was_maybe_applied());
    assert!(put(&cluster).try_recv().unwrap().is_err(), "fails at once");
}

#[test]
fn suspicion_adds_a_fallback_to_a_put_in_flight() {
    let mut cluster = Cluster::sloppy(&[]);
    cluster.stall(&[1, 2]);
    let put = put(&cluster);
    cluster.pass(1_100);
    put.try_recv().unwrap().unwrap();
    cluster.stall(&[]);
    cluster.heal();
}
