//! Decodes a value of any type into items.

use std::io;

use super::input::Input;
use super::packed::{Element, Layout, Packed};
use super::sink::Sink;
use super::string::Contents;
use super::{CHUNK_BYTES, Remarks, opaque, stream};
use crate::error::{Error, Result, ensure};
use crate::{Item, codes};

/// The latest expiry time that Redis accepts for a hash field.
const MAX_FIELD_EXPIRY_MS: u64 = (1 << 48) - 1;

/// Returns whether `code` is a type byte that [`read`] understands.
pub(super) fn is_known(input: &Input<'_>, code: u8) -> bool {
    match code {
        codes::STRING..=codes::SORTED_SET | codes::MODULE => true,
        codes::HASH_ZIPMAP..=codes::VALKEY_HASH_TTL => true,
        codes::HASH_LISTPACK_TTL_ONLY..=codes::ARRAY => !input.is_valkey(),
        _ => false,
    }
}

/// Passes the items of a value of type `code` to `visit`. The inner error is that of `visit`.
pub(crate) fn read<E>(
    input: &mut Input<'_>,
    code: u8,
    mut visit: impl FnMut(Item) -> Result<(), E>,
) -> Result<Result<Remarks, E>> {
    // The decoders are not generic, so they only see a placeholder for the visitor's error.
    let mut failure = None;
    let mut sink = |item| {
        visit(item).map_err(|error| {
            failure = Some(error);
            Error::Io(io::ErrorKind::Other.into())
        })
    };
    let decoded = decode(input, code, &mut Sink(&mut sink));
    match failure {
        Some(error) => Ok(Err(error)),
        None => decoded.map(|()| Ok(std::mem::take(&mut input.remarks))),
    }
}

fn decode(input: &mut Input<'_>, code: u8, sink: &mut Sink<'_>) -> Result<()> {
    use Layout::{Intset, Listpack, Ziplist, Zipmap};
    let unknown = Error::UnknownType {
        byte: code,
        key: None,
    };
    match code {
        _ if !is_known(input, code) => Err(unknown),
        codes::STRING => string(input, sink),
        codes::LIST => counted(input, sink, |it| it.element().map(Item::Element)),
        codes::LIST_ZIPLIST => packed(input, Ziplist, sink, element),
        codes::LIST_OF_ZIPLISTS => {
            (0..input.number()?).try_for_each(|_| packed(input, Ziplist, sink, element))
        }
        codes::LIST_OF_LISTPACKS => (0..input.number()?).try_for_each(|_| list_node(input, sink)),
        codes::SET => counted(input, sink, |it| it.element().map(Item::Member)),
        codes::SET_INTSET => packed(input, Intset, sink, member),
        codes::SET_LISTPACK => packed(input, Listpack, sink, member),
        codes::SORTED_SET_TEXT => counted(input, sink, |it| {
            Ok(Item::Scored(it.element()?, text_score(it)?))
        }),
        codes::SORTED_SET => counted(input, sink, |it| {
            let (member, score) = (it.element()?, f64::from_le_bytes(it.array()?));
            Ok(Item::Scored(member, valid_score(Some(score))?))
        }),
        codes::SORTED_SET_ZIPLIST => packed(input, Ziplist, sink, scored),
        codes::SORTED_SET_LISTPACK => packed(input, Listpack, sink, scored),
        codes::HASH => counted(input, sink, |it| {
            Ok(Item::Field(it.element()?, it.element()?, None))
        }),
        codes::HASH_ZIPMAP => packed(input, Zipmap, sink, field),
        codes::HASH_ZIPLIST => packed(input, Ziplist, sink, field),
        codes::HASH_LISTPACK => packed(input, Listpack, sink, field),
        codes::VALKEY_HASH_TTL if input.is_valkey() => counted(input, sink, |it| {
            Ok(Item::Field(it.element()?, it.element()?, it.time_ms()?))
        }),
        codes::HASH_ABSOLUTE_TTL => fields_with_ttl(input, 1, sink),
        codes::HASH_TTL => {
            let earliest_ms = u64::from_le_bytes(input.array()?);
            fields_with_ttl(input, earliest_ms, sink)
        }
        codes::HASH_LISTPACK_TTL_ONLY => packed(input, Listpack, sink, field_with_ttl),
        codes::HASH_LISTPACK_TTL => {
            let _earliest_ms = input.time_ms()?;
            packed(input, Listpack, sink, field_with_ttl)
        }
        codes::MODULE => opaque::skip_module_value(input),
        codes::ARRAY => opaque::skip_array(input),
        codes::STREAM
        | codes::STREAM_COUNTERS
        | codes::STREAM_ACTIVE_TIME
        | codes::STREAM_IDEMPOTENCY
        | codes::STREAM_RELEASED => stream::decode(input, code, sink),
        _ => Err(unknown),
    }
}

