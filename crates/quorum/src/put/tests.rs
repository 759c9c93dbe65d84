//! Scripted tests of quorum writes. Each step feeds in an event and checks the rendered effects.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::fixtures::{preflist, ring};
use crate::tracker::Liveness;

fn policy(n: u8, w: u8, pw: u8) -> PutPolicy {
    PutPolicy {
        n,
        w,
        pw,
        timeout_ms: 1000,
    }
}

fn stamp(time: u64) -> Timestamp {
    Timestamp {
        time,
        boot: 9,
        seq: 0,
    }
}

struct Script {
    put: Put,
    clock: Clock,
    now_ms: u64,
    asks: BTreeMap<NodeName, Vec<ReplicaRequestId>>,
}

fn outcome(decided: Result<PutOutcome, QuorumError>) -> String {
    match decided {
        Ok(outcome) => {
            let one = |r: &crate::ReplicaResult| format!("{}{}:{}", r.node, r.replica, r.result);
            let replicas: Vec<_> = outcome.replicas.iter().map(one).collect();
            format!("ok@{} [{}]", outcome.stamp.time, replicas.join(" "))
        }
        Err(error) => error.to_string(),
    }
}

impl Script {
    /// Node `a` coordinates.
    fn of(policy: PutPolicy, places: &str, fallbacks: &str) -> Script {
        let draft = WriteOp::Value {
            body: Bytes::from_static(b"x"),
            at_ms: None,
        };
        let preflist = Arc::new(preflist(1, places, fallbacks));
        Script {
            put: Put::new(policy, &preflist, draft, stamp(100), "a".into()),
            clock: Clock::new(9, 500),
            now_ms: 5000,
            asks: BTreeMap::new(),
        }
    }

    fn begin(&mut self) -> String {
        self.step(Event::Begin)
    }

    fn step(&mut self, event: Event) -> String {
        let mut effects = Effects::new();
        let decided = self.put.step(self.now_ms, event, &self.clock, &mut effects);
        let mut output: Vec<String> = decided.map(outcome).into_iter().collect();
        output.extend(effects.into_iter().map(|effect| self.render(effect)));
        output.join(", ")
    }

    fn render(&mut self, effect: Effect) -> String {
        let list = |nodes: &[NodeName]| nodes.iter().map(NodeName::as_str).collect::<String>();
        match effect {
            Effect::Send {
                to,
                role,
                ask,
                extent,
                hint_for,
            } => {
                let object = self.put.object(extent);
                self.asks.entry(to.clone()).or_default().push(ask);
                let deadline = object.version().deadline().map(|d| d.stamp.time);
                let what = match (object.version().stamp().map(|s| s.time), deadline) {
                    (Some(value), Some(deadline)) => format!("{to}@{value}+{deadline}"),
                    (Some(value), None) => format!("{to}@{value}"),
                    (None, deadline) => format!("{to}-{}", deadline.unwrap()),
                };
                match (role, &hint_for[..]) {
                    (Role::Owner, []) => what,
                    (Role::Owner, hints) => format!("{what} keys {}", list(hints)),
                    (Role::Fallback, hints) => format!("{what} for {}", list(hints)),
                }
            }
            Effect::Merge {
                to, ask, hint_for, ..
            } => {
                self.asks.entry(to.clone()).or_default().push(ask);
                format!("merge {to}@{} [{}]", self.put.stamp.time, list(&hint_for))
            }
            Effect::Hint { to, role, missing } => {
                format!("hint {} at {to} {role}", list(&missing))
            }
            Effect::Finished => "end".to_owned(),
        }
    }

    fn ask(&self, node: &str, back: usize) -> ReplicaRequestId {
        let asks = &self.asks[&NodeName::from(node)];
        asks[asks.len() - 1 - back]
    }

    /// Delivers the node's reply to its latest request.
    fn reply(&mut self, node: &str, answer: Answer) -> String {
        let ask = self.ask(node, 0);
        self.step(Event::Answer {
            node: node.into(),
            ask,
            answer,
        })
    }

    fn stored(&mut self, node: &str) -> String {
        self.reply(node, Answer::Stored)
    }

    fn refuses(&mut self, node: &str, refusal: Rejection) -> String {
        self.reply(node, Answer::Refused(refusal))
    }

    fn fails(&mut self, node: &str, maybe_applied: bool) -> String {
        self.refuses(
            node,
            Rejection::Failed {
                message: "disk full".to_owned(),
                maybe_applied,
            },
        )
    }

