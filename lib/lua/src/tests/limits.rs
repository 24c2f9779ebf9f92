//! Each limit ends a script, wherever the script is, and the sandbox then runs the next one.

use std::time::Duration;

use bytes::Bytes;
use nix::time::ClockId;
use quorate_redis::Reply;

use super::{empty_redis, error, on_large_stack, run, script};
use crate::{Aborted, Limits, MAX_SOURCE_BYTES, Sandbox};

const SHORT: Limits =
    Limits { time: Duration::from_millis(20), memory_bytes: 64 << 20, reply_bytes: 1 << 30 };
const SMALL: Limits = Limits { time: Duration::from_secs(60), memory_bytes: 1 << 20, reply_bytes: 64 << 10 };

/// Ways to run the function `f` and to survive its error.
const CATCHERS: [&str; 8] = [
    "f()",
    "pcall(f)",
    "while true do pcall(pcall, f) end",
    "xpcall(f, function() while true do end end)",
    "xpcall(error, f)",
    "coroutine.resume(coroutine.create(f))",
    "pcall(coroutine.wrap(f))",
    "pcall(string.gsub, 'a', '.', f)",
];

/// Returns the CPU time of some work, which does not depend on the load of the machine.
fn cpu_time(work: impl FnOnce()) -> Duration {
    let now = || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap());
    let started = now();
    work();
    now() - started
}

/// Defines a small table `t` with the length 5 * 2^27: Lua finds a length by doubling an index.
fn sparse_table() -> String {
    let doublings: String = (0..=27).map(|power| format!("[5 * 2^{power}] = 1,")).collect();
    format!("local t = {{1, 1, 1, 1, {doublings}}}")
}

#[track_caller]
fn assert_aborts(limits: Limits, source: &str, reason: &Aborted) {
    let mut sandbox = Sandbox::new(limits);
    let time = cpu_time(|| assert_eq!(run(&mut sandbox, source).as_ref(), Err(reason), "{source}"));
    assert!(time < Duration::from_secs(2), "{source} took {time:?}");
    assert_eq!(run(&mut sandbox, "return 1"), Ok(Reply::Integer(1)), "after {source}");
}

#[test]
fn no_script_catches_a_limit() {
    for catcher in CATCHERS {
        let source = |body| format!("local function f() {body} end {catcher} redis.call('no such command')");
        assert_aborts(SHORT, &source("while true do end"), &Aborted::Time(SHORT.time));
        for hog in [
            "local s = 'a' while true do s = s .. s end",
            "string.rep('a', 2^40)",
            "cjson.decode('[' .. ('[],'):rep(5e4))",
        ] {
            assert_aborts(SMALL, &source(hog), &Aborted::Memory(SMALL.memory_bytes));
        }
    }
}

#[test]
fn the_time_limit_holds_in_library_functions() {
    let wide = "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end";
    let digits = "local s, t = ('0'):rep(4e6), {} for i = 1, 4000 do t[i] = s end";
    let sparse = sparse_table();
    for source in [
        "local function f() return f() end f()",
        "while true do redis.call('ping') end",
        "string.find(('a'):rep(110), '.-.-.-.-.-.-b')",
        "string.match(('a'):rep(50), ('a?'):rep(50) .. ('a'):rep(50) .. 'b')",
        "for _ in ('a'):rep(1e6):gmatch('a*b') do end",
        "string.gsub(('('):rep(1e6), '%b()', '')",
        "string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. ']')",
        "string.find(('a'):rep(1e6), '(a*)%1b')",
        "string.gsub(('a'):rep(1e6), '(b?)', ('%1'):rep(1e6))",
        "local s = ('\\0'):rep(1e6) while s <= s do end",
        "local s = ('1'):rep(1e6) while s + 1 do end",
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 1000 do t[i] = s end table.sort(t)",
        "local s, t = ('a'):rep(1e6), {} for i = 1, 1000 do t[i] = s end table.sort(t, string.upper)",
        "table.insert({}, -2^31, 1)",
        // Each new key rehashes this table.
        "local t = {} for i = 1, 1023 do t[i + 0.5] = 1 end table.insert(t, -1e6, 1)",
        &format!("{sparse} table.insert(t, 1, 1)"),
        &format!("{sparse} table.remove(t, 1)"),
        &format!("{digits} math.max(unpack(t))"),
        &format!("{digits} math.min(unpack(t))"),
        &format!("{digits} bit.band(unpack(t))"),
        &format!("{digits} string.char(unpack(t))"),
        &format!("{digits} string.format(('%d'):rep(#t), unpack(t))"),
        "while true do collectgarbage() end",
        &format!("{wide} cjson.encode(t)"),
        &format!("{wide} cmsgpack.pack(t)"),
        &format!("{wide} return t"),
    ] {
        assert_aborts(SHORT, source, &Aborted::Time(SHORT.time));
    }
}

