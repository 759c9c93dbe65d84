//! Bitmap commands: GETBIT, BITCOUNT, BITFIELD and others. Bit 0 is the most significant bit of the
//! first byte.

use bytes::{Bytes, BytesMut};
use rkv_resp::{CommandError, Reply, integer};

use super::number;
use crate::Evaluation;
use crate::encoding::head::Head;
use crate::error::{Result, reject};
use crate::values::string::{StringValue, check_in_memory};

/// Redis's limit: the number of bits in a 512 MiB string.
const MAX_BITS: u64 = 512 << 23;
/// The number of bytes of each source that BITOP reads at a time.
const BITOP_WINDOW_BYTES: usize = 64 << 10;
const NO_OFFSET: &str = "ERR bit offset is not an integer or out of range";

pub(super) fn bitfield_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    bitfield(on, args, false)
}

pub(super) fn bitfield_ro(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    bitfield(on, args, true)
}

fn offset(argument: &[u8]) -> Result<usize> {
    let offset = integer::parse(argument).and_then(|offset| u64::try_from(offset).ok());
    match offset.filter(|offset| *offset < MAX_BITS) {
        Some(offset) => Ok(offset as usize),
        None => reject(NO_OFFSET),
    }
}

fn is_set(value: &[u8], at: usize) -> bool {
    let byte = value.get(at / 8).copied().unwrap_or(0);
    byte >> (7 - at % 8) & 1 == 1
}

/// Returns the bytes that hold `bits` bits from bit `first` on, padded with zeros.
fn bytes_of(
    on: &Evaluation<'_>,
    string: &StringValue,
    first: usize,
    bits: usize,
) -> Result<Vec<u8>> {
    let range = first / 8..(first + bits).div_ceil(8);
    let mut bytes = string.read(on, range.clone())?.to_vec();
    bytes.resize(range.len(), 0);
    Ok(bytes)
}

fn set(value: &mut [u8], at: usize, bit: bool) {
    let mask = 1 << (7 - at % 8);
    match bit {
        true => value[at / 8] |= mask,
        false => value[at / 8] &= !mask,
    }
}

pub(super) fn getbit(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let at = offset(&args[2])?;
    let string = StringValue::open(on, &args[1])?;
    let byte = bytes_of(on, &string, at, 1)?;
    Ok(Reply::Integer(is_set(&byte, at % 8).into()))
}

pub(super) fn setbit(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let at = offset(&args[2])?;
    let bit = match integer::parse(&args[3]) {
        Some(bit @ 0..=1) => bit == 1,
        _ => return reject("ERR bit is not an integer or out of range"),
    };
    let mut string = StringValue::open(on, &args[1])?;
    string.grow(on, at / 8 + 1)?;
    let mut byte = bytes_of(on, &string, at, 1)?;
    let before = is_set(&byte, at % 8);
    if before != bit {
        set(&mut byte, at % 8, bit);
        string.write(on, at / 8, &byte)?;
    }
    string.save(on);
    Ok(Reply::Integer(before.into()))
}

/// Parses the BYTE or BIT option. Returns `true` for BIT.
fn counts_bits(unit: Option<&Bytes>) -> Result<bool> {
    match unit {
        None => Ok(false),
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => Ok(true),
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => Ok(false),
        Some(_) => Err(CommandError::Syntax.into()),
    }
}

/// Converts an inclusive byte or bit range to a half-open bit range, which may be empty. Negative
/// offsets count from the end.
fn bits(bytes: usize, first: i64, last: Option<i64>, in_bits: bool) -> std::ops::Range<usize> {
    let each = if in_bits { 1 } else { 8 };
    let length = i64::try_from(bytes * 8 / each).unwrap_or(i64::MAX);
    let position = |at: i64| match at {
        ..0 => at.saturating_add(length).max(0),
        at => at,
    };
    let last = last.map_or(length - 1, position).min(length - 1);
    let first = position(first);
    match first <= last {
        true => first as usize * each..(last as usize + 1) * each,
        false => 0..0,
    }
}

