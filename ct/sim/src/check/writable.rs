//! Invariant 25: once a network partition has been detected, each side with W nodes accepts
//! sloppy increments and siblings, whichever owners it has. Its reads include the writes that it has
//! acknowledged since.

use std::fmt::Display;

/// The obligation to serve a request. It lapses if the cluster is disturbed before the reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obligation {
    period: u64,
    side: usize,
    node: String,
    /// The side's acknowledged writes when the request began.
    earlier: SideWrites,
}

/// The writes that one side has acknowledged in the current period.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct SideWrites {
    /// The sum of the increments of the counter that is never deleted.
    sum: i64,
    /// The key and number of each sibling.
    siblings: Vec<(u32, usize)>,
}

/// Checks the requests that begin and end within one undisturbed period of a partition.
#[derive(Debug, Default)]
pub struct Writable {
    period: u64,
    sides: [SideWrites; 2],
    violation: Option<String>,
}

impl Writable {
    /// Starts a new period, because a node or a link has changed its state.
    pub fn disturb(&mut self) {
        self.period += 1;
        self.sides = Default::default();
    }

    /// Records the start of a request that `node`, on side 0 or 1, must serve.
    pub fn begin(&self, side: usize, node: String) -> Obligation {
        Obligation {
            period: self.period,
            side,
            node,
            earlier: self.sides[side].clone(),
        }
    }

    /// Records that a request failed.
    pub fn failed(&mut self, request: &Obligation, operation: &str, error: &impl Display) {
        self.violate(request, format!("rejects {operation}: {error}"));
    }

    /// Records that adding `by` to the counter that is never deleted returned `value`.
    pub fn incremented(&mut self, request: &Obligation, by: i64, value: i64) {
        let least = request.earlier.sum + by;
        if value < least {
            self.violate(request, format!("counts {value}, not at least {least}"));
        }
        if request.period == self.period {
            self.sides[request.side].sum += by;
        }
    }

    /// Records that sibling `number` of `key` was acknowledged.
    pub fn stored(&mut self, request: &Obligation, key: u32, number: usize) {
        if request.period == self.period {
            self.sides[request.side].siblings.push((key, number));
        }
    }

    /// Records a read of `key`. `is_covered` tells whether a sibling was returned or replaced.
    pub fn read(&mut self, request: &Obligation, key: u32, is_covered: impl Fn(usize) -> bool) {
        let mut earlier = request.earlier.siblings.iter();
        if let Some((_, number)) = earlier.find(|(of, number)| *of == key && !is_covered(*number)) {
            self.violate(request, format!("misses sibling {number} of s{key}"));
        }
    }

    fn violate(&mut self, request: &Obligation, what: String) {
        if request.period == self.period {
            let violation = format!("25 writable: {} {what}", request.node);
            self.violation.get_or_insert(violation);
        }
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<String> {
        self.violation.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_and_stale_reads_are_caught_unless_disturbed() {
        let cases: [fn(&mut Writable, &Obligation); 3] = [
            |check, request| check.failed(request, "a put", &"no quorum"),
            |check, request| check.incremented(request, 1, 5),
            |check, request| check.read(request, 1, |number| number != 7),
        ];
        for case in cases {
            for is_disturbed in [false, true] {
                let mut check = Writable::default();
                let first = check.begin(0, "n1".to_owned());
                check.incremented(&first, 5, 5);
                check.stored(&first, 1, 7);
                let other_side = check.begin(1, "n2".to_owned());
                check.incremented(&other_side, 1, 1);
                check.read(&other_side, 1, |_| false);
                let second = check.begin(0, "n1".to_owned());
                if is_disturbed {
                    check.disturb();
                }
                case(&mut check, &second);
                assert_eq!(check.violation().is_none(), is_disturbed);
            }
        }
    }
}