    fn lost(&mut self, node: &str, sent: bool) -> String {
        let ask = self.ask(node, 0);
        self.step(Event::Unreachable {
            node: node.into(),
            ask,
            sent,
        })
    }

    fn becomes(&mut self, node: &str, liveness: Liveness) -> String {
        let node = node.into();
        self.step(Event::Liveness { node, liveness })
    }

    fn at(&mut self, ms: u64) -> String {
        self.now_ms = 5000 + ms;
        self.step(Event::Tick)
    }
}

#[test]
fn two_of_three_suffice_and_third_is_awaited() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "de");
    assert_eq!(t.put.next_tick_ms(), None);
    assert_eq!(t.begin(), "a@100, b@100, c@100");
    assert_eq!(t.put.next_tick_ms(), Some(6000));
    assert_eq!(t.stored("b"), "");
    assert_eq!(t.stored("b"), "", "a reply counts once");
    assert_eq!(t.stored("a"), "ok@100 [a0:ok b1:ok]");
    assert_eq!(t.stored("c"), "end");
    assert_eq!((t.at(2000), t.put.next_tick_ms()), (String::new(), None));
}

#[test]
fn single_node_acknowledges_once_for_all_three_positions() {
    let mut t = Script::of(policy(3, 3, 3), "aaa", "");
    assert_eq!(t.begin(), "a@100");
    assert_eq!(t.stored("a"), "ok@100 [a0:ok a1:ok a2:ok], end");
}

#[test]
fn quorum_requires_distinct_nodes_if_reachable() {
    let mut t = Script::of(policy(3, 2, 0), "aab", "");
    assert_eq!(t.begin(), "a@100, b@100");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("b"), "ok@100 [a0:ok a1:ok b2:ok], end");
    let mut lost = Script::of(policy(3, 2, 0), "aab", "");
    lost.begin();
    lost.stored("a");
    let unknown = "UNKNOWN 1 of 2 answered; the write may have been applied";
    assert!(
        lost.lost("b", true).starts_with(unknown),
        "one of two nodes"
    );
    let mut alone = Script::of(policy(3, 2, 0), "aaB", "");
    assert_eq!(alone.begin(), "a@100 keys b");
    assert_eq!(alone.stored("a"), "ok@100 [a0:ok a1:ok], end");
}

#[test]
fn smaller_n_uses_only_the_first_positions() {
    let mut t = Script::of(policy(1, 1, 1), "abc", "");
    assert_eq!(t.begin(), "a@100");
    assert_eq!(t.stored("a"), "ok@100 [a0:ok], end");
}

#[test]
fn put_satisfies_the_quorums_of_both_values_of_n() {
    for (own, other) in [
        (policy(1, 1, 0), policy(3, 2, 0)),
        (policy(3, 2, 0), policy(1, 1, 0)),
    ] {
        for (order, acknowledged_by) in [("bca", 2), ("abc", 1)] {
            let mut t = Script::of(own, "abc", "");
            t.put.require(other, &preflist(1, "abc", ""), &t.clock);
            assert_eq!(t.begin(), "a@100, b@100, c@100");
            let mut outputs = order.chars().map(|node| t.stored(&node.to_string()));
            assert_eq!(
                outputs.position(|it| it.starts_with("ok@")),
                Some(acknowledged_by)
            );
        }
    }
}

#[test]
fn put_in_flight_takes_on_the_quorum_of_a_newer_ring() {
    let mut t = Script::of(policy(1, 1, 0), "abc", "");
    assert_eq!(t.begin(), "a@100");
    let newer = preflist(2, "abc", "");
    t.put.require(policy(3, 2, 0), &newer, &t.clock);
    assert_eq!(t.step(Event::Preflist(newer)), "b@100, c@100");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("c"), "ok@100 [a0:ok c2:ok]");
}

#[test]
fn fallback_stores_hint_for_down_owner() {
    let mut t = Script::of(policy(3, 3, 0), "aBc", "de");
    assert_eq!(t.begin(), "a@100, c@100, d@100 for b");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("c"), "");
    assert_eq!(t.stored("d"), "ok@100 [a0:ok d1:ok c2:ok], end");
    let mut dead = Script::of(policy(3, 3, 0), "aBc", "de");
    dead.begin();
    assert_eq!(
        dead.lost("d", true),
        "e@100 for b",
        "the next one takes over"
    );
}