pub(super) fn bitcount(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (first, last, in_bits) = match &args[2..] {
        [] => (0, -1, false),
        [first, last, unit @ ..] if unit.len() < 2 => {
            (number(first)?, number(last)?, counts_bits(unit.first())?)
        }
        _ => return Err(CommandError::Syntax.into()),
    };
    let string = StringValue::open(on, &args[1])?;
    if !string.exists() || first < 0 && last < 0 && first > last {
        return Ok(Reply::Integer(0));
    }
    let range = bits(string.len(), first, Some(last), in_bits);
    let (bytes, mut ones) = (range.start / 8..range.end.div_ceil(8), 0);
    string.visit(on, bytes.clone(), bytes.len(), |offset, piece| {
        ones += count_ones(piece, within(&range, offset, piece));
        true
    })?;
    Ok(Reply::count(ones))
}

/// Returns the part of the bit range `range` that is in `piece`, relative to the piece, which
/// starts at byte `offset`.
fn within(range: &std::ops::Range<usize>, offset: usize, piece: &[u8]) -> std::ops::Range<usize> {
    range.start.saturating_sub(offset * 8)..(range.end - offset * 8).min(piece.len() * 8)
}

/// Returns the number of set bits in a bit range of `value`.
fn count_ones(value: &[u8], range: std::ops::Range<usize>) -> usize {
    // Count whole words, then the bits at both ends.
    let (begin, end) = (range.start.div_ceil(8), range.end / 8);
    if begin >= end {
        return range.filter(|at| is_set(value, *at)).count();
    }
    let (words, rest) = value[begin..end].as_chunks();
    let in_words = words
        .iter()
        .map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    let edges = (range.start..begin * 8).chain((end - rest.len()) * 8..range.end);
    in_words.sum::<usize>() + edges.filter(|at| is_set(value, *at)).count()
}

/// Returns the first position of `bit` in a bit range of `value`.
fn find_bit(value: &[u8], range: std::ops::Range<usize>, bit: bool) -> Option<usize> {
    // Skip whole bytes that cannot contain the bit.
    let passed = if bit { 0 } else { u8::MAX };
    let mut at = range.start;
    while at < range.end {
        if at.is_multiple_of(8) && value[at / 8..].first_chunk() == Some(&[passed; 16]) {
            at += 128;
        } else if at.is_multiple_of(8) && value[at / 8] == passed {
            at += 8;
        } else if is_set(value, at) == bit {
            return Some(at);
        } else {
            at += 1;
        }
    }
    None
}

pub(super) fn bitpos(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let bit = match number(&args[2])? {
        bit @ 0..=1 => bit == 1,
        _ => return reject("ERR The bit argument must be 1 or 0."),
    };
    let (first, last, in_bits) = match &args[3..] {
        [] => (0, None, false),
        [first, rest @ ..] if rest.len() < 3 => {
            let (first, in_bits) = (number(first)?, counts_bits(rest.get(1))?);
            let last = rest.first().map(|last| number(last)).transpose()?;
            (first, last, in_bits)
        }
        _ => return Err(CommandError::Syntax.into()),
    };
    let string = StringValue::open(on, &args[1])?;
    if !string.exists() {
        return Ok(Reply::Integer(if bit { -1 } else { 0 }));
    }
    let (range, is_open) = (bits(string.len(), first, last, in_bits), last.is_none());
    if range.is_empty() {
        return Ok(Reply::Integer(-1));
    }
    // `next` is the first bit that has not been examined. Bits between the pieces are zero.
    let (mut next, mut first_match) = (range.start, None);
    string.visit(
        on,
        range.start / 8..range.end.div_ceil(8),
        0,
        |offset, piece| {
            if !bit && next < offset * 8 {
                return false;
            }
            first_match =
                find_bit(piece, within(&range, offset, piece), bit).map(|at| offset * 8 + at);
            next = (offset + piece.len()) * 8;
            first_match.is_none()
        },
    )?;
    // Without an explicit end, the string is treated as padded with zeros.
    let zero = (!bit && (next < range.end || is_open)).then_some(next);
    Ok(first_match
        .or(zero)
        .map_or(Reply::Integer(-1), Reply::count))
}

