//! Invariant 26: a blocking pop consumes no element that was pushed after its client had gone.
//!
//! The check applies to queues with one consumer. There, a pop that was confirmed before its client
//! left can take only an element that was already in the queue. The exception is a first attempt
//! that is still in transit, which like any LPOP takes effect when it arrives.

use std::collections::BTreeMap;

use crate::commands::{CommandOp, Commands};

/// How long after its arrival a leader may evaluate a first attempt.
const FIRST_ATTEMPT_VALID_MS: u64 = 2_000;

/// The departures of the only consumers of queues.
#[derive(Debug, Default)]
pub struct Departed {
    /// When the client of each pop disconnected or lost its node, by command number.
    gone_ms: BTreeMap<usize, u64>,
    /// When the first attempt of a blocking command last reached another node, by key.
    arrivals_ms: BTreeMap<String, u64>,
}

impl Departed {
    /// Records that the client of a pop has gone without a reply.
    pub fn client_left(&mut self, pop: usize, now_ms: u64) {
        self.gone_ms.entry(pop).or_insert(now_ms);
    }

    /// Records the arrival of the first attempt of a blocking command.
    pub fn first_attempt_arrived(&mut self, key: String, now_ms: u64) {
        self.arrivals_ms.insert(key, now_ms);
    }

    /// Fails if a read of a queue lacks an element that was pushed after its consumer had gone.
    pub fn check(&self, commands: &Commands) -> Result<(), String> {
        for (pop, gone_ms) in &self.gone_ms {
            let pop = &commands.all[*pop];
            let arrival_ms = self.arrivals_ms.get(&pop.key);
            let excused_ms = arrival_ms.map_or(0, |at| at + FIRST_ATTEMPT_VALID_MS);
            let later = || {
                let all = commands.of(&pop.key);
                all.filter(|it| it.began_ms > excused_ms.max(*gone_ms))
            };
            for read in later().filter(|it| it.deed == CommandOp::Queue) {
                for push in later().filter(|it| it.ended < read.began) {
                    if let (CommandOp::Enqueue(value), Some(queue)) = (push.deed, read.reply())
                        && !queue.contains(&value)
                    {
                        return Err(format!(
                            "{pop:?} consumed {value}, which was pushed at {} ms, although its \
                             client had gone at {gone_ms} ms",
                            push.began_ms
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{NEVER, assert_caught, blpop, history};

    /// Checks a queue whose element is pushed at 5 s and whose consumer leaves at `gone_ms`.
    fn judge(gone_ms: u64, arrival_ms: u64, left: &[u64]) -> Result<(), String> {
        let commands = history(&[
            (blpop(0), 1, NEVER, &[]),
            (CommandOp::Enqueue(7), 5_000, 5_010, &[1]),
            (CommandOp::Queue, 9_000, 9_010, left),
        ]);
        let mut departed = Departed::default();
        departed.client_left(0, gone_ms);
        departed.first_attempt_arrived(commands.all[0].key.clone(), arrival_ms);
        departed.check(&commands)
    }

    #[test]
    fn element_consumed_for_a_departed_client_is_caught() {
        assert_caught(judge(4_999, 5, &[]), "consumed 7");
        assert_eq!(judge(4_999, 5, &[7]), Ok(()));
    }

    #[test]
    fn pop_in_flight_may_lose_its_element() {
        assert_eq!(judge(5_001, 5, &[]), Ok(()));
        assert_eq!(judge(4_999, 5_020, &[]), Ok(()));
    }
}