#[test]
fn owner_records_key_hint_if_there_is_no_fallback() {
    let mut t = Script::of(policy(3, 2, 0), "bCa", "");
    assert_eq!(t.begin(), "b@100, a@100 keys c", "prefers the coordinator");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("b"), "ok@100 [b0:ok a2:ok], end");
    let mut other = Script::of(policy(3, 2, 0), "bcD", "");
    assert_eq!(other.begin(), "b@100 keys d, c@100", "else the first owner");
    other.stored("c");
    assert_eq!(
        other.lost("b", false),
        "UNKNOWN 1 of 2 answered; the write may have been applied, hint bd at c primary, end"
    );
}

#[test]
fn one_fallback_stores_hints_for_several_owners() {
    let mut t = Script::of(policy(3, 2, 0), "aBC", "d");
    assert_eq!(t.begin(), "a@100, d@100 for bc");
    assert_eq!(t.stored("d"), "");
    assert_eq!(t.stored("a"), "ok@100 [a0:ok d1:ok], end");
}

#[test]
fn nothing_is_sent_if_quorum_is_unreachable() {
    let none = |policy, places, fallbacks| Script::of(policy, places, fallbacks).begin();
    let reach = "required replicas can be reached; nothing was sent, end";
    assert_eq!(
        none(policy(3, 3, 0), "abC", ""),
        format!("NOREPLICAS 2 of 3 {reach}")
    );
    assert_eq!(
        none(policy(3, 2, 0), "aBC", ""),
        format!("CLUSTERDOWN no quorum: 1 of 2 {reach}")
    );
    assert_eq!(
        none(policy(3, 2, 3), "abC", "d"),
        format!("NOREPLICAS 2 of 3 {reach}")
    );
    assert_eq!(
        none(policy(3, 2, 0), "ABC", "d"),
        format!("CLUSTERDOWN no quorum: 1 of 2 {reach}")
    );
    assert_eq!(
        none(policy(3, 2, 0), "ABC", "de"),
        "d@100 for ac, e@100 for b"
    );
}

#[test]
fn only_owners_count_towards_pw() {
    let mut t = Script::of(policy(3, 2, 2), "aBc", "d");
    t.begin();
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("d"), "");
    assert_eq!(t.stored("c"), "ok@100 [a0:ok d1:ok c2:ok], end");
}

#[test]
fn rejection_restamps_and_resends_to_all_replicas() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    assert_eq!(t.stored("a"), "");
    assert_eq!(
        t.reply("b", Answer::Newer(stamp(500))),
        "a@501, b@501, c@501"
    );
    let ask = t.ask("c", 1);
    let answer = Answer::Stored;
    let late = t.step(Event::Answer {
        node: "c".into(),
        ask,
        answer,
    });
    assert_eq!(late, "", "a reply for the older timestamp is ignored");
    assert_eq!(t.stored("b"), "");
    assert_eq!(t.stored("c"), "ok@501 [b1:ok c2:ok]");
    assert_eq!(
        t.reply("a", Answer::Newer(stamp(900))),
        "end",
        "the stored version covers the write"
    );
}

#[test]
fn replica_that_already_has_the_write_counts_as_stored() {
    let mut t = Script::of(policy(1, 1, 0), "a", "");
    t.begin();
    assert_eq!(
        t.reply("a", Answer::Newer(stamp(100))),
        "ok@100 [a0:ok], end"
    );
}

#[test]
fn replica_that_rejects_twice_merges_the_write() {
    let mut t = Script::of(policy(3, 2, 0), "abC", "");
    assert_eq!(t.begin(), "a@100 keys c, b@100");
    let newer = |time| Answer::Newer(stamp(time));
    assert_eq!(t.reply("a", newer(200)), "a@201 keys c, b@201");
    assert_eq!(t.reply("a", newer(300)), "merge a@201 []");
    assert_eq!(t.stored("a"), "");
    assert_eq!(
        t.reply("b", newer(400)),
        "a@401 keys c, b@401",
        "400 may precede the put"
    );
    assert_eq!(t.reply("a", newer(500)), "merge a@401 []");
    assert_eq!(t.reply("b", newer(600)), "merge b@401 []");
    assert_eq!(t.stored("a"), "");
    assert_eq!(
        t.stored("b"),
        "ok@401 [a0:ok b1:ok], hint c at a primary, end"
    );
}

#[test]
fn put_that_was_overtaken_during_a_stall_is_not_restamped() {
    let later = Answer::Newer(stamp(crate::clock::at(OVERTAKING_MS)));
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.now_ms += 600;
    t.put.record_stall(t.now_ms);
    assert_eq!(t.reply("a", later.clone()), "");
    assert_eq!(t.reply("b", later.clone()), "");
    let result = t.reply("c", later);
    assert!(result.contains("not applied"), "{result}");
}

