//! Invariant 20: in a keyspace with siblings, an acknowledged value is lost only if a client that
//! had read it overwrote it. No read returns a value whose put is reported as not applied.

use crate::collections::CollectionOutcome;

/// One write. Its value is its index.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Put {
    key: u32,
    /// The values that it replaces, known once its read has completed.
    over: Vec<usize>,
    fate: CollectionOutcome,
}

/// All client operations on siblings.
#[derive(Debug, Default)]
pub struct SiblingHistory {
    puts: Vec<Put>,
    /// The number of reads in flight.
    pub reads: usize,
    /// The results of the final reads: key, node and values.
    pub read: Vec<(u32, String, Vec<usize>)>,
}

impl SiblingHistory {
    /// Records the start of a write and returns its index.
    pub fn begins(&mut self, key: u32) -> usize {
        self.puts.push(Put {
            key,
            over: Vec::new(),
            fate: CollectionOutcome::Unknown,
        });
        self.puts.len() - 1
    }

    /// Records the values that a write replaces.
    pub fn is_over(&mut self, number: usize, over: Vec<usize>) {
        self.puts[number].over = over;
    }

    /// Records the outcome of a write.
    pub fn ends(&mut self, number: usize, fate: CollectionOutcome) {
        self.puts[number].fate = fate;
    }

    /// Returns whether a write that may have been applied replaces the value `number`.
    pub fn is_replaced(&self, number: usize) -> bool {
        let mut puts = self.puts.iter();
        puts.any(|it| it.fate != CollectionOutcome::Nothing && it.over.contains(&number))
    }

    /// Checks the final reads. Lost values are allowed if `excused` is set, because the run lost
    /// more disks than the guarantees tolerate.
    pub fn judge(&self, excused: bool) -> Result<(), String> {
        for (key, node, values) in &self.read {
            let told = |number: usize| format!("{node} reads s{key} as {values:?}: {number}");
            let is_it = |number: &usize| self.puts.get(*number).is_some_and(|it| it.key == *key);
            if let Some(number) = values.iter().find(|number| !is_it(number)) {
                return Err(format!("{} was never written there", told(*number)));
            }
            let mut read = self.puts.iter().flat_map(|it| &it.over).chain(values);
            let is_rejected = |it: &Put| it.fate == CollectionOutcome::Nothing;
            if let Some(number) = read.find(|it| self.puts.get(**it).is_some_and(is_rejected)) {
                return Err(format!("{number} was read, but reported as not applied"));
            }
            let of_key = || {
                self.puts
                    .iter()
                    .enumerate()
                    .filter(|(_, it)| it.key == *key)
            };
            let done = of_key().filter(|(_, it)| matches!(it.fate, CollectionOutcome::Done { .. }));
            let mut lost = done.filter(|(number, _)| !values.contains(number));
            if let Some((number, _)) = lost.find(|(number, _)| !self.is_replaced(*number))
                && !excused
            {
                return Err(format!("{} is lost", told(number)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sibling_lost_without_being_read_is_caught() {
        let done = CollectionOutcome::Done { fallback: false };
        let judged = |fates: [CollectionOutcome; 3], values: &[usize]| {
            let mut carts = SiblingHistory::default();
            for fate in fates {
                let number = carts.begins(1);
                carts.ends(number, fate);
            }
            carts.is_over(2, vec![0]);
            carts.read.push((1, "n1".to_owned(), values.to_vec()));
            carts.judge(false).is_ok()
        };
        assert!(judged([done; 3], &[1, 2]) && !judged([done; 3], &[2]));
        assert!(judged([done, CollectionOutcome::Unknown, done], &[2]));
        assert!(!judged([done, CollectionOutcome::Nothing, done], &[1, 2]));
        assert!(!judged([CollectionOutcome::Nothing, done, done], &[1, 2]));
        assert!(
            !judged([done, done, CollectionOutcome::Nothing], &[1])
                && !judged([done; 3], &[1, 2, 3])
        );
    }
}
