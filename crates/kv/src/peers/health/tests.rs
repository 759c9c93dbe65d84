//! Tests the health alarms over simulated time.

use std::sync::Arc;

use super::*;
use crate::test_node::ring_of_three;

/// Returns the view of `a` in a cluster of three, with the given peers up.
fn seeing(up: &[&str]) -> View {
    let view = View::new("a".into(), Arc::new(ring_of_three()));
    ["b", "c"].iter().fold(view, |view, node| {
        view.with_node(&(*node).into(), up.contains(node))
    })
}

const RIGHT: Clocks = Clocks {
    ahead_ms: 3,
    fits: true,
};

fn found(findings: Vec<Finding>) -> Vec<(AlarmKind, String)> {
    let found = findings.into_iter();
    found
        .filter_map(|(cause, found)| Some((cause, found?.0)))
        .collect()
}

#[test]
fn no_majority_alarm_is_raised_only_when_it_persists() {
    let mut watch = HealthMonitor::default();
    let mut check = |up: &[&str], now_ms| {
        let (vitals, findings) = watch.check(&seeing(up), RIGHT, now_ms);
        (vitals.missing_ms, found(findings))
    };
    assert_eq!(check(&["b", "c"], 0), ([].into(), vec![]));
    assert_eq!(check(&["b"], 1_000), ([("c".into(), 0)].into(), vec![]));
    assert_eq!(check(&[], 5_000).1, vec![]);
    let (missing, alarms) = check(&[], 7_000);
    assert_eq!(missing, [("b".into(), 2_000), ("c".into(), 6_000)].into());
    let what = "no majority: 1 of 3 members reachable, including itself";
    assert_eq!(alarms, [(AlarmKind::NoMajority, what.to_owned())]);
    assert_eq!(check(&["b"], 8_000).1, vec![]);
}

#[test]
fn link_is_cut_only_when_connections_keep_failing() {
    let mut watch = HealthMonitor::default();
    let node = NodeName::from("c");
    let all = ["b", "c"];
    let alarms = |watch: &mut HealthMonitor, up: &[&str], now_ms| {
        found(watch.check(&seeing(up), RIGHT, now_ms).1)
    };
    watch.failed(&node, 1_000);
    assert_eq!(alarms(&mut watch, &all, 6_000), []);
    for now_ms in (10_000..13_000).step_by(500) {
        watch.failed(&node, now_ms);
    }
    let what = "no connection to c, although gossip reports it up";
    let cut = [(AlarmKind::CutLinks, what.to_owned())];
    assert_eq!(alarms(&mut watch, &all, 13_000), cut);
    // With the link to b cut as well, there is no majority although all members are up.
    for now_ms in (13_000..16_000).step_by(500) {
        watch.failed(&node, now_ms);
        watch.failed(&"b".into(), now_ms);
    }
    alarms(&mut watch, &all, 16_000);
    let both = alarms(&mut watch, &all, 18_500);
    assert_eq!(
        both.first().map(|(cause, _)| *cause),
        Some(AlarmKind::NoMajority)
    );
    watch.connected(&node);
    watch.connected(&"b".into());
    assert_eq!(alarms(&mut watch, &all, 19_000), []);
    for now_ms in (20_000..23_000).step_by(500) {
        watch.failed(&node, now_ms);
    }
    assert_eq!(alarms(&mut watch, &["b"], 23_000), [], "c is down");
    assert_eq!(alarms(&mut watch, &all, 23_500), [], "c is up again");
}

#[test]
fn clock_alarm_states_offset_from_the_nodes_perspective() {
    let off = Clocks {
        ahead_ms: 3_599_500,
        fits: false,
    };
    let (vitals, findings) = HealthMonitor::default().check(&seeing(&["b", "c"]), off, 0);
    assert_eq!(vitals.clock_ahead_ms, 3_599_500);
    let what = "its clock is 3600 s ahead of its peers'";
    assert_eq!(found(findings), [(AlarmKind::ClockOff, what.to_owned())]);
}

#[test]
fn flapping_alarm_is_logged_once_a_minute() {
    let mut watch = HealthMonitor::default();
    assert!(
        !watch.should_log(AlarmKind::ClockOff, false, 0),
        "the alarm was never raised"
    );
    let lines = (1..=180)
        .filter(|second| watch.should_log(AlarmKind::ClockOff, second % 2 == 1, second * 1_000));
    assert!((2..=4).contains(&lines.count()));
}

#[test]
fn peer_without_a_round_trip_is_missing_although_gossip_flaps() {
    for down in [0..4_000, 500..1_000, 2_300..3_100, 500..4_500] {
        let mut watch = HealthMonitor::default();
        for now_ms in (0..=5_000).step_by(50) {
            let view = seeing(if down.contains(&now_ms) { &[] } else { &["c"] });
            watch.round_trips().tick(now_ms, &view);
            let (health, findings) = watch.check(&view, RIGHT, now_ms);
            assert!(
                now_ms < 3_000 || health.missing_ms.len() == 2,
                "{down:?}: {now_ms}"
            );
            // A peer that has just returned has had no time to reply, so its link is not to blame.
            let is_cut = found(findings).iter().any(|it| it.0 == AlarmKind::CutLinks);
            assert_eq!(is_cut, now_ms >= down.end + 2_950, "{down:?}: {now_ms}");
        }
        watch.round_trips().replied(&"c".into());
        let (health, findings) = watch.check(&seeing(&["c"]), RIGHT, 5_000);
        assert_eq!((health.missing_ms.len(), found(findings)), (1, vec![]));
    }
}

#[test]
fn half_of_the_members_have_a_majority_only_with_the_claimant() {
    for (claimant, alarms) in [("a", 0), ("b", 1)] {
        let mut ring = ring_of_three();
        ring.members.get_mut(&NodeName::from("c")).unwrap().status = Status::Down;
        ring.claimant = claimant.into();
        let view = View::new("a".into(), Arc::new(ring)).with_node(&"b".into(), false);
        let mut monitor = HealthMonitor::default();
        monitor.check(&view, RIGHT, 0);
        let (_, findings) = monitor.check(&view, RIGHT, ALARM_DELAY_MS);
        assert_eq!(found(findings).len(), alarms, "{claimant}");
    }
}