#[test]
fn stall_does_not_fail_a_put_that_meets_an_earlier_write_or_began_after_it() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.put.record_stall(t.now_ms + 1);
    let earlier = Answer::Newer(stamp(500));
    assert_eq!(t.reply("b", earlier), "a@501, b@501, c@501");

    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.put.record_stall(t.now_ms);
    let later = Answer::Newer(stamp(crate::clock::at(OVERTAKING_MS)));
    assert!(t.reply("b", later).starts_with("a@"));
}

#[test]
fn rejection_under_a_newer_ring_restamps_again() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.reply("a", Answer::Newer(stamp(200)));
    assert_eq!(t.step(Event::Preflist(preflist(2, "aba", ""))), "a@201");
    assert_eq!(t.reply("a", Answer::Newer(stamp(300))), "a@301, b@301");
}

#[test]
fn suspected_owner_gets_a_fallback_and_its_reply_still_counts() {
    let mut t = Script::of(policy(3, 2, 2), "abC", "de");
    t.begin();
    t.stored("a");
    t.stored("d");
    assert_eq!(t.becomes("b", Liveness::Suspected), "e@100 for b");
    assert_eq!(t.stored("e"), "");
    assert_eq!(t.stored("b"), "ok@100 [a0:ok b1:ok d2:ok], end");
}

#[test]
fn reply_of_suspected_owner_does_not_count_after_a_restamp() {
    let mut t = Script::of(policy(3, 2, 0), "abC", "");
    t.begin();
    assert_eq!(t.becomes("b", Liveness::Suspected), "");
    assert_eq!(t.reply("a", Answer::Newer(stamp(200))), "a@201 keys cb");
    assert_eq!(
        (t.stored("a"), t.stored("b")),
        (String::new(), String::new())
    );
    assert_eq!(t.becomes("b", Liveness::Up), "b@201");
    assert_eq!(t.stored("b"), "ok@201 [a0:ok b1:ok], end");
}

#[test]
fn put_fails_as_unknown_after_four_restamps_above_watermarks() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    for round in 1..=4 {
        let time = 200 * round + 1;
        let output = t.reply("b", Answer::Floor(stamp(200 * round)));
        assert_eq!(output, format!("a@{time}, b@{time}, c@{time}"));
    }
    let unknown = "UNKNOWN 0 of 2 answered; the write may have been applied";
    assert_eq!(t.reply("b", Answer::Floor(stamp(9999))), unknown);
    assert_eq!(
        t.stored("a"),
        "hint b at a primary",
        "no fifth round and no second result"
    );
    assert_eq!(t.at(1000), "hint c at a primary, end");
}

#[test]
fn watermark_rejection_restamps_and_needs_a_hint() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    assert_eq!(
        t.reply("c", Answer::Floor(stamp(300))),
        "a@301, b@301, c@301"
    );
    t.stored("a");
    assert_eq!(t.stored("b"), "ok@301 [a0:ok b1:ok]");
    assert_eq!(
        t.reply("c", Answer::Floor(stamp(400))),
        "hint c at a primary, end"
    );
}

#[test]
fn busy_replica_is_retried_with_backoff_and_without_fallback() {
    let mut t = Script::of(policy(3, 3, 0), "abc", "de");
    t.begin();
    t.stored("a");
    t.stored("c");
    assert_eq!(t.refuses("b", Rejection::Busy), "");
    assert_eq!(t.put.next_tick_ms(), Some(5010));
    assert_eq!(t.at(9), "");
    assert_eq!(t.at(10), "b@100");
    assert_eq!(t.refuses("b", Rejection::Busy), "");
    assert_eq!(t.put.next_tick_ms(), Some(5030));
    assert_eq!(t.at(30), "b@100");
    assert_eq!(t.refuses("b", Rejection::Behind), "");
    assert_eq!(t.put.next_tick_ms(), Some(5070));
    assert_eq!(t.at(70), "b@100");
    assert_eq!(t.stored("b"), "ok@100 [a0:ok b1:ok c2:ok], end");
}

#[test]
fn busy_is_returned_only_if_write_was_never_retried() {
    let mut t = Script::of(
        PutPolicy {
            timeout_ms: 5,
            ..policy(1, 1, 0)
        },
        "a",
        "",
    );
    t.begin();
    t.refuses("a", Rejection::Busy);
    assert_eq!(
        t.at(5),
        "BUSY 0 of 1 answered; the write was not applied, end"
    );
    let mut twice = Script::of(
        PutPolicy {
            timeout_ms: 15,
            ..policy(1, 1, 0)
        },
        "a",
        "",
    );
    twice.begin();
    twice.refuses("a", Rejection::Busy);
    twice.at(10);
    twice.refuses("a", Rejection::Busy);
    let unknown =
        "UNKNOWN 0 of 1 answered, and others are overloaded; the write may have been applied";
    assert_eq!(twice.at(15), format!("{unknown}, end"), "it was sent twice");
}