#[test]
fn a_script_that_waits_uses_no_time() {
    let mut slow = |words| {
        std::thread::sleep(SHORT.time);
        empty_redis(words)
    };
    let source = script("for i = 1, 3 do redis.call('ping') end return 1");
    assert_eq!(Sandbox::new(SHORT).run(&source, &[], &[], &mut slow), Ok(Reply::Integer(1)));
}

#[test]
fn the_memory_limit_holds_in_library_functions() {
    let many = "local s, t = ('a'):rep(1e5), {} for i = 1, 5000 do t[i] = s end";
    for source in [
        "local t = {} while true do t = {t} end",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "string.rep('a', 2^20)",
        "string.gsub(('a'):rep(1e4), '.', ('b'):rep(1e4))",
        "local s = ('a'):rep(2e5) local function f() s:gsub('$', f) end f()",
        "cmsgpack.unpack('\\220\\255\\255' .. ('\\144'):rep(65535))",
        &format!("{many} table.concat(t)"),
        &format!("{many} string.format(('%s'):rep(5000), unpack(t))"),
        &format!("{many} cjson.encode(t)"),
        &format!("{many} cmsgpack.pack(t)"),
        &format!("{many} redis.pcall('mget', unpack(t))"),
    ] {
        assert_aborts(SMALL, source, &Aborted::Memory(SMALL.memory_bytes));
    }
    let large = [Bytes::from(vec![0; 2 * SMALL.memory_bytes])];
    let reply = Sandbox::new(SMALL).run(&script("return 1"), &[], &large, &mut empty_redis);
    assert_eq!(reply, Err(Aborted::Memory(SMALL.memory_bytes)));
}

#[test]
fn earlier_scripts_take_no_memory_from_the_next() {
    let mut sandbox = Sandbox::new(SMALL);
    for number in 0..60 {
        let source = format!("local _ = '{number}{}' return #('a'):rep(7e5)", "x".repeat(20_000));
        assert_eq!(run(&mut sandbox, &source), Ok(Reply::Integer(700_000)));
        assert_eq!(sandbox.compile(&script(&format!(" {source}"))), Ok(()));
    }
}

#[test]
fn a_reply_has_a_limited_size_and_depth() {
    for source in
        ["return ('a'):rep(1e5)", "error(('a'):rep(1e5))", "local t = {} t[1], t[2] = t, t return t"]
    {
        assert_aborts(SMALL, source, &Aborted::Reply(SMALL.reply_bytes));
    }
    let cut = (0..32).fold(Reply::error("reached lua stack limit"), |inner, _| Reply::Array(vec![inner]));
    assert_eq!(run(&mut Sandbox::new(SMALL), "local t = {} t[1] = t return t"), Ok(cut));
}

#[test]
fn a_command_can_abort_its_script() {
    let reason = Aborted::Other("ERR too many writes".to_owned());
    let source = script("pcall(redis.call, 'set') redis.pcall('set')");
    let mut calls = 0;
    let reply = Sandbox::new(SMALL).run(&source, &[], &[], &mut |_| {
        calls += 1;
        Err(reason.clone())
    });
    assert_eq!((reply, calls), (Err(reason), 1));
}

