//! List commands. The blocking forms are in `blocking`.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::reply_writer::{ReplyWriter, Shape};
use super::{first_of, index_range, number, positive};
use crate::Evaluation;
use crate::error::{NO_SUCH_KEY, NOT_NEGATABLE, Result, reject};
use crate::values::list::{End, List};

pub(super) fn lpush(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    push(on, args, End::Left, false)
}

pub(super) fn rpush(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    push(on, args, End::Right, false)
}

pub(super) fn lpushx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    push(on, args, End::Left, true)
}

pub(super) fn rpushx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    push(on, args, End::Right, true)
}

pub(super) fn lpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    pop(on, args, End::Left, "lpop")
}

pub(super) fn rpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    pop(on, args, End::Right, "rpop")
}

pub(super) fn llen(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(List::open(on, &args[1])?.len()))
}

pub(super) fn lmove(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (from, to) = (end(&args[3])?, end(&args[4])?);
    move_one(on, (&args[1], from), (&args[2], to))
}

pub(super) fn rpoplpush(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    move_one(on, (&args[1], End::Right), (&args[2], End::Left))
}

pub(super) fn end(argument: &[u8]) -> Result<End> {
    match argument.to_ascii_uppercase().as_slice() {
        b"LEFT" => Ok(End::Left),
        b"RIGHT" => Ok(End::Right),
        _ => Err(CommandError::Syntax.into()),
    }
}

fn push(on: &mut Evaluation<'_>, args: &[Bytes], end: End, only_if_exists: bool) -> Result<Reply> {
    let mut list = List::open(on, &args[1])?;
    if only_if_exists && list.len() == 0 {
        return Ok(Reply::Integer(0));
    }
    for element in &args[2..] {
        list.push(on, end, element);
    }
    let length = list.len();
    list.save(on);
    Ok(Reply::count(length))
}

fn pop(on: &mut Evaluation<'_>, args: &[Bytes], end: End, command: &'static str) -> Result<Reply> {
    let max_count = match &args[2..] {
        [] => None,
        [max_count] => Some(positive(max_count)?),
        _ => return Err(CommandError::WrongArity(command).into()),
    };
    let mut list = List::open(on, &args[1])?;
    let exists = list.len() > 0;
    let popped = list.pop(on, end, max_count.unwrap_or(1))?;
    if !popped.is_empty() {
        list.save(on);
    }
    Ok(match max_count {
        Some(_) if exists => Reply::bulks(popped),
        Some(_) => Reply::NullArray,
        None => popped.into_iter().next().map_or(Reply::Null, Reply::Bulk),
    })
}

/// Resolves an index argument, where negative values count from the end. `None` if it is out of
/// range.
fn resolve_index(list: &List, argument: &[u8]) -> Result<Option<u64>> {
    let signed = number(argument)?;
    let index = match signed {
        0.. => Some(signed.unsigned_abs()),
        _ => list.len().checked_sub(signed.unsigned_abs()),
    };
    Ok(index.filter(|index| *index < list.len()))
}

pub(super) fn lindex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let list = List::open(on, &args[1])?;
    if list.len() == 0 {
        return Ok(Reply::Null);
    }
    let element = match resolve_index(&list, &args[2])? {
        Some(index) => list.read(on, index, 1)?.pop(),
        None => None,
    };
    Ok(element.map_or(Reply::Null, Reply::Bulk))
}

pub(super) fn lset(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut list = List::open(on, &args[1])?;
    if list.len() == 0 {
        return reject(NO_SUCH_KEY);
    }
    let Some(index) = resolve_index(&list, &args[2])? else {
        return reject("ERR index out of range");
    };
    list.set(on, index, &args[3])?;
    list.save(on);
    Ok(Reply::OK)
}

pub(super) fn lrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let ends = (number(&args[2])?, number(&args[3])?);
    let list = List::open(on, &args[1])?;
    let mut reply = ReplyWriter::new(on, Shape::Array);
    if let Some((first, last)) = index_range(ends, list.len()) {
        list.visit(on, first, last - first + 1, |element| reply.bulk(element))?;
    }
    Ok(reply.finish())
}

pub(super) fn ltrim(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let ends = (number(&args[2])?, number(&args[3])?);
    let mut list = List::open(on, &args[1])?;
    match index_range(ends, list.len()) {
        Some((first, last)) => {
            let trailing = list.len() - 1 - last;
            list.cut(on, End::Left, first)?;
            list.cut(on, End::Right, trailing)?;
            list.save(on);
        }
        None if list.len() > 0 => list.clear(on),
        None => {}
    }
    Ok(Reply::OK)
}