#[test]
fn newer_ring_reroutes_rejected_requests() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    assert_eq!(t.stored("c"), "");
    assert_eq!(t.refuses("a", Rejection::NotOwner(ring(2))), "");
    assert_eq!(t.lost("b", true), "", "a newer ring may add owners");
    assert_eq!(
        t.step(Event::Preflist(preflist(2, "bda", ""))),
        "a@100 keys b, d@100"
    );
    assert_eq!(t.put.ring(), ring(2));
    assert_eq!(
        t.step(Event::Preflist(preflist(1, "abc", ""))),
        "",
        "an older ring is ignored"
    );
    assert_eq!(
        t.stored("a"),
        "",
        "c has stored it but is no longer an owner"
    );
    assert_eq!(t.stored("d"), "ok@100 [d1:ok a2:ok], end");
}

#[test]
fn recovered_owner_and_its_fallback_count_once() {
    let mut t = Script::of(policy(3, 2, 0), "abC", "x");
    t.begin();
    assert_eq!(t.stored("x"), "");
    assert_eq!(t.step(Event::Preflist(preflist(2, "abc", "x"))), "c@100");
    assert_eq!(t.stored("c"), "");
    assert!(t.stored("a").starts_with("ok@100"));
}

/// Verifies that a put cannot be acknowledged below an earlier put stored at a gained position.
#[test]
fn owner_that_gains_positions_is_sent_the_write_again() {
    let mut t = Script::of(policy(3, 2, 0), "bba", "");
    t.begin();
    assert_eq!(t.stored("a"), "");
    let newer = t.step(Event::Preflist(preflist(2, "aba", "")));
    assert_eq!(newer, "a@100");
    assert!(t.reply("a", Answer::Newer(stamp(200))).starts_with("b@"));
}

#[test]
fn fallback_that_becomes_owner_is_sent_the_write_again() {
    let mut t = Script::of(policy(3, 3, 0), "abC", "d");
    assert_eq!(t.begin(), "a@100, b@100, d@100 for c");
    t.stored("a");
    t.stored("d");
    assert_eq!(t.step(Event::Preflist(preflist(2, "abd", ""))), "d@100");
    t.stored("b");
    assert_eq!(t.stored("d"), "ok@100 [a0:ok b1:ok d2:ok], end");
}

#[test]
fn not_applied_is_reported_only_if_certain() {
    let last = |ends: &[&str]| {
        let mut t = Script::of(policy(3, 3, 0), "abc", "");
        t.begin();
        for (node, end) in ["a", "b", "c"].into_iter().zip(ends) {
            let output = match *end {
                "stored" => t.stored(node),
                "unsent" => t.lost(node, false),
                "sent" => t.lost(node, true),
                "failed" => t.fails(node, false),
                "torn" => t.fails(node, true),
                "moved" => t.refuses(node, Rejection::NotOwner(ring(2))),
                _ => String::new(),
            };
            if !output.is_empty() {
                return output;
            }
        }
        t.at(1000)
    };
    let not = "TRYAGAIN 0 of 3 answered; the write was not applied; c: disk full, end";
    let unknown = |k| format!("UNKNOWN {k} of 3 answered; the write may have been applied");
    assert_eq!(last(&["moved", "unsent", "failed"]), not);
    assert_eq!(last(&["unsent"]), format!("{}, end", unknown(0)));
    assert_eq!(
        last(&["moved", "sent", "unsent"]),
        format!("{}, end", unknown(0))
    );
    assert_eq!(
        last(&["moved", "torn", "unsent"]),
        format!("{}; b: disk full, end", unknown(0))
    );
    assert_eq!(
        last(&["moved", "moved", "silent"]),
        format!("{}, end", unknown(0))
    );
    let hinted = format!("{}, hint bc at a primary, end", unknown(1));
    assert_eq!(last(&["stored", "moved", "silent"]), hinted);
}

