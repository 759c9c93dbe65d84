//! Scripted tests of quorum reads. Each step feeds in an event and checks the rendered effects.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::clock::Timestamp;
use crate::fixtures::{preflist, ring};
use crate::object::{Collection, CollectionVersion};
use crate::tracker::Rejection;

fn policy(n: u8, r: u8, pr: u8) -> GetPolicy {
    GetPolicy {
        n,
        r,
        pr,
        notfound_ok: true,
        timeout_ms: 1000,
    }
}

fn value(time: u64) -> Object {
    Object::value(
        Timestamp {
            time,
            boot: 1,
            seq: 0,
        },
        Bytes::from(format!("v{time}")),
    )
}

fn found(time: u64) -> Answer {
    Answer::Found(value(time))
}

fn time_of(object: &Object) -> u64 {
    object.version().stamp().unwrap().time
}

struct Script {
    get: Get,
    now_ms: u64,
    asks: BTreeMap<NodeName, ReplicaRequestId>,
}

fn outcome(decided: Result<GetOutcome, QuorumError>) -> String {
    match decided {
        Ok(outcome) => {
            let one = |r: &crate::ReplicaResult| format!("{}{}:{}", r.node, r.replica, r.result);
            let replicas: Vec<_> = outcome.replicas.iter().map(one).collect();
            let object = outcome
                .object
                .map_or("none".to_owned(), |o| time_of(&o).to_string());
            format!("{object} [{}]", replicas.join(" "))
        }
        Err(error) => error.to_string(),
    }
}

impl Script {
    fn of(policy: GetPolicy, places: &str, fallbacks: &str) -> Script {
        let get = Get::new(policy, &preflist(1, places, fallbacks).into());
        Script {
            get,
            now_ms: 5000,
            asks: BTreeMap::new(),
        }
    }

    fn begin(&mut self) -> String {
        self.step(Event::Begin)
    }

    fn step(&mut self, event: Event) -> String {
        let mut effects = Effects::new();
        let decided = self.get.step(self.now_ms, event, &mut effects);
        self.output(decided, effects)
    }

    fn output(
        &mut self,
        decided: Option<Result<GetOutcome, QuorumError>>,
        effects: Effects,
    ) -> String {
        let mut output: Vec<String> = decided.map(outcome).into_iter().collect();
        output.extend(effects.into_iter().map(|effect| self.render(effect)));
        output.join(", ")
    }

    fn render(&mut self, effect: Effect) -> String {
        match effect {
            Effect::Send { to, role, ask } => {
                self.asks.insert(to.clone(), ask);
                match role {
                    Role::Owner => to.to_string(),
                    Role::Fallback => format!("{to} fallback"),
                }
            }
            Effect::Repair { to, object } => format!("repair {to}@{}", time_of(&object)),
            Effect::Finished => "end".to_owned(),
        }
    }

    fn reply(&mut self, node: &str, answer: Answer) -> String {
        let ask = self.asks[&NodeName::from(node)];
        self.step(Event::Answer {
            node: node.into(),
            ask,
            answer,
        })
    }

    /// Passes the reply of an owner that is catching up, as the coordinator does.
    fn catches_up(&mut self, node: &str, places: &str) -> String {
        self.get.allow_full_read(&preflist(1, places, "d"));
        self.reply(node, Answer::CatchingUp(None))
    }

    fn rebuilds(&mut self, node: &str, object: Option<Object>) -> String {
        let (node, mut effects) = (NodeName::from(node), Effects::new());
        let ask = self.asks[&node];
        let decided = (self.get).step_rebuilding(self.now_ms, &node, ask, object, &mut effects);
        self.output(decided, effects)
    }

    fn refuses(&mut self, node: &str, refusal: Rejection) -> String {
        self.reply(node, Answer::Refused(refusal))
    }

    fn lost(&mut self, node: &str) -> String {
        let ask = self.asks[&NodeName::from(node)];
        self.step(Event::Unreachable {
            node: node.into(),
            ask,
        })
    }

    fn at(&mut self, ms: u64) -> String {
        self.now_ms = 5000 + ms;
        self.step(Event::Tick)
    }
}

