//! Generates a worker's operations.
//!
//! The sequence depends only on the seed, never on the clock or on replies, so that a run can be
//! repeated.

use rand_chacha::ChaCha8Rng;

use crate::keys::{KeyChooser, WorkerId};
use crate::mix::{Mix, Operation};
use crate::own_puts::OwnPuts;
use crate::plan::Plan;
use crate::values::{ValueRef, Values};

/// One operation on one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Action {
    pub(crate) operation: Operation,
    pub(crate) number: u64,
    /// The value to write, if any.
    pub(crate) value: Option<ValueRef>,
}

/// The infinite sequence of one worker's operations.
#[derive(Debug)]
pub(crate) struct Script {
    rng: ChaCha8Rng,
    mix: Mix,
    keys: KeyChooser,
    values: Values,
    /// Present only if the mix includes `get-own-puts`.
    own_puts: Option<OwnPuts>,
    /// Maximum number of in-flight operations of this worker.
    max_in_flight: u64,
    begun: u64,
}

impl Script {
    pub(crate) fn new(plan: &Plan, round: u32, worker: u32) -> Script {
        let id = WorkerId {
            worker: u64::from(worker),
            workers: plan.workers as u64,
        };
        let reads_own = plan.mix.has(Operation::GetOwnPuts);
        Script {
            rng: plan.seed.rng(round, worker),
            mix: plan.mix.clone(),
            keys: KeyChooser::new(plan.keys, id),
            values: plan.values,
            own_puts: reads_own.then(|| OwnPuts::new(plan.workers)),
            max_in_flight: plan.pipeline as u64,
            begun: 0,
        }
    }

    /// Returns the next operation.
    pub(crate) fn next(&mut self) -> Action {
        let begun = self.begun;
        self.begun += 1;
        self.keys.advance(begun, self.max_in_flight);
        let sampled = self.mix.sample(&mut self.rng);
        let (operation, number) = match sampled {
            Operation::GetOwnPuts => match self.own_put() {
                Some(number) => (sampled, number),
                // The worker has not put anything yet.
                None => (Operation::Put, self.put()),
            },
            Operation::Put => (sampled, self.put()),
            Operation::Insert => (sampled, self.keys.fresh(begun)),
            _ => (sampled, self.keys.existing(&mut self.rng)),
        };
        Action {
            operation,
            number,
            value: (!operation.is_read()).then(|| self.values.sample(&mut self.rng)),
        }
    }

    /// Records the outcome of a put: its value if it was acknowledged, otherwise `None`.
    pub(crate) fn put_ended(&mut self, number: u64, expected: Option<ValueRef>) {
        if let Some(own_puts) = &mut self.own_puts {
            own_puts.end(number, expected);
        }
    }

    /// Returns the expected value of a key that this worker has put, if known.
    pub(crate) fn expected(&self, number: u64) -> Option<ValueRef> {
        self.own_puts
            .as_ref()
            .and_then(|own_puts| own_puts.expected(number))
    }

    fn own_put(&mut self) -> Option<u64> {
        self.own_puts.as_ref()?.any(&mut self.rng)
    }

    fn put(&mut self) -> u64 {
        let number = self.keys.put(self.begun - 1, &mut self.rng);
        let Some(own_puts) = &mut self.own_puts else {
            return number;
        };
        let number = self.keys.owned(number);
        own_puts.begin(number, &mut self.rng);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Keys;
    use crate::mix::Workload;

    fn actions(plan: &Plan, worker: u32) -> Vec<Action> {
        let mut script = Script::new(plan, 0, worker);
        (0..500).map(|_| script.next()).collect()
    }

    #[test]
    fn same_seed_gives_same_operations() {
        let plan = Plan::default();
        let first = actions(&plan, 0);
        assert_eq!(first, actions(&plan, 0));
        assert_ne!(first, actions(&plan, 1));
        let mut other = plan.clone();
        other.seed = "1,4,4".parse().unwrap();
        assert_ne!(first, actions(&other, 0));
        // Replies do not affect the sequence.
        let mut script = Script::new(&plan, 0, 0);
        for action in &first {
            assert_eq!(script.next(), *action);
            script.put_ended(action.number, action.value);
        }
    }

    #[test]
    fn get_own_puts_reads_only_this_workers_puts() {
        let plan = Plan {
            workers: 3,
            keys: Keys::Uniform(50),
            ..Plan::default()
        };
        let mut put = Vec::new();
        for action in actions(&plan, 2) {
            match action.operation {
                Operation::Put => {
                    assert!(action.value.is_some());
                    assert!(action.number < 50);
                    put.push(action.number);
                }
                Operation::GetOwnPuts => assert!(put.contains(&action.number)),
                other => assert_eq!((other, action.value), (Operation::Get, None)),
            }
        }
        let other = actions(&plan, 1).into_iter();
        let mut other = other.filter(|action| action.operation == Operation::Put);
        assert!(other.all(|action| !put.contains(&action.number)));
    }

    #[test]
    fn inserts_use_new_keys() {
        let plan = Plan {
            mix: Workload::D.mix(),
            keys: Keys::Latest(100),
            ..Plan::default()
        };
        let mut next = 100;
        for action in actions(&plan, 0) {
            if action.operation == Operation::Insert {
                assert_eq!(action.number, next);
                next += plan.workers as u64;
            }
        }
        assert!(next > 100);
    }
}