#[test]
fn deep_recursion_is_an_error() {
    let json_in_deep_calls = r#"
        local json = ('{"a":'):rep(1000) .. 1 .. ('}'):rep(1000)
        local function f(n)
          if n > 0 then ('a'):gsub('.', function() f(n - 1) end) end
          cjson.encode(cjson.decode(json))
          error('bottom')
        end
        f(60)"#;
    on_large_stack(|| {
        let mut sandbox = Sandbox::new(Limits::default());
        for (source, why) in [
            ("local function f() f() end f()", "stack overflow"),
            ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
            ("return setmetatable({}, {__index = function(t, k) return t[k] end}).x", "C stack overflow"),
            ("local function f() table.sort({1, 2}, f) end f()", "C stack overflow"),
            ("local function f() string.gsub('a', '.', f) end f()", "C stack overflow"),
            (json_in_deep_calls, "user_script:6: bottom"),
            ("string.find(('a'):rep(1e5), ('a?'):rep(1e5))", "pattern too complex"),
            ("cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested"),
            (&format!("return {}", "(".repeat(60_000)), "too many syntax levels"),
        ] {
            let text = error(&mut sandbox, source);
            assert!(text.contains(why), "{source}: {text}");
        }
    });
}

#[test]
fn huge_indexes_and_counts_are_errors() {
    let sparse = sparse_table();
    let mut sandbox = Sandbox::new(Limits::default());
    for (source, why) in [
        ("unpack({}, 0, 2^31 - 1)", "too many results"),
        ("unpack({}, -2^31, -2)", "too many results"),
        ("unpack({}, 1, 1e5)", "too many results"),
        (&format!("{sparse} unpack(t, -1)"), "too many results"),
        (&format!("{sparse} table.concat(t)"), "invalid value (nil) at index 6"),
        ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many return values"),
    ] {
        let text = error(&mut sandbox, source);
        assert!(text.contains(why), "{source}: {text}");
    }
    let reply = run(&mut sandbox, "return ({1})[-2^31] or string.rep('', 2^40) .. bit.tohex(65535, -2^31)");
    assert_eq!(reply, Ok(Reply::bulk("0000FFFF")));
}

/// mlua has about 8,000 slots for the values that Rust holds.
#[test]
fn the_most_values_that_fit_on_the_stack_cause_no_panic() {
    let mut sandbox = Sandbox::new(Limits::default());
    for count in (7900..8000).step_by(19) {
        for call in ["redis.call('mget', unpack(t))", "cmsgpack.unpack(cmsgpack.pack(unpack(t)))"] {
            let source = format!("local t = {{}} for i = 1, {count} do t[i] = 'k' end {call}");
            let reply = run(&mut sandbox, &source);
            assert!(matches!(reply, Ok(Reply::Null | Reply::Error(_))), "{source}: {reply:?}");
        }
    }
}

/// The unit of time is a chain of `or` with 16 KiB, so the speed of the machine does not matter. Such a chain
/// takes quadratic time: 16 units with 64 KiB, and 64 units with twice that.
#[test]
fn the_size_limit_bounds_the_time_to_compile_the_slowest_sources() {
    let time = |bytes: usize, [start, part, end]: [&str; 3]| {
        let source = format!("{start}{}{end}", part.repeat((bytes - start.len() - end.len()) / part.len()));
        cpu_time(|| drop(Sandbox::new(Limits::default()).compile(&script(&source))))
    };
    let chain = ["local a return a", " or a", ""];
    let unit = (0..4).map(|_| time(16 << 10, chain)).sum::<Duration>() / 4;
    for shape in [
        chain,
        ["local a return a", " and a", ""],
        ["local a if a then ", "elseif a then ", "end"],
        ["while 1 do ", "do break end ", "end"],
        ["return [", "=", "["],
    ] {
        let units = time(MAX_SOURCE_BYTES, shape).div_duration_f64(unit);
        assert!(units < 32.0, "{shape:?} took {units:.1} units of {unit:?}");
    }
}