#[test]
fn flushed_element_counts_but_does_not_displace_a_survivor() {
    let element = |(created, written): (u64, u64)| {
        let version = CollectionVersion::new(created, Collection::Hash);
        Answer::Found(Object::part(
            version,
            Timestamp::last_of(written),
            Some("v".into()),
        ))
    };
    let (flushed, survivor) = ((1, 9), (6, 7));
    for (first, second, expected) in [
        (flushed, survivor, "7 ["),
        (survivor, flushed, "7 ["),
        (flushed, flushed, "none ["),
    ] {
        let mut t = Script::of(policy(3, 2, 0), "abc", "de");
        t.get.flush_watermark = 5;
        t.begin();
        assert_eq!(t.reply("a", element(first)), "");
        let result = t.reply("b", element(second));
        assert!(result.starts_with(expected), "{result}");
    }
}

#[test]
fn two_of_three_suffice_and_equal_replicas_are_not_repaired() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "de");
    assert_eq!(t.begin(), "a, b, c");
    assert_eq!(t.reply("b", found(7)), "");
    assert_eq!(t.reply("b", found(7)), "", "a reply counts once");
    assert_eq!(t.reply("a", found(7)), "7 [a0:ok b1:ok]");
    assert_eq!(t.reply("c", found(7)), "end");
    let mut none = Script::of(policy(3, 2, 0), "abc", "");
    none.begin();
    none.reply("a", Answer::NotFound);
    assert_eq!(
        none.reply("c", Answer::NotFound),
        "none [a0:notfound c2:notfound]"
    );
    assert_eq!(none.reply("b", Answer::NotFound), "end");
}

#[test]
fn single_node_replies_for_all_three_positions() {
    let mut t = Script::of(policy(3, 3, 3), "aaa", "");
    assert_eq!(t.begin(), "a");
    assert_eq!(t.reply("a", found(7)), "7 [a0:ok a1:ok a2:ok], end");
}

#[test]
fn newest_version_wins_and_stale_replicas_are_repaired() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.reply("a", found(7));
    assert_eq!(t.reply("b", Answer::NotFound), "7 [a0:ok b1:notfound]");
    assert_eq!(t.reply("c", found(9)), "repair a@9, repair b@9, end");
    let mut stale = Script::of(policy(3, 2, 0), "abc", "");
    stale.begin();
    stale.reply("a", found(7));
    assert_eq!(stale.reply("b", found(9)), "9 [a0:stale b1:ok]");
    assert_eq!(stale.at(1000), "repair a@9, end", "c never replied");
}

#[test]
fn tombstone_counts_as_found_and_overrides_older_value() {
    let tombstone = Object::tombstone(Timestamp {
        time: 9,
        boot: 1,
        seq: 0,
    });
    let mut t = Script::of(
        GetPolicy {
            notfound_ok: false,
            ..policy(3, 2, 0)
        },
        "abc",
        "",
    );
    t.begin();
    t.reply("a", found(7));
    assert_eq!(
        t.reply("b", Answer::Found(tombstone)),
        "9 [a0:stale b1:notfound]"
    );
    assert_eq!(
        t.reply("c", Answer::NotFound),
        "repair a@9, repair c@9, end"
    );
}

#[test]
fn catching_up_replica_is_merged_but_not_counted() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    assert_eq!(t.reply("a", Answer::CatchingUp(Some(value(9)))), "");
    assert_eq!(t.reply("b", found(7)), "");
    let output = t.reply("c", found(7));
    assert_eq!(
        output,
        "9 [a0:error: catching up b1:stale c2:stale], repair b@9, repair c@9, end"
    );
    let mut two = Script::of(policy(3, 2, 0), "abc", "");
    two.begin();
    two.reply("a", Answer::CatchingUp(None));
    two.reply("b", found(7));
    let short = "TRYAGAIN 1 of 2 answered, repair a@7, end";
    assert_eq!(
        two.reply("c", Answer::CatchingUp(None))
            .replace("repair c@7, ", ""),
        short
    );
}

#[test]
fn fallback_counts_only_if_it_returns_an_object() {
    let mut t = Script::of(policy(3, 2, 0), "abC", "de");
    assert_eq!(t.begin(), "a, b", "two owners are enough");
    assert_eq!(t.lost("b"), "d fallback, e fallback");
    assert_eq!(t.reply("a", Answer::NotFound), "");
    assert_eq!(t.reply("d", Answer::NotFound), "");
    assert_eq!(
        t.reply("e", found(7)),
        "7 [a0:notfound d1:notfound e2:ok], repair a@7, end"
    );
    let mut none = Script::of(policy(3, 2, 0), "aBC", "d");
    assert_eq!(none.begin(), "a, d fallback");
    none.reply("a", found(7));
    assert_eq!(
        none.reply("d", Answer::NotFound),
        "TRYAGAIN 1 of 2 answered, end"
    );
}

