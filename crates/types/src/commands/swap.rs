//! RKV.SWAP: compare-and-swap on a string. The Rust client's `update` uses it. Redis clients cannot
//! call it and use WATCH instead.

use bytes::Bytes;
use rkv_resp::Reply;

use crate::command::Keys::First;
use crate::error::Result;
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[Spec::writes("rkv.swap", 4, First(1), swap)];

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
        run("lpush list a");
        assert!(matches!(run("rkv.swap list a b"), Reply::Error(_)));
    }
}