pub(super) fn bitop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let join: fn(&mut [u8], &[u8]) = match args[1].to_ascii_lowercase().as_slice() {
        b"and" => |value, other| combine_bytes(value, other, |a, b| a & b),
        b"or" => |value, other| combine_bytes(value, other, |a, b| a | b),
        b"xor" => |value, other| combine_bytes(value, other, |a, b| a ^ b),
        b"not" if args.len() == 4 => |_, _| {},
        b"not" => return reject("ERR BITOP NOT must be called with a single source key."),
        _ => return Err(CommandError::Syntax.into()),
    };
    let mut sources = Vec::with_capacity(args.len() - 3);
    for key in &args[3..] {
        sources.push(StringValue::open(on, key)?);
    }
    let length = sources.iter().map(StringValue::len).max().unwrap_or(0);
    if length == 0 {
        on.delete_key(&args[2])?;
        return Ok(Reply::Integer(0));
    }
    let is_not = args[1].eq_ignore_ascii_case(b"NOT");
    let combine = |on: &Evaluation<'_>, range: std::ops::Range<usize>| {
        let mut value = BytesMut::from(sources[0].read(on, range.clone())?);
        value.resize(range.len(), 0);
        for source in &sources[1..] {
            on.spend(range.len() as u64 / 128, 0)?;
            join(&mut value, &source.read(on, range.clone())?);
        }
        if is_not {
            value.iter_mut().for_each(|byte| *byte = !*byte);
        }
        Result::<_>::Ok(value.freeze())
    };
    if !sources.iter().any(StringValue::is_segmented) {
        let value = combine(on, 0..length)?;
        on.replace(&args[2], Head::string(value))?;
        return Ok(Reply::count(length));
    }
    // Keep only the runs with set bits. Nothing is written until the result is known to fit.
    let (mut runs, mut bytes) = (Vec::new(), 0);
    let mut start = 0;
    while start < length {
        if !is_not {
            start = next_stored(on, &sources, start)?.unwrap_or(length);
        }
        let end = length.min(start + BITOP_WINDOW_BYTES);
        let (window, run_bytes) = (
            combine(on, start..end)?,
            on.context.limits.segment_bytes.max(1),
        );
        for (number, run) in window.chunks(run_bytes).enumerate() {
            if let Some(last) = run.iter().rposition(|byte| *byte != 0) {
                on.hold(last + 1)?;
                runs.push((start + number * run_bytes, run[..=last].to_vec()));
                bytes += last + 1;
            }
        }
        check_in_memory(on, bytes)?;
        start = end;
    }
    let mut result = StringValue::of(args[2].clone(), None)?;
    result.grow(on, length)?;
    on.delete_key(&args[2])?;
    for (offset, run) in runs {
        result.write(on, offset, &run)?;
    }
    result.save(on);
    Ok(Reply::count(length))
}

/// Combines `value` with `other`, which is padded with zeros, in loops that can be vectorised.
fn combine_bytes(value: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    let (common, rest) = value.split_at_mut(other.len());
    common
        .iter_mut()
        .zip(other)
        .for_each(|(a, b)| *a = operation(*a, *b));
    rest.iter_mut().for_each(|a| *a = operation(*a, 0));
}

/// Returns the first offset from `start` on at which some source may have a set bit.
fn next_stored(
    on: &Evaluation<'_>,
    sources: &[StringValue],
    start: usize,
) -> Result<Option<usize>> {
    let mut first = None;
    for source in sources {
        source.visit(on, start..first.unwrap_or(source.len()), 0, |offset, _| {
            first = Some(offset);
            false
        })?;
    }
    Ok(first)
}

/// A BITFIELD integer type.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: usize,
}

/// The OVERFLOW option of BITFIELD.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

enum Change {
    Get,
    Set(i64),
    Add(i64),
}

impl Field {
    fn parse(argument: &[u8]) -> Result<Field> {
        let parts = argument.split_first();
        let field = parts.and_then(|(kind, bits)| {
            let is_signed = match kind {
                b'i' => true,
                b'u' => false,
                _ => return None,
            };
            let bits = usize::try_from(integer::parse(bits)?).ok()?;
            let max_value = if is_signed { 64 } else { 63 };
            (1..=max_value)
                .contains(&bits)
                .then_some(Field { is_signed, bits })
        });
        field.map_or_else(
            || {
                reject(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                )
            },
            Ok,
        )
    }

    /// Parses a bit offset. With a `#` prefix, the offset is in units of the field's width.
    fn position(self, argument: &[u8]) -> Result<usize> {
        let (argument, each) = match argument.strip_prefix(b"#") {
            Some(position) => (position, self.bits as i64),
            None => (argument, 1),
        };
        let position = integer::parse(argument).and_then(|position| position.checked_mul(each));
        match position.and_then(|position| u64::try_from(position).ok()) {
            Some(position) if position < MAX_BITS => Ok(position as usize),
            _ => reject(NO_OFFSET),
        }
    }