#[test]
fn without_notfound_ok_absence_requires_all_owners() {
    let strict = GetPolicy {
        notfound_ok: false,
        ..policy(3, 2, 0)
    };
    let mut t = Script::of(strict, "abc", "d");
    t.begin();
    t.reply("a", Answer::NotFound);
    assert_eq!(t.reply("b", Answer::NotFound), "");
    let output = t.reply("c", Answer::NotFound);
    assert_eq!(output, "none [a0:notfound b1:notfound c2:notfound], end");
    let mut one = Script::of(strict, "abc", "");
    one.begin();
    one.reply("a", Answer::NotFound);
    one.reply("b", Answer::NotFound);
    let output = one.reply("c", found(7));
    assert_eq!(
        output,
        "TRYAGAIN 1 of 2 answered, repair a@7, repair b@7, end"
    );
}

#[test]
fn fails_immediately_if_quorum_is_unreachable() {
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
        none(policy(3, 1, 3), "abC", "d"),
        format!("NOREPLICAS 2 of 3 {reach}")
    );
    let mut t = Script::of(policy(3, 3, 0), "abc", "");
    t.begin();
    let failed = Rejection::Failed {
        message: "broken".to_owned(),
        maybe_applied: false,
    };
    assert_eq!(
        t.refuses("a", failed),
        "TRYAGAIN 0 of 3 answered; a: broken",
        "the others are awaited"
    );
    t.reply("b", found(7));
    assert_eq!(t.reply("c", found(8)), "repair b@8, end");
}

#[test]
fn fails_at_deadline() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.reply("a", found(7));
    assert_eq!(
        (t.at(999), t.get.next_tick_ms()),
        (String::new(), Some(6000))
    );
    assert_eq!(t.at(1000), "TRYAGAIN 1 of 2 answered, end");
    assert_eq!(t.get.next_tick_ms(), None);
}

#[test]
fn busy_replica_is_retried_after_backoff() {
    let mut t = Script::of(policy(1, 1, 0), "a", "");
    t.begin();
    assert_eq!(t.refuses("a", Rejection::Busy), "");
    assert_eq!(t.get.next_tick_ms(), Some(5010));
    assert_eq!(t.at(10), "a");
    t.refuses("a", Rejection::Busy);
    assert_eq!(t.at(1000), "BUSY 0 of 1 answered, end");
}

#[test]
fn newer_ring_reroutes_rejected_requests() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.reply("a", found(7));
    t.refuses("b", Rejection::NotOwner(ring(2)));
    assert_eq!(t.refuses("c", Rejection::NotOwner(ring(2))), "");
    assert_eq!(t.step(Event::Preflist(preflist(2, "dbe", ""))), "b, d, e");
    assert_eq!(t.reply("b", found(7)), "", "a is no longer an owner");
    assert_eq!(t.reply("e", found(7)), "7 [b1:ok e2:ok]");
    assert_eq!(t.reply("d", Answer::NotFound), "repair d@7, end");
}