pub(super) fn lrem(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let signed_count = number(&args[2])?;
    if signed_count == i64::MIN {
        return reject(NOT_NEGATABLE);
    }
    let mut list = List::open(on, &args[1])?;
    let from = if signed_count < 0 {
        End::Right
    } else {
        End::Left
    };
    let max_count = match signed_count {
        0 => u64::MAX,
        _ => signed_count.unsigned_abs(),
    };
    let mut positions = Vec::new();
    list.walk(on, from, &mut |position, element| {
        if *element == args[3] {
            positions.push(position);
        }
        (positions.len() as u64) < max_count
    })?;
    // Delete from the back, because a deletion shifts the later elements of a packed list.
    positions.sort();
    for position in positions.iter().rev() {
        list.delete(on, *position)?;
    }
    list.save(on);
    Ok(Reply::count(positions.len()))
}

pub(super) fn linsert(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let side = match args[2].to_ascii_uppercase().as_slice() {
        b"BEFORE" => End::Left,
        b"AFTER" => End::Right,
        _ => return Err(CommandError::Syntax.into()),
    };
    let mut list = List::open(on, &args[1])?;
    if list.len() == 0 {
        return Ok(Reply::Integer(0));
    }
    let (mut index, mut pivot) = (0, None);
    list.walk(on, End::Left, &mut |position, element| {
        if *element == args[3] {
            pivot = Some((index, position));
        }
        index += 1;
        pivot.is_none()
    })?;
    let Some(pivot) = pivot else {
        return Ok(Reply::Integer(-1));
    };
    list.insert(on, pivot, side, &args[4])?;
    let length = list.len();
    list.save(on);
    Ok(Reply::count(length))
}

pub(super) fn move_one(
    on: &mut Evaluation<'_>,
    from: (&Bytes, End),
    to: (&Bytes, End),
) -> Result<Reply> {
    let mut source = List::open(on, from.0)?;
    if source.len() == 0 {
        return Ok(Reply::Null);
    }
    List::open(on, to.0)?;
    let popped = source.pop(on, from.1, 1)?;
    let element = popped.into_iter().next().expect("the list is not empty");
    if from.0 == to.0 {
        source.push(on, to.1, &element);
        source.save(on);
    } else {
        source.save(on);
        let mut target = List::open(on, to.0)?;
        target.push(on, to.1, &element);
        target.save(on);
    }
    Ok(Reply::Bulk(element))
}

pub(super) fn lmpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (keys, is_right, max_count) = first_of(&args[1..], ["LEFT", "RIGHT"])?;
    let end = if is_right { End::Right } else { End::Left };
    for key in keys {
        let mut list = List::open(on, key)?;
        if list.len() > 0 {
            let popped = list.pop(on, end, max_count)?;
            list.save(on);
            let popped = Reply::bulks(popped);
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), popped]));
        }
    }
    Ok(Reply::NullArray)
}

/// The options of LPOS.
struct Search {
    /// RANK: the first match to return. Negative values search from the end.
    rank: i64,
    /// COUNT: the number of matches. `None` returns a single match instead of an array.
    count: Option<u64>,
    /// MAXLEN: the maximum number of elements to compare.
    length: u64,
}

impl Search {
    fn parse(args: &[Bytes]) -> Result<Search> {
        let mut search = Search {
            rank: 1,
            count: None,
            length: u64::MAX,
        };
        let positive = |argument: &[u8], error: &'static str| match integer::parse(argument)
            .map(u64::try_from)
        {
            Some(Ok(0)) => Ok(u64::MAX),
            Some(Ok(number)) => Ok(number),
            _ => reject(error),
        };
        let (pairs, rest) = args.as_chunks();
        for [option, value] in pairs {
            match option.to_ascii_uppercase().as_slice() {
                b"RANK" => search.rank = rank(value)?,
                b"COUNT" => search.count = Some(positive(value, "ERR COUNT can't be negative")?),
                b"MAXLEN" => search.length = positive(value, "ERR MAXLEN can't be negative")?,
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        match rest {
            [] => Ok(search),
            _ => Err(CommandError::Syntax.into()),
        }
    }
}

fn rank(argument: &[u8]) -> Result<i64> {
    match number(argument)? {
        0 => reject(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
             or use negative to start from the end of the list",
        ),
        i64::MIN => reject(NOT_NEGATABLE),
        rank => Ok(rank),
    }
}

pub(super) fn lpos(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let search = Search::parse(&args[3..])?;
    let list = List::open(on, &args[1])?;
    let from = if search.rank < 0 {
        End::Right
    } else {
        End::Left
    };
    let (mut index, mut matches, mut indexes) = (0, 0, Vec::new());
    let max_count = search.count.unwrap_or(1);
    list.walk(on, from, &mut |_, element| {
        if *element == args[2] {
            matches += 1;
            if matches >= search.rank.unsigned_abs() {
                indexes.push(index);
            }
        }
        index += 1;
        index < search.length && (indexes.len() as u64) < max_count
    })?;
    let from_left = |index: u64| match from {
        End::Left => Reply::count(index),
        End::Right => Reply::count(list.len() - 1 - index),
    };
    let mut indexes = indexes.into_iter().map(from_left);
    Ok(match search.count {
        Some(_) => Reply::Array(indexes.collect()),
        None => indexes.next().unwrap_or(Reply::Null),
    })
}
