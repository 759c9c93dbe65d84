//! Slow handlers, backlogs and full partitions.

use super::*;

#[test]
fn delay_counts_from_the_moment_at_which_the_timer_is_set() {
    let mut cluster = Cluster::three();
    let partition = cluster.partition_of(KEY);
    cluster.ring.slow_down_handlers(partition, 3_000);
    cluster.call(&[Schedule(3_000, vec![Add(1)])]).unwrap();
    cluster.ring.slow_down_handlers(partition, 0);
    cluster.ring.pass(2_500);
    assert_eq!(cluster.call(&[]), Ok(0));
    cluster.ring.pass(600);
    assert_eq!(cluster.call(&[]), Ok(1));
}

#[test]
fn messages_to_a_blocked_partition_delay_no_other_message() {
    let mut cluster = Cluster::three();
    let blocked = cluster.key_apart_from(&[KEY]);
    let healthy = cluster.key_apart_from(&[KEY, &blocked]);
    cluster
        .ring
        .slow_down_handlers(cluster.partition_of(&blocked), u64::MAX);
    cluster.call(&vec![Send(blocked, vec![]); 400]).unwrap();
    cluster
        .call(&[Send(healthy.clone(), vec![Add(1)])])
        .unwrap();
    cluster.ring.pass(300);
    assert_eq!(cluster.call_key(&healthy, &[]), Ok(1));
}

#[test]
fn callers_overtake_a_backlog_of_messages_which_still_makes_progress() {
    let mut cluster = Cluster::three();
    let sender = cluster.key_apart_from(&[KEY]);
    cluster
        .ring
        .slow_down_handlers(cluster.partition_of(KEY), 50);
    cluster
        .call_key(&sender, &vec![Send(KEY.into(), vec![Add(1)]); 1_750])
        .unwrap();
    cluster.ring.pass(500);
    let mut counts = Vec::new();
    for _ in 0..20 {
        let since_ms = cluster.ring.now_ms();
        counts.push(cluster.call(&[]).unwrap());
        assert!(cluster.ring.now_ms() - since_ms <= 300);
    }
    assert!(counts[19] > counts[0], "{counts:?}");
}

#[test]
#[ignore = "200,000 timers"]
fn timer_of_a_full_partition_can_send_a_message() {
    let mut cluster = Cluster::of(&["a"]);
    let other = cluster.key_apart_from(&[KEY]);
    cluster
        .call(&[Schedule(60_000, vec![Send(other.clone(), vec![Add(1)])])])
        .unwrap();
    for batch in 0..25 {
        let timers = ScheduleMany(batch.to_string(), if batch == 0 { 7_999 } else { 8_000 });
        cluster
            .call_key(&other, &[Send(KEY.into(), vec![timers])])
            .unwrap();
    }
    cluster.ring.pass(1_000);
    assert_eq!(
        cluster.ring.host("a").service_metrics()[0].scheduled,
        200_000
    );
    let error = cluster.call(&[Send(other.clone(), vec![])]).unwrap_err();
    assert!(error.contains("too many timers and messages"), "{error}");
    cluster.ring.set_clocks(60_000);
    cluster.ring.pass(2_000);
    assert_eq!(cluster.call_key(&other, &[]), Ok(1));
}