#[test]
fn deferred_owner_is_queried_when_others_cannot_reach_r() {
    let sparing = |turn| {
        let mut t = Script::of(policy(3, 2, 0), "abc", "d");
        t.get.spare(&"b".into(), turn, |_| false);
        t
    };
    for (turn, asked) in [(0, "a, b"), (1, "b, c"), (2, "a, b"), (3, "b, c")] {
        assert_eq!(sparing(turn).begin(), asked, "b and one of the others");
    }
    let mut t = sparing(0);
    t.begin();
    assert_eq!(t.get.next_tick_ms(), Some(5000 + HEDGE_MS));
    t.reply("a", found(7));
    assert_eq!(
        t.reply("b", found(8)),
        "8 [a0:stale b1:ok], repair a@8, end"
    );
    type Step = fn(&mut Script) -> String;
    let steps: [(&str, Step); 6] = [
        ("lost", |t| t.lost("a")),
        ("busy", |t| t.refuses("a", Rejection::Busy)),
        ("behind", |t| t.refuses("a", Rejection::Behind)),
        ("emptied", |t| t.reply("a", Answer::CatchingUp(None))),
        ("slow", |t| t.at(HEDGE_MS)),
        ("moved", |t| t.refuses("a", Rejection::NotOwner(ring(2)))),
    ];
    for (why, step) in steps {
        let mut t = sparing(0);
        t.begin();
        assert_eq!(t.at(HEDGE_MS - 1), "");
        let output = step(&mut t);
        assert_eq!(output, "c", "{why}");
        t.reply("b", found(7));
        let output = t.reply("c", found(7));
        assert!(output.starts_with("7 ["), "{why}: {output}");
    }
    let mut strict = Script::of(policy(3, 2, 3), "abc", "");
    strict.get.spare(&"b".into(), 0, |_| false);
    assert_eq!(strict.begin(), "a, b, c", "all three are needed");
    let mut down = Script::of(policy(3, 2, 0), "aBc", "");
    down.get.spare(&"b".into(), 0, |_| false);
    assert_eq!(down.begin(), "a, c", "a down owner is not chosen");
    let mut moved = sparing(0);
    moved.begin();
    let newer = Event::Preflist(preflist(2, "abd", ""));
    assert_eq!(moved.step(newer), "d", "a new owner is queried");
    for (slow, asked) in [("a", "b, c"), ("c", "a, b"), ("ac", "a, b, c")] {
        let mut t = Script::of(policy(3, 2, 0), "abc", "");
        let is_slow = |node: &NodeName| slow.contains(node.as_str());
        t.get.spare(&"b".into(), 0, is_slow);
        assert_eq!(t.begin(), asked, "{slow} is not relied on");
    }
}

#[test]
fn owner_that_gains_positions_is_queried_again() {
    let mut t = Script::of(policy(3, 2, 0), "abc", "");
    t.begin();
    t.reply("a", found(7));
    assert_eq!(t.step(Event::Preflist(preflist(2, "aba", ""))), "a");
    assert_eq!(t.reply("a", found(8)), "8 [a0:ok a2:ok]");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rkv_testkit::by_tier(500, 3000)))]

    /// Verifies that a get counts only valid replies, returns exactly one result and terminates.
    #[test]
    fn invariants_hold_for_any_event_order(
        places in "[abcABC][abcABC][abcABC]", fallbacks in "d?e?", next in "[abdABD][abdABD][abdABD]",
        r in 1..4u8, pr in 0..3u8, notfound_ok: bool, spares in prop::option::of(0..4usize),
        script in prop::collection::vec((0..12u8, any::<prop::sample::Index>(), 0..40u64), 0..40),
    ) {
        let alike = |text: &str| -> String {
            let down = |c: char| text.contains(c.to_ascii_uppercase());
            text.chars().map(|c| if down(c) { c.to_ascii_uppercase() } else { c }).collect()
        };
        let policy = GetPolicy { notfound_ok, ..policy(3, r, pr) };
        let mut get = Get::new(policy, &preflist(1, &alike(&places), &fallbacks).into());
        if let Some(turn) = spares {
            get.spare(&"b".into(), turn, |node| node.as_str() == "c");
        }
        let mut in_flight: Vec<(NodeName, Role, ReplicaRequestId)> = Vec::new();
        let mut counted: BTreeSet<(NodeName, Role)> = BTreeSet::new();
        let mut absent: BTreeSet<NodeName> = BTreeSet::new();
        let mut newest = None;
        let (mut done, mut finished) = (0, 0);
        let (mut now_ms, mut effects) = (0, Effects::new());
        let mut decided = get.step(now_ms, Event::Begin, &mut effects);
        let mut steps = script.into_iter();
        loop {
            if let Some(outcome) = decided.take() {
                if let Ok(outcome) = outcome {
                    prop_assert_eq!(outcome.object.as_ref().map(time_of), newest);
                    prop_assert!(outcome.replicas.len() <= 3);
                    let good = outcome.replicas.iter()
                        .filter(|r| counted.contains(&(r.node.clone(), r.role)));
                    let all_absent = newest.is_none()
                        && outcome.replicas.iter().all(|r| absent.contains(&r.node));
                    prop_assert!(good.count() >= usize::from(r) || all_absent);
                }
                done += 1;
            }
            for effect in effects.drain(..) {
                prop_assert_eq!(finished, 0, "effect after Finished");
                match effect {
                    Effect::Send { to, role, ask } => in_flight.push((to, role, ask)),
                    Effect::Repair { object, .. } => {
                        prop_assert_eq!(Some(time_of(&object)), newest);
                    }
                    Effect::Finished => finished += 1,
                }
            }
            let Some((kind, which, ms)) = steps.next() else {
                break;
            };
            now_ms += ms;
            let event = match kind {
                0 => Event::Tick,
                1 => Event::Preflist(preflist(2, &alike(&next), "e")),
                _ if in_flight.is_empty() => continue,
                _ => {
                    let (node, role, ask) = in_flight.swap_remove(which.index(in_flight.len()));
                    let answer = match kind {
                        2 => Answer::NotFound,
                        3 => Answer::CatchingUp(ms.is_multiple_of(2).then(|| value(ms))),
                        4 => Answer::Refused(Rejection::Busy),
                        5 => Answer::Refused(Rejection::NotOwner(ring(2))),
                        6 | 7 => {
                            let lost = Event::Unreachable { node, ask };
                            decided = get.step(now_ms, lost, &mut effects);
                            continue;
                        }
                        _ => found(ms),
                    };
                    let awaited = finished == 0 && get.tracker.awaited(&node, ask).is_some();
                    match &answer {
                        Answer::Found(_) => {
                            counted.insert((node.clone(), role));
                        }
                        Answer::NotFound if role == Role::Owner => {
                            absent.insert(node.clone());
                            if notfound_ok {
                                counted.insert((node.clone(), role));
                            }
                        }
                        _ => {}
                    }
                    if let Answer::Found(object) | Answer::CatchingUp(Some(object)) = &answer
                        && awaited
                    {
                        newest = newest.max(Some(time_of(object)));
                    }
                    Event::Answer { node, ask, answer }
                }
            };
            decided = get.step(now_ms, event, &mut effects);
        }
        done += usize::from(get.step(now_ms + 1000, Event::Tick, &mut effects).is_some());
        let ends = effects.iter().filter(|effect| matches!(effect, Effect::Finished));
        finished += ends.count();
        prop_assert_eq!((done, finished), (1, 1));
    }
}

