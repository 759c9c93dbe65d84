//! Starts two sites in every pair of phases, as forced recoveries and disk snapshots can.

use super::*;
use crate::standby::status::disagreement;

const STAMP: u64 = 100;

fn phases(attempt: u64) -> [Phase<u64>; 11] {
    [
        Phase::Primary,
        Phase::Fencing { attempt },
        Phase::Fenced {
            attempt,
            fences: [(String::new(), (1, 0))].into(),
        },
        Phase::Reopening,
        Phase::Reversing {
            positions: BTreeMap::new(),
        },
        Phase::Deposed,
        Phase::Joining,
        Phase::Following,
        Phase::Requesting { attempt },
        Phase::Ready {
            attempt,
            positions: BTreeMap::new(),
        },
        Phase::Promoting,
    ]
}

/// Returns the states of a site in all phases, with all relations to its partner's history.
fn states(me: u128) -> Vec<State> {
    let (first, mut all) = (
        Site::new(Phase::Primary, Mode::Writable, 1 - me),
        Vec::new(),
    );
    for partner_stamp in [STAMP - 1, STAMP, STAMP + 50] {
        for (term, handed_over) in [(0, None), (0, Some(STAMP)), (1, Some(STAMP))] {
            let others = phases(7).into_iter().filter(|it| it.attempt().is_some());
            all.extend(phases(STAMP).into_iter().chain(others).map(|phase| State {
                phase,
                stamp: STAMP,
                partner_stamp,
                term,
                handed_over,
                ..first.state().clone()
            }));
        }
    }
    all
}

/// Runs both coordinators, with timeouts only when nothing else happens, until neither has a step.
fn settle(start: [&State; 2]) -> [State; 2] {
    let (mut states, mut idle) = (start.map(State::clone), 0);
    for me in [0, 1].into_iter().cycle().take(60) {
        let accepts = |me: usize| {
            states[me].phase.is_writable()
                && !states[me].must_yield(ClusterId(me as u128), &states[1 - me])
        };
        assert!(!(accepts(0) && accepts(1)), "{start:?} leads to {states:?}");
        let (state, other) = (&states[me], Some(&states[1 - me]));
        let attempt_ms = if idle < 2 { 0 } else { REQUEST_TIMEOUT_MS };
        let mut site = Site {
            history: Vec::new(),
            mode: (0, Mode::Fenced),
            writes: 0,
        };
        let phase = match state.decide(ClusterId(me as u128), other, attempt_ms) {
            Step::VerifyEmpty => Some(Phase::Following),
            step => site.execute(state, step),
        };
        match phase {
            Some(phase) => (states[me], idle) = (state.enter(phase, other, 0), 0),
            None if idle == 3 => return states,
            None => idle += 1,
        }
    }
    panic!("{start:?} never settles");
}

#[test]
fn every_pair_of_phases_settles_with_at_most_one_writable_site() {
    let (first, second) = (states(0), states(1));
    for start in first
        .iter()
        .flat_map(|a| second.iter().map(move |b| [a, b]))
    {
        let [a, b] = settle(start);
        let writable = [&a, &b].iter().filter(|it| it.phase.is_writable()).count();
        let had_two = start.iter().all(|it| it.phase.is_writable());
        assert!(writable == 1 || writable == 0 && !had_two, "{start:?}");
        let is_pair = writable == 1 && [&a, &b].iter().any(|it| it.phase == Phase::Following);
        for (me, local, other) in [(0, &a, &b), (1, &b, &a)] {
            let is_reported = disagreement(ClusterId(me), local, other).is_some();
            assert!(
                is_pair != is_reported,
                "{start:?} ends in {local:?} and {other:?}"
            );
        }
    }
}

#[test]
fn site_that_returns_to_any_earlier_state_leaves_the_role_to_the_later_primary() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        (0..600).for_each(|_| world.step());
        world.has_faults = false;
        (0..300).for_each(|_| world.step());
        let me = usize::from(world.sites[1].state().phase == Phase::Primary);
        let primary = world.sites[me].state();
        let after_drop = primary.pair(Phase::Primary, None, 0);
        for old in &world.sites[1 - me].history {
            // Out of contact, it completes or abandons its phase, with a clock far ahead.
            let reopened = old
                .phase
                .claims_primary()
                .then(|| old.enter(Phase::Primary, None, 1 << 40));
            for old in reopened.iter().chain([old]) {
                for primary in [primary, &after_drop] {
                    let ends = settle(if me == 0 {
                        [primary, old]
                    } else {
                        [old, primary]
                    });
                    assert_eq!(ends[me].phase, Phase::Primary, "seed {seed}: {old:?}");
                    assert!(!ends[1 - me].phase.is_writable(), "seed {seed}: {old:?}");
                }
            }
        }
    }
}
