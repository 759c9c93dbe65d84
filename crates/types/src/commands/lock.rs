//! RKV.LOCK and RKV.LEASE: the Rust client's lock, with a lease and a fencing token. Redis clients
//! cannot call them.
//!
//! A lock is one string, `lock TOKEN END OWNER`. The lease ends at the log time `END`, which is 0
//! after a release. The string outlives the lease by [`RETENTION_MS`], and each new token exceeds
//! the one in it. A token is also at least the log time in microseconds, so tokens keep increasing
//! after the string has expired, and unused locks take no space.

use bytes::Bytes;
use rkv_resp::{Reply, integer};

use crate::command::Keys::First;
use crate::error::{Result, reject};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("rkv.lock", 4, First(1), lock),
    Spec::writes("rkv.lease", 4, First(1), lease),
];

/// How long a lock's last token is kept after its lease.
const RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum lease, which is about 35 years.
const MAX_LEASE_MS: u64 = 1 << 40;
/// The end of a lease that was released.
const RELEASED: u64 = 0;

/// The state of a lock.
struct Record {
    token: i64,
    end_ms: u64,
    owner: String,
}

impl Record {
    fn read(on: &mut Evaluation<'_>, key: &[u8]) -> Result<Option<Record>> {
        let Some((value, _)) = on.string(key)? else {
            return Ok(None);
        };
        match Record::parse(&value) {
            None => reject("ERR the key holds a value that is not a lock"),
            record => Ok(record),
        }
    }

    fn parse(value: &[u8]) -> Option<Record> {
        let text = str::from_utf8(value).ok()?;
        let mut fields = text.strip_prefix("lock ")?.splitn(3, ' ');
        let is_valid = |token: &i64| (1..i64::MAX).contains(token);
        Some(Record {
            token: fields.next()?.parse().ok().filter(is_valid)?,
            end_ms: fields.next()?.parse().ok()?,
            owner: fields.next()?.to_owned(),
        })
    }

    fn write(&self, on: &mut Evaluation<'_>, key: &[u8]) {
        let value = format!("lock {} {} {}", self.token, self.end_ms, self.owner);
        let expires_at_ms = self.end_ms.max(on.context.now_ms) + RETENTION_MS;
        on.put_string(key, value.into(), Some(expires_at_ms));
    }
}

fn lease_ms(text: &[u8]) -> Result<u64> {
    match integer::parse(text).and_then(|ms| u64::try_from(ms).ok()) {
        Some(ms) if ms <= MAX_LEASE_MS => Ok(ms),
        _ => reject("ERR invalid lease"),
    }
}

/// `RKV.LOCK key owner milliseconds`: acquires the lock and returns its token, or returns 0 if
/// another owner holds it. A retry by the holder extends the lease and returns the same token.
fn lock(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (now_ms, lease_ms) = (on.context.now_ms, lease_ms(&args[3])?);
    let owner = String::from_utf8_lossy(&args[2]).into_owned();
    let first_token = i64::try_from(now_ms.saturating_mul(1_000))
        .unwrap_or(0)
        .max(1);
    let token = match Record::read(on, &args[1])? {
        Some(current) if current.end_ms > now_ms && current.owner == owner => current.token,
        Some(current) if current.end_ms > now_ms => return Ok(Reply::Integer(0)),
        // A delayed duplicate of a request whose owner has already released the lock.
        Some(last) if last.end_ms == RELEASED && last.owner == owner => {
            return Ok(Reply::Integer(0));
        }
        Some(last) => first_token.max(last.token + 1),
        None => first_token,
    };
    let end_ms = now_ms + lease_ms;
    let record = Record {
        token,
        end_ms,
        owner,
    };
    record.write(on, &args[1]);
    Ok(Reply::Integer(token))
}

