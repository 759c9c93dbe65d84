//! Checks list-append transactions for strict serializability, in the manner of Elle.
//!
//! Every appended element is unique, so the longest read of a list gives the order of its versions.
//! That order yields write-write, write-read and read-write dependencies between transactions.
//! Together with real-time order they must form no cycle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::history::{Anomaly, Op, Outcome, require};

/// One command of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Appends an element to the list with this number.
    Append(u64, u64),
    /// Reads a whole list. The elements are meaningful only if the transaction is `Ok`.
    Read(u64, Vec<u64>),
}

/// A transaction.
pub type Transaction = Op<Vec<Step>>;

/// All accesses to one list. Transactions are identified by their index in the history.
#[derive(Default)]
struct List<'a> {
    /// For each element, its transaction and the element that this appended just before.
    writers: BTreeMap<u64, (usize, Option<u64>)>,
    /// The transaction of each read, and the version that it saw before its own appends.
    reads: Vec<(usize, &'a [u64])>,
    longest: &'a [u64],
}

/// Labelled edges by source. Vertices after the transactions are points in time.
struct Graph(Vec<Vec<(usize, &'static str)>>);

/// Returns the first anomaly in `history`.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut graph = Graph::of_real_time(history);
    for (key, list) in lists(history)? {
        list.check_elements(key, history)?;
        list.add_dependencies(history, &mut graph);
    }
    let cycle = graph.cycle();
    let steps = cycle
        .iter()
        .filter_map(|(at, edge)| Some(format!("\n  {:?} -{edge}->", history.get(*at)?)));
    require!(cycle.is_empty(), "cycle", "{}", steps.collect::<String>());
    Ok(())
}

fn lists(history: &[Transaction]) -> Result<BTreeMap<u64, List<'_>>, Anomaly> {
    let mut lists = BTreeMap::<u64, List<'_>>::new();
    for (at, transaction) in history.iter().enumerate() {
        let mut appended = BTreeMap::<u64, Vec<u64>>::new();
        for step in &transaction.value {
            match step {
                Step::Append(key, element) => {
                    let own = appended.entry(*key).or_default();
                    let writer = (at, own.last().copied());
                    lists
                        .entry(*key)
                        .or_default()
                        .writers
                        .insert(*element, writer);
                    own.push(*element);
                }
                Step::Read(key, read) if transaction.is_ok() => {
                    let own = appended.entry(*key).or_default().as_slice();
                    require!(
                        read.ends_with(own),
                        "internal",
                        "{transaction:?} misses its own append"
                    );
                    let list = lists.entry(*key).or_default();
                    let agrees = read.starts_with(list.longest) || list.longest.starts_with(read);
                    require!(
                        agrees,
                        "incompatible order",
                        "{:?} and {transaction:?}",
                        list.longest
                    );
                    list.reads.push((at, &read[..read.len() - own.len()]));
                    if read.len() > list.longest.len() {
                        list.longest = read;
                    }
                }
                Step::Read(..) => {}
            }
        }
    }
    Ok(lists)
}