/// Verifies that clients get a definite failure, and not UNKNOWN, when all disks are full.
#[test]
fn failed_put_waits_briefly_for_last_rejection() {
    let two_of_three = || {
        let mut t = Script::of(policy(3, 2, 0), "abc", "");
        t.begin();
        assert_eq!(t.fails("a", false), "");
        assert_eq!(t.fails("b", false), "");
        t
    };
    let all = "TRYAGAIN 0 of 2 answered; the write was not applied; a, b, c: disk full, end";
    assert_eq!(two_of_three().fails("c", false), all);
    let mut late = two_of_three();
    assert_eq!(late.at(100), "");
    let unknown = "UNKNOWN 0 of 2 answered; the write may have been applied; a, b: disk full";
    assert_eq!(late.at(400), unknown);
}

#[test]
fn owner_that_misses_the_write_gets_a_hint() {
    let mut t = Script::of(policy(3, 1, 0), "abc", "d");
    t.begin();
    assert_eq!(t.stored("b"), "ok@100 [b1:ok]");
    assert_eq!(
        t.lost("a", true),
        "hint a at d fallback",
        "immediately, on a fallback"
    );
    assert_eq!(t.at(999), "");
    assert_eq!(t.at(1000), "hint c at d fallback, end");
    let mut three = Script::of(policy(3, 2, 0), "abc", "");
    three.begin();
    three.stored("c");
    assert_eq!(three.stored("b"), "ok@100 [b1:ok c2:ok]");
    assert_eq!(three.fails("a", true), "hint a at b primary, end");
}

#[test]
fn hint_moves_to_another_node_if_its_holder_fails() {
    let mut t = Script::of(policy(3, 1, 0), "abC", "");
    assert_eq!(t.begin(), "a@100 keys c, b@100");
    assert_eq!(t.stored("b"), "ok@100 [b1:ok]");
    assert_eq!(t.lost("a", true), "hint ac at b primary, end");
}

#[test]
fn drafts_produce_matching_objects() {
    let s = stamp(7);
    let body = Bytes::from_static(b"x");
    let value = WriteOp::Value {
        body: body.clone(),
        at_ms: Some(3),
    }
    .stamped(s);
    assert_eq!(value, Object::value_until(s, body, 3));
    assert_eq!(WriteOp::Tombstone.stamped(s), Object::tombstone(s));
    let deadline = WriteOp::Deadline {
        at_ms: None,
        of: stamp(1),
        value: Object::value(stamp(1), Bytes::from_static(b"x")),
    };
    let (alone, whole) = (deadline.stamped(s), deadline.whole(s));
    for object in [&alone, &whole] {
        let written = object.version().deadline().map(|d| (d.of, d.stamp));
        assert_eq!(written, Some((stamp(1), s)));
    }
    assert_eq!(
        (alone.version().stamp(), &whole.body()[..]),
        (None, &b"x"[..])
    );
}

#[test]
fn expiry_includes_value_only_for_replicas_that_lack_it() {
    let draft = WriteOp::Deadline {
        at_ms: Some(5),
        of: stamp(7),
        value: Object::value(stamp(7), Bytes::from_static(b"x")),
    };
    let deadline = |places: &str, fallbacks: &str| {
        let mut t = Script::of(policy(3, 2, 0), places, fallbacks);
        let preflist = Arc::new(preflist(1, places, fallbacks));
        t.put = Put::new(
            policy(3, 2, 0),
            &preflist,
            draft.clone(),
            stamp(100),
            "a".into(),
        );
        t
    };
    let mut t = deadline("abc", "");
    assert_eq!(t.begin(), "a-100, b-100, c-100");
    assert_eq!(t.reply("b", Answer::Lacks), "b@7+100");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("b"), "ok@100 [a0:ok b1:ok]");
    assert_eq!(
        t.reply("c", Answer::Lacks),
        "c@7+100",
        "also after the result"
    );
    assert_eq!(
        t.reply("c", Answer::Lacks),
        "hint c at a primary, end",
        "but only once"
    );
    let mut t = deadline("abC", "d");
    assert_eq!(t.begin(), "a-100, b-100, d@7+100 for c");
    assert!(
        t.reply("a", Answer::Newer(stamp(200)))
            .starts_with("a-201, b-201, d@7+201")
    );
}

/// Returns a put of an element that has begun.
fn element_put(cap: Option<u64>) -> Script {
    let (of, body) = (crate::object::Collection::Hash, Some(Bytes::new()));
    let mut script = Script::of(policy(3, 2, 0), "abc", "de");
    let (preflist, element) = (
        Arc::new(preflist(1, "abc", "de")),
        WriteOp::Element { of, cap, body },
    );
    script.put = Put::new(policy(3, 2, 0), &preflist, element, stamp(100), "a".into());
    assert_eq!(script.begin(), "a@100, b@100, c@100");
    script
}

