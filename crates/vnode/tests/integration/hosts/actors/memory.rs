//! The memory limits of queues and of the indexes of timers.

use super::*;

const MIB: usize = 1 << 20;

#[test]
fn large_messages_and_calls_of_a_blocked_partition_take_only_a_part_of_the_limit() {
    let mut cluster = Cluster::of(&["a"]);
    let host = cluster.ring.host("a").clone();
    let memory = &host.service_resources().memory;
    memory.set_limits(16 * MIB, MIB);
    let (sender, large) = (
        cluster.key_apart_from(&[KEY]),
        vec![Padding(vec![0; MIB].into()), Add(1)],
    );
    cluster
        .ring
        .slow_down_handlers(cluster.partition_of(KEY), u64::MAX);
    for _ in 0..20 {
        cluster
            .call_key(&sender, &[Send(KEY.into(), large.clone())])
            .unwrap();
        let _ = cluster.begin(0, &large[..1]);
        cluster.ring.pass(100);
        assert!(memory.queue_bytes() < 5 * MIB, "{}", memory.queue_bytes());
    }
    cluster
        .ring
        .slow_down_handlers(cluster.partition_of(KEY), 0);
    cluster.ring.pass(15_000);
    assert_eq!((cluster.call(&[]), memory.queue_bytes()), (Ok(20), 0));
}

#[test]
fn clients_add_no_timer_while_the_indexes_exceed_their_limit() {
    let mut cluster = Cluster::of(&["a"]);
    let host = cluster.ring.host("a").clone();
    host.service_resources().memory.set_limits(16 * MIB, 10_000);
    let other = cluster.key_apart_from(&[KEY]);
    cluster.call(&[ScheduleMany("t".into(), 100)]).unwrap();
    let error = cluster
        .call_key(&other, &[Schedule(0, vec![])])
        .unwrap_err();
    assert!(error.contains("no memory for more"), "{error}");
    cluster.ring.set_clocks(86_401_000);
    cluster.ring.pass(2_000);
    assert_eq!(cluster.call_key(&other, &[Schedule(0, vec![])]), Ok(0));
}