impl List<'_> {
    fn check_elements(&self, key: u64, history: &[Transaction]) -> Result<(), Anomaly> {
        let mut seen = BTreeSet::new();
        let mut previous = None;
        for element in self.longest {
            require!(seen.insert(element), "duplicate", "{element} in list {key}");
            require!(
                self.writers.contains_key(element),
                "garbage",
                "{element} in list {key}"
            );
            let (writer, own_previous) = self.writers[element];
            let writer = &history[writer];
            require!(
                writer.outcome != Outcome::Failed,
                "aborted read",
                "{writer:?}"
            );
            let is_contiguous = own_previous.is_none() || own_previous == previous;
            require!(
                is_contiguous,
                "torn write",
                "{writer:?} in {:?}",
                self.longest
            );
            previous = Some(*element);
        }
        for (reader, read) in &self.reads {
            let reads_ahead = read
                .iter()
                .any(|element| self.writers[element].0 == *reader);
            require!(
                !reads_ahead,
                "internal",
                "{:?} reads its later append",
                history[*reader]
            );
        }
        Ok(())
    }

    fn add_dependencies(&self, history: &[Transaction], graph: &mut Graph) {
        let order: Vec<usize> = self.longest.iter().map(|it| self.writers[it].0).collect();
        for pair in order.windows(2) {
            graph.add(pair[0], pair[1], "ww");
        }
        // Appends that no read saw follow all that were seen. Those of failed transactions never
        // happened. Those of unknown ones matter only if another of their appends was seen.
        let unseen = self.writers.iter().filter(|(element, (writer, _))| {
            history[*writer].outcome != Outcome::Failed && !self.longest.contains(element)
        });
        let unseen: Vec<usize> = unseen.map(|(_, (writer, _))| *writer).collect();
        if let Some(last) = order.last() {
            unseen
                .iter()
                .for_each(|writer| graph.add(*last, *writer, "ww"));
        }
        for (reader, read) in &self.reads {
            if let Some(writer) = order[..read.len()].last() {
                graph.add(*writer, *reader, "wr");
            }
            match order.get(read.len()) {
                Some(next) => graph.add(*reader, *next, "rw"),
                None => unseen
                    .iter()
                    .for_each(|next| graph.add(*reader, *next, "rw")),
            }
        }
    }
}

impl Graph {
    /// Orders transactions through a chain of completion times, which keeps the edges linear.
    fn of_real_time(history: &[Transaction]) -> Graph {
        let count = history.len();
        let mut completed: Vec<usize> = (0..count).filter(|at| history[*at].is_ok()).collect();
        completed.sort_by_key(|at| history[*at].end_us);
        let mut graph = Graph(vec![Vec::new(); count + completed.len() + 1]);
        for (rank, at) in completed.iter().enumerate() {
            graph.add(*at, count + rank + 1, "real time");
            graph.add(count + rank, count + rank + 1, "real time");
        }
        for (at, transaction) in history.iter().enumerate() {
            let earlier = completed.partition_point(|it| history[*it].precedes(transaction));
            graph.add(count + earlier, at, "real time");
        }
        graph
    }

    fn add(&mut self, from: usize, to: usize, label: &'static str) {
        if from != to {
            self.0[from].push((to, label));
        }
    }

    /// Returns a vertex that is on a cycle, by depth-first search.
    fn vertex_on_cycle(&self) -> Option<usize> {
        let mut next_edge = vec![0; self.0.len()];
        let mut is_on_path = vec![false; self.0.len()];
        for root in 0..self.0.len() {
            let mut path = vec![root];
            while let Some(&at) = path.last() {
                let edge = self.0[at].get(next_edge[at]);
                is_on_path[at] = edge.is_some();
                match edge {
                    Some((to, _)) if is_on_path[*to] => return Some(*to),
                    Some((to, _)) => {
                        next_edge[at] += 1;
                        path.push(*to);
                    }
                    None => drop(path.pop()),
                }
            }
        }
        None
    }

    /// Returns the vertices and outgoing edges of a short cycle, or nothing if there is none.
    fn cycle(&self) -> Vec<(usize, &'static str)> {
        let Some(start) = self.vertex_on_cycle() else {
            return Vec::new();
        };
        let mut parents = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(at) = queue.pop_front() {
            for (to, label) in &self.0[at] {
                parents.entry(*to).or_insert_with(|| {
                    queue.push_back(*to);
                    (at, *label)
                });
            }
        }
        let parent = |(at, _): &(usize, _)| (*at != start).then(|| parents[at]);
        let mut cycle: Vec<_> = std::iter::successors(Some(parents[&start]), parent).collect();
        cycle.reverse();
        cycle
    }
}

#[cfg(test)]
mod tests {
    use super::Step::Append;
    use super::*;
    use crate::netns::history::op;

    fn read(key: u64, elements: &[u64]) -> Step {
        Step::Read(key, elements.to_vec())
    }