#[test]
fn element_of_a_deleted_version_is_merged() {
    let mut t = element_put(Some(50));
    assert_eq!(t.reply("c", Answer::Lacks), "merge c@100 []");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.stored("c"), "ok@100 [a0:ok c2:ok]");
}

#[test]
fn element_is_restamped_only_while_its_version_can_follow() {
    let restamped = "a@201, b@201, c@201";
    for (cap, effects) in [
        (None, restamped),
        (Some(201), restamped),
        (Some(200), "merge c@100 []"),
    ] {
        assert_eq!(
            element_put(cap).reply("c", Answer::Newer(stamp(200))),
            effects
        );
    }
    let mut t = element_put(Some(150));
    assert_eq!(t.reply("c", Answer::Floor(stamp(200))), restamped);
    let version = t.put.object(Extent::Draft).version().linked_collection();
    assert_eq!(version.unwrap().time, 150, "a restamp must not end the TTL");
}

/// The state of the replicas in a randomised test.
#[derive(Default)]
struct World {
    /// In-flight requests: destination, role, request ID, timestamp and hinted owners.
    in_flight: Vec<(NodeName, Role, ReplicaRequestId, Timestamp, Vec<NodeName>)>,
    /// Writes acknowledged to the state machine: node, role and timestamp.
    acknowledged: BTreeSet<(NodeName, Role, Timestamp)>,
    /// Writes stored, whether or not they were acknowledged.
    on_disk: BTreeSet<(NodeName, Role, Timestamp)>,
    hinted: BTreeSet<(NodeName, Timestamp)>,
    done: Vec<Result<PutOutcome, QuorumError>>,
    finished: usize,
}

impl World {
    fn step(&mut self, put: &mut Put, now_ms: u64, event: Event, clock: &Clock) {
        let mut effects = Effects::new();
        self.done
            .extend(put.step(now_ms, event, clock, &mut effects));
        let stamp = put.stamp;
        for effect in effects {
            assert_eq!(self.finished, 0, "effect after Finished: {effect:?}");
            match effect {
                Effect::Send {
                    to,
                    role,
                    ask,
                    hint_for,
                    ..
                }
                | Effect::Merge {
                    to,
                    role,
                    ask,
                    hint_for,
                } => self.in_flight.push((to, role, ask, stamp, hint_for)),
                Effect::Hint { missing, .. } => {
                    let missing = missing.into_iter().map(|owner| (owner, stamp));
                    self.hinted.extend(missing);
                }
                Effect::Finished => self.finished += 1,
            }
        }
    }

