//! RKV.ID, RKV.LIST and RKV.HASH, which page through a collection during concurrent writes. Export and
//! backup use them; Redis clients cannot call them.

use bytes::Bytes;
use rkv_resp::Reply;

use super::{number, positive};
use crate::command::Keys::First;
use crate::encoding::head::{Body, Type};
use crate::error::Result;
use crate::values::list::List;
use crate::values::members::Members;
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::reads("rkv.id", 2, First(1), id),
    Spec::reads("rkv.list", 4, First(1), list),
    Spec::reads("rkv.hash", 4, First(1), hash),
];

/// `RKV.ID key`: returns the collection's ID, which changes if the key is recreated. Returns 0 for
/// a value that is read in a single page.
fn id(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let id = match on.head(&args[1])?.map(|head| head.body) {
        Some(Body::Split(split)) => split.id,
        _ => 0,
    };
    Ok(Reply::bulk(id.to_string()))
}

/// `RKV.LIST key position count`: returns the position of the last element in the page, and the
/// elements after `position`.
///
/// Unlike indexes, positions are stable under concurrent pushes and pops. An empty position starts
/// at the head. A packed list is returned whole.
fn list(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let after_position = match args[2].is_empty() {
        true => None,
        false => Some(number(&args[2])?),
    };
    let max_count = usize::try_from(positive(&args[3])?).unwrap_or(usize::MAX);
    let entries = List::open(on, &args[1])?.read_after(on, after_position, max_count)?;
    let last = entries.last().map(|(position, _)| position.to_string());
    let elements = entries.into_iter().map(|(_, element)| element);
    Ok(Reply::Array(vec![
        Reply::bulk(last.unwrap_or_default()),
        Reply::bulks(elements),
    ]))
}

/// `RKV.HASH key cursor count`: like HSCAN, but each value is followed by its expiry time, or by -1.
fn hash(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let max_count = usize::try_from(positive(&args[3])?).unwrap_or(usize::MAX);
    let hash = Members::open(on, &args[1], Type::Hash)?;
    let (fields, next) = hash.scan(on, positive(&args[2])?, max_count)?;
    let mut page = Vec::with_capacity(3 * fields.len());
    for (name, value) in fields.into_entries() {
        let time = hash.expiry(on, &name)?;
        let time = time.map_or(Reply::Integer(-1), |ms| {
            Reply::count(on.context.clock_offset.to_unix(ms))
        });
        page.extend([Reply::Bulk(name), Reply::Bulk(value), time]);
    }
    let cursor = Reply::bulk(next.to_string());
    Ok(Reply::Array(vec![cursor, Reply::Array(page)]))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Context, apply};

    #[test]
    fn paging_misses_no_element_during_pushes_and_pops() {
        let mut table = BTreeMap::<Bytes, Bytes>::new();
        let mut context = Context::default();
        let mut run = |line: &str| {
            let args: Vec<Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
            let mut evaluation = Evaluation::new(&table, context);
            let reply = evaluation.run(&args).unwrap();
            let outcome = evaluation.finish();
            context.last_id = outcome.last_id;
            apply(&mut table, outcome.writes);
            reply
        };
        assert_eq!(run("rkv.id q"), Reply::bulk("0"));
        for number in 0..1_000 {
            run(&format!("rpush q {number}"));
        }
        let id = run("rkv.id q");
        assert_ne!(id, Reply::bulk("0"));
        let (mut position, mut read) = (String::new(), Vec::new());
        loop {
            let Reply::Array(page) = run(&format!("rkv.list q {position} 64")) else {
                panic!("no page");
            };
            let (Reply::Bulk(next), Reply::Array(elements)) = (&page[0], &page[1]) else {
                panic!("{page:?}");
            };
            if elements.iter().all(|it| *it == Reply::bulk("new")) {
                break;
            }
            position = String::from_utf8(next.to_vec()).unwrap();
            read.extend(elements.iter().cloned());
            // Move both ends of the list.
            for line in ["lpop q", "lpop q", "rpush q new", "lpop q"] {
                run(line);
            }
        }
        let there_throughout = (100..1_000).map(|it| Reply::bulk(it.to_string()));
        let is_old = |it: &&Reply| **it != Reply::bulk("new");
        let old: Vec<Reply> = read.iter().filter(is_old).skip(100).cloned().collect();
        assert_eq!(old, there_throughout.collect::<Vec<_>>());
        assert_eq!(run("rkv.id q"), id);
        run("del q");
        (0..200).for_each(|number| drop(run(&format!("rpush q {number}"))));
        assert_ne!(run("rkv.id q"), id);
    }
}