    /// Returns a successful transaction that is concurrent with all others.
    fn ok(steps: &[Step]) -> Transaction {
        op(0..100, Outcome::Ok, steps.to_vec())
    }

    fn kind(history: &[Transaction]) -> Option<&'static str> {
        check(history).err().map(|anomaly| anomaly.kind)
    }

    #[test]
    fn accepts_a_serial_history_with_failed_and_unknown_transactions() {
        let history = [
            op(
                0..1,
                Outcome::Ok,
                vec![read(0, &[]), Append(0, 1), read(0, &[1])],
            ),
            op(2..3, Outcome::Failed, vec![Append(0, 2)]),
            op(2..3, Outcome::Unknown, vec![Append(0, 3), read(0, &[])]),
            op(2..3, Outcome::Unknown, vec![Append(0, 4), Append(1, 5)]),
            op(4..5, Outcome::Ok, vec![read(0, &[1]), Append(0, 6)]),
            op(6..7, Outcome::Ok, vec![read(0, &[1, 6, 3]), read(1, &[])]),
        ];
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn catches_a_stale_read_only_if_the_write_had_completed() {
        let write = op(0..10, Outcome::Ok, vec![Append(0, 1)]);
        let stale = |ms| op(ms, Outcome::Ok, vec![read(0, &[])]);
        assert_eq!(kind(&[write.clone(), stale(9..12)]), None);
        assert_eq!(
            kind(&[write, stale(11..12), ok(&[read(0, &[1])])]),
            Some("cycle")
        );
    }

    #[test]
    fn catches_a_lost_append() {
        let history = [
            op(0..1, Outcome::Ok, vec![Append(0, 1)]),
            op(2..3, Outcome::Ok, vec![Append(0, 2)]),
            ok(&[read(0, &[2])]),
        ];
        assert_eq!(kind(&history), Some("cycle"));
    }

    #[test]
    fn catches_write_skew_and_names_its_edges() {
        let history = [
            ok(&[read(0, &[]), Append(1, 1)]),
            ok(&[read(1, &[]), Append(0, 2)]),
        ];
        let anomaly = check(&history).unwrap_err();
        assert_eq!(anomaly.evidence.matches("-rw->").count(), 2, "{anomaly:?}");
    }

    #[test]
    fn catches_a_write_cycle() {
        let history = [
            ok(&[Append(0, 1), Append(1, 2)]),
            ok(&[Append(0, 3), Append(1, 4)]),
            ok(&[read(0, &[1, 3]), read(1, &[4, 2])]),
        ];
        assert_eq!(kind(&history), Some("cycle"));
    }

    #[test]
    fn catches_a_partly_applied_transaction() {
        let unknown = op(0..1, Outcome::Unknown, vec![Append(0, 1), Append(1, 2)]);
        assert_eq!(
            kind(&[unknown, ok(&[read(0, &[1]), read(1, &[])])]),
            Some("cycle")
        );
        let intermediate = [ok(&[Append(0, 1), Append(0, 2)]), ok(&[read(0, &[1])])];
        assert_eq!(kind(&intermediate), Some("cycle"));
    }

    #[test]
    fn catches_impossible_lists() {
        let failed = op(0..1, Outcome::Failed, vec![Append(0, 3)]);
        let writes = [
            ok(&[Append(0, 1), Append(0, 2)]),
            failed,
            ok(&[Append(0, 4)]),
        ];
        for (steps, expected) in [
            (vec![read(0, &[4, 4])], "duplicate"),
            (vec![read(0, &[9])], "garbage"),
            (vec![read(0, &[3])], "aborted read"),
            (vec![read(0, &[2, 1])], "torn write"),
            (vec![read(0, &[4]), read(0, &[1, 2])], "incompatible order"),
            (vec![Append(0, 5), read(0, &[])], "internal"),
            (vec![read(0, &[5]), Append(0, 5)], "internal"),
        ] {
            let history = [&writes[..], &[ok(&steps)]].concat();
            assert_eq!(kind(&history), Some(expected), "{steps:?}");
        }
    }
}
