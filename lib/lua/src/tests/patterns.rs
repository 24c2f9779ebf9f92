//! The sandbox's pattern functions return what Lua's own return.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_redis::Reply;

use super::{empty_redis, script};
use crate::{Limits, Sandbox};

/// Prints the results and errors of all functions, without the places of the errors.
const ALL_FUNCTIONS: &str = "
    local text, pattern, template, start = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
    local shown = {}
    local function show(...)
      for i = 1, select('#', ...) do shown[#shown + 1] = tostring((select(i, ...))) end
    end
    local function try(f)
      local ok, why = pcall(f)
      show(ok or why:match(':%d+: (.*)'))
    end
    try(function() show(text:find(pattern, start)) end)
    try(function() show(text:find(pattern, start, true)) end)
    try(function() show(text:match(pattern, start)) end)
    try(function() for a, b in text:gmatch(pattern) do show(a, b) end end)
    try(function() show(text:gsub(pattern, template)) end)
    try(function()
      show(text:gsub(pattern, show))
      show(text:gsub(pattern, {a = 'A', b = false, [2] = 2}, start))
    end)
    return table.concat(shown, '|')";

const ITEMS: &[&str] = &[
    "a", "b", "1", " ", ".", "%a", "%D", "%s", "%z", "%p", "%", "%.", "*", "+", "-", "?", "^", "$", "(", ")",
    "()", "(a)", "(.-)", "(%w+)", "[", "]", "[ab]", "[^a]", "[0-a]", "[%d-]", "%b()", "%b", "%f[%w]", "%f",
    "%1", "%2", "%0", "\0",
];

#[test]
fn random_patterns_match_as_in_lua() {
    let lua = mlua::Lua::new();
    let original = lua.load(ALL_FUNCTIONS).into_function().unwrap();
    let sandbox = std::cell::RefCell::new(Sandbox::new(Limits::default()));
    let joined = |parts: &'static [&'static str], at_most| {
        prop::collection::vec(prop::sample::select(parts), 0..=at_most).prop_map(|parts| parts.concat())
    };
    let texts = joined(&["a", "a", "b", "1", " ", "(", ")", "]", "-", "^", "\x0b", "\0"], 8);
    let templates = joined(&["x", "%", "%0", "%1", "%2"], 3);
    let config = ProptestConfig {
        cases: 1500,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let cases = (texts, joined(ITEMS, 5), templates, -3..6i32);
    proptest!(config, |((text, pattern, template, start) in cases)| {
        let args = [text, pattern, template, start.to_string()];
        lua.globals().set("ARGV", args.clone()).unwrap();
        let expected = Reply::bulk(original.call::<String>(()).unwrap());
        let args = args.map(Into::into);
        let reply = sandbox.borrow_mut().run(&script(ALL_FUNCTIONS), &[], &args, &mut empty_redis);
        prop_assert_eq!(reply, Ok(expected));
    });
}
