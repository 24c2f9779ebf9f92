//! The library `bit`: operations on signed 32-bit integers.

use mlua::Result;

use super::args::{Args, Library};

pub(super) fn define(bit: &Library) -> Result<()> {
    bit.function("tobit", |args| bits(args, 1))?;
    bit.function("bnot", |args| Ok(!bits(args, 1)?))?;
    bit.function("bswap", |args| Ok(bits(args, 1)?.swap_bytes()))?;
    bit.function("band", |args| fold(args, |a, b| a & b))?;
    bit.function("bor", |args| fold(args, |a, b| a | b))?;
    bit.function("bxor", |args| fold(args, |a, b| a ^ b))?;
    bit.function("lshift", |args| shift(args, i32::wrapping_shl))?;
    bit.function("rshift", |args| {
        shift(args, |bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed())
    })?;
    bit.function("arshift", |args| shift(args, i32::wrapping_shr))?;
    bit.function("rol", |args| shift(args, i32::rotate_left))?;
    bit.function("ror", |args| shift(args, i32::rotate_right))?;
    bit.function("tohex", to_hex)
}

/// Rounds an argument, and keeps its lowest 32 bits.
fn bits(args: &Args, position: usize) -> Result<i32> {
    Ok(args.number(position)?.round_ties_even() as i64 as i32)
}

fn fold(args: &Args, operation: fn(i32, i32) -> i32) -> Result<i32> {
    (2..=args.values.len()).try_fold(bits(args, 1)?, |result, at| Ok(operation(result, bits(args, at)?)))
}

fn shift(args: &Args, operation: fn(i32, u32) -> i32) -> Result<i32> {
    Ok(operation(bits(args, 1)?, bits(args, 2)?.cast_unsigned()))
}

/// The second argument is the number of digits. A negative one asks for upper case.
fn to_hex(args: &Args) -> Result<String> {
    let hex = format!("{:08x}", bits(args, 1)?);
    let digits = args.get(2).map_or(Ok(8), |_| bits(args, 2))?;
    let hex = &hex[8 - digits.unsigned_abs().min(8) as usize..];
    Ok(if digits < 0 { hex.to_uppercase() } else { hex.to_owned() })
}