#[test]
fn partial_get_counts_empty_fallbacks_after_all_replicas_have_replied() {
    let partial = |policy, places, fallbacks| {
        let mut t = Script::of(policy, places, fallbacks);
        t.get.allows_partial = true;
        t.begin();
        t
    };
    let mut t = partial(policy(3, 2, 0), "ABc", "de");
    assert_eq!(t.reply("d", Answer::NotFound), "");
    assert_eq!(t.reply("e", Answer::NotFound), "", "the owner may have it");
    assert!(t.reply("c", found(7)).starts_with("7 ["));

    let mut t = partial(policy(3, 2, 0), "ABC", "de");
    assert_eq!(t.reply("d", Answer::NotFound), "");
    assert!(t.reply("e", Answer::NotFound).starts_with("none ["));

    // An owner that is catching up neither satisfies pr nor completes a majority.
    let mut t = partial(policy(3, 2, 1), "ABc", "d");
    t.reply("d", Answer::NotFound);
    let failed = t.reply("c", Answer::CatchingUp(None));
    assert!(failed.starts_with("TRYAGAIN"), "{failed}");
    let mut t = partial(policy(3, 2, 0), "Abc", "");
    t.reply("b", found(7));
    let failed = t.reply("c", Answer::CatchingUp(None));
    assert!(failed.starts_with("TRYAGAIN"), "{failed}");
}

#[test]
fn lone_owner_suffices_only_if_it_serves_and_a_reply_has_the_key() {
    let returns_value = |pr, places, replies: &[(&str, Answer)]| {
        let mut script = Script::of(policy(3, 2, pr), places, "d");
        script.get.allows_lone_owner = true;
        let mut output = script.begin();
        for (node, reply) in replies {
            output += &script.reply(node, reply.clone());
        }
        assert!(
            output.ends_with("end") && !output.contains("none ["),
            "{output}"
        );
        output.contains("7 [")
    };
    let empty = |node| (node, Answer::NotFound);
    let catching_up = |node| (node, Answer::CatchingUp(Some(value(7))));
    let damaged = Answer::Refused(Rejection::Failed {
        message: "corrupt".to_owned(),
        maybe_applied: false,
    });
    assert!(returns_value(0, "aBC", &[("a", found(7)), empty("d")]));
    assert!(returns_value(1, "aBC", &[empty("d"), ("a", found(7))]));
    assert!(!returns_value(2, "aBC", &[]));
    assert!(!returns_value(0, "aBC", &[empty("a"), empty("d")]));
    assert!(!returns_value(0, "aBC", &[catching_up("a"), empty("d")]));
    for second in [catching_up("b"), ("b", damaged)] {
        assert!(!returns_value(
            0,
            "abC",
            &[("a", found(7)), second, empty("d")]
        ));
    }
}