    /// Completes the in-flight request at index `at`, and returns the resulting event.
    fn answer(&mut self, at: usize, kind: u8, ms: u64) -> Event {
        let (node, role, ask, stamp, hint_for) = self.in_flight.remove(at);
        let here = (node.clone(), role, stamp);
        let above = Timestamp {
            time: ms * 50 + 7,
            ..stamp
        };
        let answer = match kind {
            2 => Answer::Newer(above),
            3 => Answer::Floor(above),
            4 => Answer::Refused(Rejection::Busy),
            5 => Answer::Refused(Rejection::NotOwner(ring(2))),
            6 => {
                let maybe_applied = ms.is_multiple_of(2);
                if maybe_applied {
                    self.on_disk.insert(here);
                }
                let message = "broken".to_owned();
                Answer::Refused(Rejection::Failed {
                    message,
                    maybe_applied,
                })
            }
            7 | 8 => {
                let sent = kind == 7;
                if sent {
                    self.on_disk.insert(here);
                }
                return Event::Unreachable { node, ask, sent };
            }
            _ => {
                self.on_disk.insert(here.clone());
                self.acknowledged.insert(here);
                self.hinted
                    .extend(hint_for.into_iter().map(|owner| (owner, stamp)));
                Answer::Stored
            }
        };
        Event::Answer { node, ask, answer }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rkv_testkit::by_tier(500, 3000)))]

    /// Verifies that a put acknowledges only stored writes, returns exactly one result, never
    /// reports a stored write as not applied, leaves a hint for every owner that missed it, and
    /// terminates.
    #[test]
    fn invariants_hold_for_any_event_order(
        places in "[abcABC][abcABC][abcABC]", fallbacks in "d?e?", next in "[abdABD][abdABD][abdABD]",
        w in 1..4u8, pw in 0..3u8,
        script in prop::collection::vec((0..15u8, any::<prop::sample::Index>(), 0..40u64), 0..40),
    ) {
        // A node has the same liveness in all of its positions.
        let alike = |text: &str| -> String {
            let down = |c: char| text.contains(c.to_ascii_uppercase());
            text.chars().map(|c| if down(c) { c.to_ascii_uppercase() } else { c }).collect()
        };
        let mut put = Put::new(
            policy(3, w, pw),
            &Arc::new(preflist(1, &alike(&places), &fallbacks)),
            WriteOp::Tombstone,
            stamp(100),
            "a".into(),
        );
        let clock = Clock::new(9, 500);
        put.await_suspects(|node| node.as_str() != "c");
        let mut world = World::default();
        let mut row = preflist(1, &alike(&places), "");
        // Earlier replies, which may be delivered again.
        let mut output: Vec<Event> = Vec::new();
        let mut now_ms = 0;
        world.step(&mut put, now_ms, Event::Begin, &clock);
        for (kind, which, ms) in script {
            now_ms += ms;
            let event = match kind {
                0 => Event::Tick,
                1 => {
                    let next = alike(&next);
                    if put.ring() == ring(1) && world.finished == 0 && now_ms < 1000 {
                        row = preflist(2, &next, "");
                    }
                    Event::Preflist(preflist(2, &next, "e"))
                }
                11 if !output.is_empty() => output[which.index(output.len())].clone(),
                12.. => Event::Liveness {
                    node: ["a", "b", "c", "d"][which.index(4)].into(),
                    liveness: match kind {
                        12 => Liveness::Up,
                        13 => Liveness::Suspected,
                        _ => Liveness::Disconnected,
                    },
                },
                _ if world.in_flight.is_empty() => continue,
                _ => {
                    let at = which.index(world.in_flight.len());
                    let event = world.answer(at, kind, ms);
                    output.push(event.clone());
                    event
                }
            };
            world.step(&mut put, now_ms, event, &clock);
        }
        world.step(&mut put, 1000 + now_ms, Event::Tick, &clock);

        prop_assert_eq!((world.done.len(), world.finished), (1, 1));
        match &world.done[0] {
            Ok(outcome) => {
                let holds = |node: &NodeName, role| {
                    world.acknowledged.contains(&(node.clone(), role, outcome.stamp))
                };
                let good: Vec<_> = outcome.replicas.iter()
                    .filter(|r| r.result == ReplicaStatus::Ok)
                    .collect();
                prop_assert!(good.len() >= usize::from(w) && outcome.replicas.len() <= 3);
                prop_assert!(good.iter().all(|r| holds(&r.node, r.role)));
                let owners = good.iter().filter(|r| r.role == Role::Owner).count();
                prop_assert!(owners >= usize::from(pw));
                for place in &row.places {
                    let held = holds(&place.node, Role::Owner);
                    let hinted = world.hinted.contains(&(place.node.clone(), outcome.stamp));
                    // An owner that stores a newer version needs no hint. Only the state machine
                    // tracks that.
                    let newer = put.tracker.states_of(&place.node).any(|state| state.reply() == Some(&Reply::Newer));
                    prop_assert!(held || hinted || newer, "{} was forgotten", place.node);
                }
            }
            Err(error) if !error.maybe_applied => {
                prop_assert!(world.on_disk.is_empty(), "reported as not applied, but stored");
                prop_assert!(world.in_flight.is_empty(), "reported as not applied, but in flight");
            }
            Err(_) => {}
        }
    }
}

#[test]
fn fallbacks_replace_down_owner_and_full_owner() {
    let mut t = Script::of(policy(3, 2, 0), "abC", "de");
    assert_eq!(t.begin(), "a@100, b@100, d@100 for c");
    assert_eq!(t.stored("a"), "");
    assert_eq!(t.fails("b", false), "e@100 for b");
    assert_eq!(t.stored("d"), "ok@100 [a0:ok b1:error: disk full d2:ok]");
}

#[test]
fn early_failure_does_not_report_pending_replicas_as_timeouts() {
    let words = |is_lost: bool| {
        let mut t = Script::of(policy(3, 3, 3), "abc", "");
        t.begin();
        if is_lost {
            assert_eq!(t.lost("c", false), "");
        }
        t.now_ms = t.put.next_tick_ms().unwrap();
        let decided = t
            .put
            .step(t.now_ms, Event::Tick, &t.clock, &mut Effects::new());
        let replicas = decided.unwrap().unwrap_err().replicas;
        let words: Vec<_> = replicas.iter().map(|it| it.result.to_string()).collect();
        words.join(", ")
    };
    assert_eq!(words(false), "timeout, timeout, timeout");
    let early = "error: not waited for, error: not waited for, error: unreachable";
    assert_eq!(words(true), early);
}
