//! Runs two sites whose coordinators crash, time out and act on stale states.

mod pairs;
mod roles;

use rkv_testkit::Rng;

use super::*;

/// A fence is the number of writes before it.
type State = SiteState<u64>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Fenced,
    Mirror,
    Writable,
}

/// A cluster with one shard.
struct Site {
    /// All states that its ring has had.
    history: Vec<State>,
    /// The shard accepts no step that would lower this.
    mode: (u64, Mode),
    writes: u64,
}

impl Site {
    fn new(phase: Phase<u64>, mode: Mode, partner: u128) -> Site {
        let partner = Partner {
            cluster: ClusterId(partner),
            seed: None,
            members: Vec::new(),
        };
        let history = vec![State::initial().pair(phase, Some((partner, 0)), 0)];
        Site {
            history,
            mode: (0, mode),
            writes: 0,
        }
    }

    fn state(&self) -> &State {
        self.history.last().unwrap()
    }

    fn set_mode(&mut self, epoch: u64, mode: Mode) -> Option<()> {
        (self.mode <= (epoch, mode)).then(|| self.mode = (epoch, mode))
    }

    /// Performs a step, and returns the phase to store.
    fn execute(&mut self, state: &State, step: Step<'_, u64>) -> Option<Phase<u64>> {
        let (epoch, mode, phase) = match step {
            Step::Wait | Step::VerifyEmpty => return None,
            Step::Enter(phase) => return Some(phase),
            Step::Fence { attempt } => {
                let fences = [(String::new(), (1, self.writes))].into();
                (state.epoch, Mode::Fenced, Phase::Fenced { attempt, fences })
            }
            Step::Drain { fences, .. } if self.writes < fences[""].1 => return None,
            Step::Drain { attempt, .. } => {
                let positions = BTreeMap::new();
                (
                    state.takeover_epoch(),
                    Mode::Mirror,
                    Phase::Ready { attempt, positions },
                )
            }
            Step::Reverse(_) => (state.epoch, Mode::Mirror, Phase::Following),
            Step::Unfence | Step::Promote => (state.epoch, Mode::Writable, Phase::Primary),
        };
        self.set_mode(epoch, mode).map(|()| phase)
    }
}

struct World {
    sites: [Site; 2],
    acknowledged: u64,
    rng: Rng,
    has_faults: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let sites = [
            Site::new(Phase::Primary, Mode::Writable, 1),
            Site::new(Phase::Following, Mode::Mirror, 0),
        ];
        World {
            sites,
            acknowledged: 0,
            rng: Rng(seed),
            has_faults: true,
        }
    }

    fn is_fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.rng.below(one_in) == 0
    }

    /// Returns the state that some node of a site knows.
    fn read(&mut self, site: usize) -> State {
        let age = if self.is_fault(3) {
            self.rng.below(12) as usize
        } else {
            0
        };
        let history = &self.sites[site].history;
        history[history.len().saturating_sub(1 + age)].clone()
    }

    fn coordinate(&mut self, me: usize) {
        let state = self.read(me);
        let observed = (!self.is_fault(5)).then(|| self.read(1 - me));
        let attempt_ms = if self.is_fault(12) {
            REQUEST_TIMEOUT_MS
        } else {
            0
        };
        let (crashes, requests) = (self.is_fault(4), self.is_fault(3));
        let step = match state.phase {
            Phase::Following if requests => Step::Enter(Phase::Requesting {
                attempt: state.next_stamp(0),
            }),
            _ => state.decide(ClusterId(me as u128), observed.as_ref(), attempt_ms),
        };
        let site = &mut self.sites[me];
        if let Some(phase) = site.execute(&state, step)
            && !crashes
            && *site.state() == state
        {
            site.history.push(state.enter(phase, observed.as_ref(), 0));
        }
    }

    /// Runs one event. Clients write whenever the shard allows it, as through a stale ring.
    fn step(&mut self) {
        let me = self.rng.below(2) as usize;
        let state = self.read(me);
        if self.rng.below(2) == 0 {
            self.coordinate(me);
        } else if self.sites[me].mode.1 == Mode::Writable {
            assert_eq!(self.sites[me].writes, self.acknowledged, "lost writes");
            self.acknowledged += 1;
            self.sites[me].writes += 1;
        } else if state.phase.follows()
            && self.sites[me].set_mode(state.epoch, Mode::Mirror).is_some()
        {
            self.sites[me].writes = self.sites[1 - me].writes;
        }
        let is_open = |it: &Site| it.mode.1 == Mode::Writable || it.state().phase.is_writable();
        assert!(!self.sites.iter().all(is_open), "two writable sites");
    }
}

#[test]
fn interrupted_switchovers_lose_no_write_and_leave_one_primary() {
    let (mut completed, mut aborted) = (0, 0);
    for seed in 0..300 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..1_000).for_each(|_| world.step());
        world.has_faults = false;
        (0..300).for_each(|_| world.step());
        let ends = world
            .sites
            .each_ref()
            .map(|it| (&it.state().phase, it.mode.1));
        assert!(
            ends.contains(&(&Phase::Primary, Mode::Writable)),
            "{ends:?}"
        );
        assert!(
            ends.contains(&(&Phase::Following, Mode::Mirror)),
            "{ends:?}"
        );
        for state in world.sites.iter().flat_map(|site| &site.history) {
            completed += usize::from(state.phase == Phase::Promoting);
            aborted += usize::from(state.phase == Phase::Reopening);
        }
    }
    assert!(completed > 500 && aborted > 500, "{completed} {aborted}");
}

#[test]
fn promotion_deposes_the_primary_unless_it_has_dropped_or_registered_the_standby_since() {
    let [primary, standby] = World::new(0).sites.map(|site| site.state().clone());
    let me = ClusterId(0);
    let promoted = State {
        deposed: Some(me),
        ..standby.pair(Phase::Promoting, None, 0)
    };
    assert_eq!(
        primary.decide(me, Some(&promoted), 0),
        Step::Enter(Phase::Deposed)
    );
    for (cluster, deposed) in [(ClusterId(2), Some(me)), (me, None)] {
        let partner = Partner {
            cluster,
            ..standby.partner.clone().unwrap()
        };
        assert_eq!(
            promoted.pair(Phase::Primary, Some((partner, 0)), 0).deposed,
            deposed
        );
    }
    for partner in [None, primary.partner.clone().zip(Some(promoted.stamp))] {
        let later = primary.pair(Phase::Primary, partner, 0);
        assert_eq!(later.decide(me, Some(&promoted), 0), Step::Wait);
    }
}
