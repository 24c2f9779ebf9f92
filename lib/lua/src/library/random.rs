//! `math.random` and `math.randomseed`. Lua's own share one state with the whole process.

use std::hash::{BuildHasher, RandomState};

use mlua::{Error, Result};

use super::args::{Args, Library};

/// The state of POSIX's `lrand48`, which gives the same numbers for a seed as Redis.
#[derive(Clone, Copy)]
pub(super) struct Generator(u64);

pub(super) fn define(math: &Library) -> Result<()> {
    math.function("random", random)?;
    math.function("randomseed", |args| {
        args.lua.set_app_data(Generator(u64::from(args.integer(1)? as u32) << 16 | 0x330e));
        Ok(())
    })
}

fn random(args: &Args) -> Result<f64> {
    let seeded = args.lua.app_data_ref::<Generator>().map(|generator| generator.0);
    let state = seeded.unwrap_or_else(|| RandomState::new().hash_one(()));
    let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) % (1 << 48);
    args.lua.set_app_data(Generator(state));
    let fraction = f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);

    let (low, high) = match args.values.len() {
        0 => return Ok(fraction),
        1 => (1.0, args.number(1)?.trunc()),
        2 => (args.number(1)?.trunc(), args.number(2)?.trunc()),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if low > high {
        return Err(args.bad(args.values.len(), "interval is empty"));
    }
    Ok(low + (fraction * (high - low + 1.0)).floor())
}
