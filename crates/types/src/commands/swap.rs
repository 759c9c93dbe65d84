//! RKV.CAS and RKV.SWAP: compare-and-swap on a string, for the Rust client. Redis clients cannot
//! call them and use WATCH instead.

use bytes::Bytes;
use rkv_resp::{Reply, integer};

use crate::command::Keys::First;
use crate::error::{Result, reject};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("rkv.cas", 7, First(1), compare_and_swap),
    Spec::writes("rkv.swap", 4, First(1), swap),
];

/// `RKV.CAS key has_before before has_after after milliseconds`: if the key holds `before`, sets it
/// to `after` and returns 1. Otherwise returns the current value. A value whose flag is 0 stands
/// for a missing key. A TTL of 0 keeps the key's TTL.
fn compare_and_swap(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let optional = |at: usize| (args[at] != "0").then(|| &args[at + 1]);
    let (key, before, after) = (&args[1], optional(2), optional(4));
    let now_ms = i64::try_from(on.context.now_ms).unwrap_or(i64::MAX);
    let ttl_ms = integer::parse(&args[6]).filter(|ms| *ms >= 0);
    let Some(end_ms) = ttl_ms.and_then(|ms| now_ms.checked_add(ms)) else {
        return reject("ERR invalid expire time");
    };
    let (current, old_end_ms) = on.string(key)?.unzip();
    if current.as_ref() != before {
        return Ok(current.map_or(Reply::Null, Reply::Bulk));
    }
    match after {
        Some(after) if end_ms == now_ms => on.put_string(key, after.clone(), old_end_ms.flatten()),
        Some(after) => on.put_string(key, after.clone(), Some(end_ms.unsigned_abs())),
        None => {
            on.delete_key(key)?;
        }
    }
    Ok(Reply::Integer(1))
}

/// `RKV.SWAP key before after`: if the key holds the string `before`, sets it to `after`, keeps its
/// TTL and returns 1. Otherwise returns 0, or an error if the key is not a string.
fn swap(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let current = on.string(&args[1])?;
    let Some((_, expires_at_ms)) = current.filter(|(value, _)| *value == args[2]) else {
        return Ok(Reply::Integer(0));
    };
    on.put_string(&args[1], args[3].clone(), expires_at_ms);
    Ok(Reply::Integer(1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Context, apply};

    #[test]
    fn swap_requires_the_expected_value_and_keeps_the_ttl() {
        let mut table = BTreeMap::<Bytes, Bytes>::new();
        let mut run = |line: &str| {
            let args: Vec<Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
            let context = Context {
                now_ms: 1_000,
                ..Context::default()
            };
            let mut evaluation = Evaluation::new(&table, context);
            let reply = evaluation.run(&args).unwrap();
            let writes = evaluation.finish().writes;
            apply(&mut table, writes);
            reply
        };
        assert_eq!(run("rkv.swap k a b"), Reply::Integer(0));
        run("set k a px 500");
        assert_eq!(run("rkv.swap k b c"), Reply::Integer(0));
        assert_eq!(run("rkv.swap k a b"), Reply::Integer(1));
        assert_eq!(run("get k"), Reply::bulk("b"));
        assert_eq!(run("pttl k"), Reply::Integer(500));

        assert_eq!(run("rkv.cas k 0 - 1 c 0"), Reply::bulk("b"));
        assert_eq!(run("rkv.cas k 1 b 1 c 0"), Reply::Integer(1));
        assert_eq!(run("pttl k"), Reply::Integer(500));
        assert_eq!(run("rkv.cas k 1 c 1 d 70"), Reply::Integer(1));
        assert_eq!(run("pttl k"), Reply::Integer(70));
        let overflow = run("rkv.cas k 1 d 1 e 9223372036854775807");
        assert!(matches!(overflow, Reply::Error(_)));
        assert_eq!(run("rkv.cas k 1 d 0 - 0"), Reply::Integer(1));
        assert_eq!(run("rkv.cas k 1 d 1 e 0"), Reply::Null);
        run("lpush list a");
        assert!(matches!(run("rkv.swap list a b"), Reply::Error(_)));
    }
}
