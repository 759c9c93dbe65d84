//! Checks a key with a TTL that is only written by SET NX: it never expires early, it does expire,
//! and an expired value never returns.
//!
//! One leader may set the expiry time and another one enforce it, so the TTL may be off by the
//! difference between their clocks. The check allows the skew that correct clocks have had, and no
//! more. A wrong clock counts only if another was wrong at the same time.

use crate::commands::{Command, CommandOp};

/// How long a key may outlive its TTL beyond the clock skew. A leader that does not trust its wall
/// clock continues from the time of the last entry, which it may have received late.
const MAX_OVERDUE_MS: u64 = 2_000;

/// A lease that is known to have been granted.
struct Lease<'a> {
    holder: u64,
    /// The earliest time at which it may expire.
    expires_ms: u64,
    /// The first command to end that proves that it was granted.
    proof: &'a Command,
}

/// Checks the commands of one lease.
pub(super) fn check(of: &[&Command]) -> Result<(), String> {
    let mut leases = Vec::new();
    for acquire in of {
        let CommandOp::Acquire { holder, ttl_ms } = acquire.deed else {
            continue;
        };
        let proofs = of.iter().filter(|it| holder_after(it) == Some(holder));
        let proof = proofs.min_by_key(|it| it.ended);
        let was_denied = acquire.reply().is_some_and(|reply| !reply.is_empty());
        if let Some(proof) = proof.filter(|it| !was_denied && acquire.began < it.ended) {
            let lease = Lease {
                holder,
                expires_ms: acquire.began_ms + ttl_ms,
                proof,
            };
            lease.check_lifetime(of, ttl_ms)?;
            leases.push(lease);
        }
    }
    for command in of {
        let is_granted = |holder| leases.iter().any(|lease| lease.holder == holder);
        if holder_after(command).is_some_and(|holder| !is_granted(holder)) {
            return Err(format!("{command:?} returns a lease that was not granted"));
        }
    }
    for (at, one) in leases.iter().enumerate() {
        let overlaps = |other: &&Lease<'_>| one.outlives(other.proof) && other.outlives(one.proof);
        if let Some(other) = leases[at + 1..].iter().find(overlaps) {
            let (one, other) = (one.proof, other.proof);
            return Err(format!("two leases overlap: {one:?}, {other:?}"));
        }
    }
    Ok(())
}

/// Returns the holder immediately after a command, or `None` if there is none or no reply.
fn holder_after(command: &Command) -> Option<u64> {
    match (command.deed, command.reply()?) {
        (CommandOp::Acquire { holder, .. }, []) => Some(holder),
        (_, reply) => reply.first().copied(),
    }
}

impl Lease<'_> {
    /// Returns whether the lease cannot have expired by the end of a command.
    fn outlives(&self, command: &Command) -> bool {
        command.ended_ms + command.skew_ms < self.expires_ms
    }

    fn check_lifetime(&self, of: &[&Command], ttl_ms: u64) -> Result<(), String> {
        let later = of.iter().filter(|it| it.began > self.proof.ended);
        let (held, gone): (Vec<&Command>, Vec<&Command>) = later
            .filter(|it| it.reply().is_some())
            .partition(|it| holder_after(it) == Some(self.holder));
        let (holder, gone) = (self.holder, gone.into_iter().min_by_key(|it| it.ended));
        if let Some(gone) = gone.filter(|gone| self.outlives(gone)) {
            let early_ms = self.expires_ms - gone.ended_ms;
            return Err(format!("{holder} expired {early_ms} ms early: {gone:?}"));
        }
        for read in held {
            if let Some(gone) = gone.filter(|gone| gone.ended < read.began) {
                return Err(format!("{read:?} returns a lease expired for {gone:?}"));
            }
            if read.began_ms > self.proof.ended_ms + ttl_ms + read.skew_ms + MAX_OVERDUE_MS {
                return Err(format!("{read:?} returns an overdue lease"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::all;
    use super::super::tests::judge;
    use crate::commands::CommandOp::{self, Holder};
    use crate::commands::testing::{NEVER, Step, assert_caught, history};

    const fn acquire(holder: u64) -> CommandOp {
        let ttl_ms = 2_000;
        CommandOp::Acquire { holder, ttl_ms }
    }

    const FIRST: Step<'_> = (acquire(1), 100, 110, &[]);

    #[test]
    fn early_expiry_is_caught_unless_clock_skew_explains_it() {
        assert_eq!(judge(&[FIRST, (acquire(2), 2_090, 2_100, &[])]), Ok(()));
        assert_caught(judge(&[FIRST, (Holder, 900, 910, &[])]), "early");
        let mut commands = history(&[FIRST, (acquire(2), 1_970, 1_980, &[])]);
        commands.all[1].skew_ms = 119;
        assert_caught(all(&commands), "120 ms early");
        commands.all[1].skew_ms = 120;
        assert_eq!(all(&commands), Ok(()));
    }

    #[test]
    fn concurrent_grants_are_caught() {
        assert_eq!(judge(&[FIRST, (acquire(2), 105, 115, &[1])]), Ok(()));
        assert_caught(judge(&[FIRST, (acquire(2), 105, 115, &[])]), "overlap");
    }

    #[test]
    fn lease_without_a_reply_counts_once_it_is_read() {
        let unknown = (acquire(1), 100, NEVER, &[][..]);
        let (read, gone) = ((Holder, 200, 210, &[1][..]), (Holder, 300, 310, &[][..]));
        assert_eq!(judge(&[unknown, gone]), Ok(()));
        assert_caught(judge(&[unknown, read, gone]), "early");
    }

    #[test]
    fn returning_overdue_and_denied_leases_are_caught() {
        let (gone, back) = (
            (Holder, 2_200, 2_210, &[][..]),
            (Holder, 2_300, 2_310, &[1][..]),
        );
        assert_caught(judge(&[FIRST, gone, back]), "expired for");
        assert_caught(judge(&[FIRST, (Holder, 5_000, 5_010, &[1])]), "overdue");
        let denied = (acquire(2), 200, 210, &[1][..]);
        let read = (Holder, 2_300, 2_310, &[2][..]);
        assert_caught(judge(&[FIRST, denied, read]), "not granted");
    }
}