fn string(input: &mut Input<'_>, sink: &mut Sink<'_>) -> Result<()> {
    let mut contents = Contents::open(input)?;
    loop {
        let chunk = contents.take(contents.remaining().min(CHUNK_BYTES as u64))?;
        sink.emit(contents.input, Item::Chunk(chunk))?;
        if contents.remaining() == 0 {
            return Ok(());
        }
    }
}

/// Reads a count and that many items.
fn counted(
    input: &mut Input<'_>,
    sink: &mut Sink<'_>,
    item: impl Fn(&mut Input<'_>) -> Result<Item>,
) -> Result<()> {
    for _ in 0..input.number()? {
        let item = item(input)?;
        sink.emit(input, item)?;
    }
    Ok(())
}

/// Reads a container. `item` gets the first element of each item, and reads the others.
fn packed(
    input: &mut Input<'_>,
    layout: Layout,
    sink: &mut Sink<'_>,
    item: fn(Element, &mut Packed<'_, '_>) -> Result<Item>,
) -> Result<()> {
    let mut container = Packed::open(input, layout)?;
    while let Some(first) = container.next()? {
        let item = item(first, &mut container)?;
        sink.emit(container.input(), item)?;
    }
    Ok(())
}

fn list_node(input: &mut Input<'_>, sink: &mut Sink<'_>) -> Result<()> {
    match input.number()? {
        1 => {
            let element = input.element()?;
            sink.emit(input, Item::Element(element))
        }
        2 => packed(input, Layout::Listpack, sink, element),
        _ => Err(Error::Corrupt("unknown kind of list node")),
    }
}

fn element(first: Element, _: &mut Packed<'_, '_>) -> Result<Item> {
    Ok(Item::Element(first.into_bytes()))
}

fn member(first: Element, _: &mut Packed<'_, '_>) -> Result<Item> {
    Ok(Item::Member(first.into_bytes()))
}

fn scored(member: Element, rest: &mut Packed<'_, '_>) -> Result<Item> {
    let score = match rest.required()? {
        Element::Integer(score) => score as f64,
        Element::Text(text) => parse_score(&text)?,
    };
    Ok(Item::Scored(member.into_bytes(), score))
}

fn field(name: Element, rest: &mut Packed<'_, '_>) -> Result<Item> {
    let value = rest.required()?.into_bytes();
    Ok(Item::Field(name.into_bytes(), value, None))
}

fn field_with_ttl(name: Element, rest: &mut Packed<'_, '_>) -> Result<Item> {
    let value = rest.required()?.into_bytes();
    let expires_at_ms = field_expiry(rest.integer()? as u64, 1)?;
    Ok(Item::Field(name.into_bytes(), value, expires_at_ms))
}

fn fields_with_ttl(input: &mut Input<'_>, base_ms: u64, sink: &mut Sink<'_>) -> Result<()> {
    counted(input, sink, |it| {
        let expires_at_ms = field_expiry(it.number()?, base_ms)?;
        Ok(Item::Field(it.element()?, it.element()?, expires_at_ms))
    })
}

/// Decodes an expiry time that is stored as 0 for none, 1 for `base_ms`, and so on.
fn field_expiry(stored: u64, base_ms: u64) -> Result<Option<u64>> {
    let at_ms = stored.checked_sub(1).map(|it| it.saturating_add(base_ms));
    let is_valid = at_ms.is_none_or(|it| it <= MAX_FIELD_EXPIRY_MS);
    ensure(is_valid, "invalid expiry time of a hash field")?;
    Ok(at_ms)
}

fn text_score(input: &mut Input<'_>) -> Result<f64> {
    match input.byte()? {
        253 => valid_score(None),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => {
            let mut text = Vec::new();
            input.feed(length.into(), |piece| text.extend_from_slice(piece))?;
            parse_score(&text)
        }
    }
}

fn parse_score(text: &[u8]) -> Result<f64> {
    valid_score(str::from_utf8(text).ok().and_then(|it| it.parse().ok()))
}

fn valid_score(score: Option<f64>) -> Result<f64> {
    let score = score.filter(|it| !it.is_nan());
    score.ok_or(Error::Corrupt("a score is not a number"))
}
