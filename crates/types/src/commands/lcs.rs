//! LCS: the longest common subsequence of two strings.
//!
//! The dynamic programming table is computed row by row. Only one row of lengths is kept, and one
//! bit per cell from which the subsequence is traced back.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::number;
use crate::Evaluation;
use crate::error::{Result, reject};

/// The table cells that one step of the budget computes.
const CELLS_PER_STEP: usize = 128;
/// The memory of the reply for one match, in bytes.
const MATCH_BYTES: usize = 8 * size_of::<Reply>();

#[derive(Default)]
struct Options {
    len: bool,
    idx: bool,
    with_match_len: bool,
    min_match_len: usize,
}

impl Options {
    fn parse(mut args: &[Bytes]) -> Result<Options> {
        let mut options = Options::default();
        while let [option, rest @ ..] = args {
            args = rest;
            match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"LEN", _) => options.len = true,
                (b"IDX", _) => options.idx = true,
                (b"WITHMATCHLEN", _) => options.with_match_len = true,
                (b"MINMATCHLEN", [length, rest @ ..]) => {
                    options.min_match_len = usize::try_from(number(length)?).unwrap_or(0);
                    args = rest;
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        match options.len && options.idx {
            true => reject("ERR If you want both the length and indexes, please just use IDX."),
            false => Ok(options),
        }
    }
}

/// A run of the subsequence that is contiguous in both strings.
struct Match {
    /// The offset in each string.
    starts: [usize; 2],
    length: usize,
}

pub(super) fn lcs(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (a, b) = (string(on, &args[1])?, string(on, &args[2])?);
    let options = Options::parse(&args[3..])?;
    if options.len {
        return Ok(Reply::count(compute(on, &a, &b, |_| {})?));
    }
    let words = a.len().saturating_mul(b.len().div_ceil(64));
    on.hold(words.saturating_mul(size_of::<u64>()))?;
    let mut bits = Vec::with_capacity(words);
    let length = compute(on, &a, &b, |word| bits.push(word))?;
    let mut matches = trace_back(on, &a, &b, &bits)?;
    if !options.idx {
        let runs = matches.iter().rev();
        let runs = Vec::from_iter(runs.map(|it| &a[it.starts[0]..][..it.length]));
        return Ok(Reply::bulk(runs.concat()));
    }
    matches.retain(|it| it.length >= options.min_match_len);
    let describe = |it: &Match| {
        let range = |start: usize| {
            Reply::Array(vec![
                Reply::count(start),
                Reply::count(start + it.length - 1),
            ])
        };
        let length = options.with_match_len.then(|| Reply::count(it.length));
        Reply::Array(it.starts.map(range).into_iter().chain(length).collect())
    };
    let matches = Reply::Array(matches.iter().map(describe).collect());
    Ok(Reply::fields([
        ("matches", matches),
        ("len", Reply::count(length)),
    ]))
}

/// Returns a key's value, which is empty if the key does not exist.
fn string(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Bytes> {
    let Some(head) = on.head(key)? else {
        return Ok(Bytes::new());
    };
    match on.value_of(key, head)? {
        Some(value) => Ok(value),
        None => reject("ERR The specified keys must contain string values"),
    }
}

/// Returns the length of the subsequence. Passes each row of the table to `record`, in words of 64
/// cells. A cell's bit is set if skipping its byte of `a` leaves a longer subsequence than skipping
/// its byte of `b`.
fn compute(on: &Evaluation<'_>, a: &[u8], b: &[u8], mut record: impl FnMut(u64)) -> Result<u32> {
    if a.is_empty() || b.is_empty() {
        return Ok(0);
    }
    on.hold(b.len() * size_of::<u32>())?;
    let mut row = vec![0_u32; b.len()];
    for byte in a {
        on.spend(b.len().div_ceil(CELLS_PER_STEP) as u64, 0)?;
        let (mut left, mut diagonal) = (0, 0);
        for (cells, others) in row.chunks_mut(64).zip(b.chunks(64)) {
            let mut word = 0;
            for (bit, (cell, other)) in cells.iter_mut().zip(others).enumerate() {
                let above = *cell;
                word |= u64::from(above > left) << bit;
                left = match byte == other {
                    true => diagonal + 1,
                    false => above.max(left),
                };
                (*cell, diagonal) = (left, above);
            }
            record(word);
        }
    }
    Ok(row[b.len() - 1])
}

/// Returns the runs of the subsequence, from the last to the first.
fn trace_back(on: &Evaluation<'_>, a: &[u8], b: &[u8], bits: &[u64]) -> Result<Vec<Match>> {
    let row_words = b.len().div_ceil(64);
    let (mut matches, mut ends) = (Vec::<Match>::new(), [a.len(), b.len()]);
    while let [Some(i), Some(j)] = ends.map(|end| end.checked_sub(1)) {
        if a[i] != b[j] {
            let skips_a = bits[i * row_words + j / 64] >> (j % 64) & 1 == 1;
            ends[usize::from(!skips_a)] -= 1;
            continue;
        }
        let length = match matches.pop_if(|run| run.starts == ends) {
            Some(run) => run.length + 1,
            None => on.hold(MATCH_BYTES).map(|()| 1)?,
        };
        ends = [i, j];
        matches.push(Match {
            starts: ends,
            length,
        });
    }
    Ok(matches)
}