    fn get(self, value: &[u8], position: usize) -> i64 {
        let bits = (position..position + self.bits).map(|at| is_set(value, at));
        let number = bits.fold(0_u64, |sum, bit| sum << 1 | u64::from(bit));
        match self.is_signed {
            true => (number << (64 - self.bits)) as i64 >> (64 - self.bits),
            false => number as i64,
        }
    }

    fn put(self, value: &mut [u8], position: usize, number: i64) {
        for at in 0..self.bits {
            set(
                value,
                position + at,
                number >> (self.bits - 1 - at) & 1 == 1,
            );
        }
    }

    /// Applies the overflow policy. Returns the value to store, or `None` if the operation fails.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (min_value, max_value) = match self.is_signed {
            true => (
                -(1_i128 << (self.bits - 1)),
                (1_i128 << (self.bits - 1)) - 1,
            ),
            false => (0, (1_i128 << self.bits) - 1),
        };
        let fitting = match overflow {
            _ if (min_value..=max_value).contains(&number) => number,
            Overflow::Fail => return None,
            Overflow::Saturate => number.clamp(min_value, max_value),
            Overflow::Wrap => {
                let wrapped = number.rem_euclid(1 << self.bits);
                match wrapped > max_value {
                    true => wrapped - (1 << self.bits),
                    false => wrapped,
                }
            }
        };
        i64::try_from(fitting).ok()
    }
}

fn bitfield(on: &mut Evaluation<'_>, args: &[Bytes], only_reads: bool) -> Result<Reply> {
    let (mut steps, mut overflow, mut rest) = (Vec::new(), Overflow::Wrap, &args[2..]);
    while let [name, tail @ ..] = rest {
        let is = |text: &str| name.eq_ignore_ascii_case(text.as_bytes());
        rest = match tail {
            [how, tail @ ..] if is("OVERFLOW") => {
                overflow = match how.to_ascii_lowercase().as_slice() {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return reject("ERR Invalid OVERFLOW type specified"),
                };
                tail
            }
            [field, position, tail @ ..] if is("GET") => {
                let field = Field::parse(field)?;
                steps.push((field, field.position(position)?, overflow, Change::Get));
                tail
            }
            [field, position, value, tail @ ..] if is("SET") || is("INCRBY") => {
                let field = Field::parse(field)?;
                let position = field.position(position)?;
                let change = match is("SET") {
                    true => Change::Set(number(value)?),
                    false => Change::Add(number(value)?),
                };
                steps.push((field, position, overflow, change));
                tail
            }
            _ => return Err(CommandError::Syntax.into()),
        };
    }
    let writes = steps
        .iter()
        .filter(|(.., change)| !matches!(change, Change::Get));
    let end = writes
        .map(|(field, position, ..)| position + field.bits)
        .max();
    if only_reads && end.is_some() {
        return reject("ERR BITFIELD_RO only supports the GET subcommand");
    }
    let mut string = StringValue::open(on, &args[1])?;
    if let Some(end) = end {
        string.grow(on, end.div_ceil(8))?;
    }
    let mut replies = Vec::with_capacity(steps.len());
    for (field, position, overflow, change) in steps {
        let mut bytes = bytes_of(on, &string, position, field.bits)?;
        let current = field.get(&bytes, position % 8);
        let (next, shows_next) = match change {
            Change::Get => (Some(current), false),
            Change::Set(number) => {
                let number = match field.is_signed {
                    true => i128::from(number),
                    false => i128::from(number as u64),
                };
                (field.fit(number, overflow), false)
            }
            Change::Add(number) => {
                let sum = i128::from(current) + i128::from(number);
                (field.fit(sum, overflow), true)
            }
        };
        if let Some(next) = next.filter(|next| *next != current) {
            field.put(&mut bytes, position % 8, next);
            string.write(on, position / 8, &bytes)?;
        }
        replies.push(match next {
            None => Reply::Null,
            Some(next) if shows_next => Reply::Integer(next),
            Some(_) => Reply::Integer(current),
        });
    }
    string.save(on);
    Ok(Reply::Array(replies))
}
