//! Promise 20: of a key that keeps siblings no value is lost that was acknowledged, unless somebody who had seen it wrote another in its
//! place.

use crate::collections::Fate;

/// One write of a value, which is the number of the write.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Put {
    key: u32,
    /// The values that it was to replace, once they were read.
    over: Vec<usize>,
    fate: Fate,
}

/// All that clients did with siblings.
#[derive(Debug, Default)]
pub struct Carts {
    puts: Vec<Put>,
    /// Reads that have begun and not ended.
    pub reads: usize,
    /// What was read at the end: of which key, where, and the values.
    pub read: Vec<(u32, String, Vec<usize>)>,
}

impl Carts {
    /// A write begins: its number.
    pub fn begins(&mut self, key: u32) -> usize {
        self.puts.push(Put {
            key,
            over: Vec::new(),
            fate: Fate::Unknown,
        });
        self.puts.len() - 1
    }

    /// It is to take the place of these.
    pub fn is_over(&mut self, number: usize, over: Vec<usize>) {
        self.puts[number].over = over;
    }

    /// It ended.
    pub fn ends(&mut self, number: usize, fate: Fate) {
        self.puts[number].fate = fate;
    }

    /// Judges what was read at the end; `excused`: more was lost than promises speak of.
    pub fn judge(&self, excused: bool) -> Result<(), String> {
        for (key, node, values) in &self.read {
            let told = |number: usize| format!("{node} reads s{key} as {values:?}: {number}");
            let is_it = |number: &usize| self.puts.get(*number).is_some_and(|it| it.key == *key);
            if let Some(number) = values.iter().find(|number| !is_it(number)) {
                return Err(format!("{} was never written there", told(*number)));
            }
            let of_key = || {
                self.puts
                    .iter()
                    .enumerate()
                    .filter(|(_, it)| it.key == *key)
            };
            let is_replaced = |number: usize| {
                let mut all = of_key();
                all.any(|(_, it)| it.fate != Fate::Nothing && it.over.contains(&number))
            };
            let done = of_key().filter(|(_, it)| matches!(it.fate, Fate::Done { .. }));
            let mut lost = done.filter(|(number, _)| !values.contains(number));
            if let Some((number, _)) = lost.find(|(number, _)| !is_replaced(*number))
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

    /// Lost without it: the check lets a value pass that nobody has seen and that is gone.
    #[test]
    fn a_value_goes_when_it_was_seen() {
        let done = Fate::Done { fallback: false };
        let judged = |fates: [Fate; 3], values: &[usize]| {
            let mut carts = Carts::default();
            for fate in fates {
                let number = carts.begins(1);
                carts.ends(number, fate);
            }
            carts.is_over(2, vec![0]);
            carts.read.push((1, "n1".to_owned(), values.to_vec()));
            carts.judge(false).is_ok()
        };
        assert!(judged([done; 3], &[1, 2]) && !judged([done; 3], &[2]));
        assert!(judged([done, Fate::Unknown, done], &[2]));
        assert!(!judged([done, done, Fate::Nothing], &[1]) && !judged([done; 3], &[1, 2, 3]));
    }
}
