//! The `bit` library: 32-bit operations compatible with LuaBitOp.

use mlua::{Lua, Result, Table, Variadic};

use super::binding::function;

/// Converts a number to its lowest 32 bits, as LuaBitOp does.
fn bits(number: f64) -> u32 {
    let rounded = number.round_ties_even();
    if !rounded.is_finite() {
        return 0;
    }
    rounded.rem_euclid(4_294_967_296.0) as u32
}

fn result(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}

/// Creates the `bit` table.
pub(crate) fn library(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    let unary = |name: &'static str, op: fn(u32) -> u32| {
        let run = move |_: &Lua, number| Ok(result(op(bits(number))));
        table.set(name, function(lua, name, run)?)
    };
    unary("tobit", |number| number)?;
    unary("bnot", |number| !number)?;
    unary("bswap", u32::swap_bytes)?;
    let variadic = |name: &'static str, op: fn(u32, u32) -> u32| {
        let run = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            let rest = rest.iter().map(|number| bits(*number));
            Ok(result(rest.fold(bits(first), op)))
        };
        table.set(name, function(lua, name, run)?)
    };
    variadic("band", |a, b| a & b)?;
    variadic("bor", |a, b| a | b)?;
    variadic("bxor", |a, b| a ^ b)?;
    let shift = |name: &'static str, op: fn(u32, u32) -> u32| {
        let run = move |_: &Lua, (number, by)| Ok(result(op(bits(number), bits(by) & 31)));
        table.set(name, function(lua, name, run)?)
    };
    shift("lshift", |number, by| number << by)?;
    shift("rshift", |number, by| number >> by)?;
    shift("arshift", |number, by| {
        (number.cast_signed() >> by).cast_unsigned()
    })?;
    shift("rol", u32::rotate_left)?;
    shift("ror", u32::rotate_right)?;
    let tohex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let digits = digits.unwrap_or(8.0) as i32;
        let count = (digits.unsigned_abs() as usize).min(8);
        let text = format!("{:08x}", bits(number));
        let text = text[8 - count..].to_owned();
        Ok(match digits < 0 {
            true => text.to_uppercase(),
            false => text,
        })
    };
    table.set("tohex", function(lua, "tohex", tohex)?)?;
    Ok(table)
}