/// Returns a get whose owner `a` has the value 7, and which has begun a full read of `b` and `c`.
fn full_read() -> Script {
    let mut t = Script::of(policy(3, 2, 0), "abc", "d");
    t.begin();
    t.reply("a", found(7));
    assert_eq!(t.catches_up("b", "abc"), "");
    assert_eq!(t.get.read_fallbacks(), None);
    assert_eq!(t.catches_up("c", "abc"), "b, c");
    t
}

#[test]
fn full_read_queries_a_serving_owner_again_once_the_hints_are_delivered() {
    let mut t = full_read();
    assert_eq!(t.rebuilds("b", None), "a");
    assert_eq!(t.rebuilds("c", Some(value(7))), "");
    assert_eq!(
        t.reply("a", found(9)),
        "9 [a0:ok b1:notfound c2:stale], repair b@9, repair c@9, end"
    );
}

#[test]
fn owner_that_is_not_rebuilding_is_queried_until_the_deadline_and_never_counts() {
    let mut t = full_read();
    t.rebuilds("b", None);
    t.reply("a", found(7));
    assert_eq!(t.catches_up("c", "abc"), "d fallback");
    assert_eq!(t.reply("d", found(7)), "c");
    for at_ms in [100, 200] {
        assert_eq!(t.catches_up("c", "abc"), "");
        assert_eq!(t.get.next_tick_ms(), Some(5000 + at_ms));
        assert_eq!(t.at(at_ms), "c");
    }
    t.catches_up("c", "abc");
    assert!(t.at(1000).starts_with("TRYAGAIN 1 of 2"));
}

#[test]
fn full_read_merges_the_hints_and_then_queries_all_owners_again() {
    let mut t = full_read();
    assert_eq!(t.catches_up("b", "abc"), "d fallback");
    assert_eq!(t.get.read_fallbacks(), Some(vec![]));
    assert_eq!(t.reply("d", found(9)), "b");
    assert_eq!(t.get.read_fallbacks(), Some(vec!["d".into()]));
    assert_eq!(t.catches_up("c", "abc"), "c");
    assert_eq!(t.rebuilds("b", None), "a");
    t.rebuilds("c", None);
    assert!(t.reply("a", found(7)).starts_with("9 [a0:stale b1:"));
}

#[test]
fn full_read_ends_when_r_owners_serve_or_one_is_lost() {
    assert!(full_read().reply("b", found(8)).starts_with("8 ["));
    let mut t = full_read();
    t.rebuilds("b", None);
    t.reply("a", found(7));
    assert_eq!(t.lost("c"), "d fallback");
    assert!(t.reply("d", Answer::NotFound).starts_with("TRYAGAIN"));
}

#[test]
fn full_read_starts_over_under_a_new_ring() {
    let mut t = full_read();
    t.rebuilds("b", None);
    t.reply("a", found(7));
    assert_eq!(t.step(Event::Preflist(preflist(2, "abc", "d"))), "b");
    assert_eq!(t.rebuilds("c", None), "c");
    assert_eq!(t.rebuilds("b", None), "a");
}

#[test]
fn full_read_with_a_low_n_needs_the_owners_beyond_it() {
    let mut t = Script::of(policy(1, 1, 0), "abc", "");
    assert_eq!(t.begin(), "a");
    assert_eq!(t.catches_up("a", "abc"), "a, b, c");
    assert_eq!(t.reply("b", Answer::NotFound), "");
    assert_eq!(t.rebuilds("a", None), "b");
    assert_eq!(t.reply("b", Answer::NotFound), "");
    assert_eq!(t.reply("c", found(7)), "c");
    assert!(t.reply("c", found(7)).starts_with("7 [a0:notfound], "));
}