/// `RKV.LEASE key token milliseconds`: restarts the lease of the holder of `token`, or releases the
/// lock if the duration is 0. Returns 1, or 0 if the lease has ended. A repeated release returns 1.
fn lease(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (now_ms, lease_ms) = (on.context.now_ms, lease_ms(&args[3])?);
    let token = integer::parse(&args[2]);
    let Some(mut record) = Record::read(on, &args[1])?.filter(|it| Some(it.token) == token) else {
        return Ok(Reply::Integer(0));
    };
    if record.end_ms <= now_ms {
        let is_repeated_release = lease_ms == 0 && record.end_ms == RELEASED;
        return Ok(Reply::Integer(is_repeated_release.into()));
    }
    record.end_ms = match lease_ms {
        0 => RELEASED,
        _ => now_ms + lease_ms,
    };
    record.write(on, &args[1]);
    Ok(Reply::Integer(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Context, apply};

    /// Returns a function that runs a command at a time, and returns -1 for an error.
    fn table() -> impl FnMut(u64, &str) -> i64 {
        let mut table = BTreeMap::<Bytes, Bytes>::new();
        move |now_ms, line| {
            let args: Vec<Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
            let context = Context {
                now_ms,
                ..Context::default()
            };
            let mut evaluation = Evaluation::new(&table, context);
            let reply = evaluation.run(&args).unwrap();
            let writes = evaluation.finish().writes;
            apply(&mut table, writes);
            match reply {
                Reply::Integer(number) => number,
                _ => -1,
            }
        }
    }

    #[test]
    fn token_increases_after_release_expiry_and_removal() {
        let mut run = table();
        let first = run(1_000, "rkv.lock k ann 100");
        assert_eq!(run(1_000, &format!("rkv.lease k {first} 0")), 1);
        let second = run(1_000, "rkv.lock k bob 100");
        let third = run(1_100, "rkv.lock k cat 100");
        let later_ms = 1_201 + RETENTION_MS;
        assert_eq!(run(later_ms, "exists k"), 0);
        let fourth = run(later_ms, "rkv.lock k dan 100");
        assert!(0 < first && first < second && second < third && third < fourth);
    }

    #[test]
    fn only_a_live_lease_excludes_others_and_can_be_renewed() {
        let mut run = table();
        let token = run(1_000, "rkv.lock k ann 100");
        let lease = |ms| format!("rkv.lease k {token} {ms}");
        assert_eq!(run(1_099, "rkv.lock k bob 100"), 0);
        assert_eq!(run(1_099, &lease(100)), 1);
        assert_eq!(run(1_198, "rkv.lock k bob 100"), 0);
        assert_eq!(run(1_199, &lease(100)), 0);
        assert_eq!(run(1_199, &lease(0)), 0);
        assert!(run(1_199, "rkv.lock k bob 100") > token);
        assert_eq!(run(1_200, &lease(0)), 0);
        assert_eq!(run(1_200, "rkv.lock k cat 100"), 0);
    }

    #[test]
    fn repeated_requests_are_harmless() {
        let mut run = table();
        let token = run(1_000, "rkv.lock k ann 100");
        assert_eq!(run(1_050, "rkv.lock k ann 100"), token);
        for _ in 0..2 {
            assert_eq!(run(1_120, &format!("rkv.lease k {token} 0")), 1);
        }
        assert_eq!(run(1_120, &format!("rkv.lease k {token} 100")), 0);
        assert_eq!(run(1_120, "rkv.lock k ann 100"), 0);
        assert!(run(1_120, "rkv.lock k bob 100") > token);
    }

    #[test]
    fn other_values_and_invalid_leases_are_rejected() {
        let mut run = table();
        run(1_000, "set k text");
        assert_eq!(run(1_000, "rkv.lock k ann 100"), -1);
        assert_eq!(run(1_000, "strlen k"), 4);
        assert_eq!(run(1_000, "rkv.lock l ann -1"), -1);
        assert_eq!(run(1_000, "rkv.lock l ann 9223372036854775807"), -1);
    }
}
