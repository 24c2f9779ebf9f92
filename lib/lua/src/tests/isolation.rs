//! A script cannot reach the process, or another script. `testdata/read_only` has the cases in which
//! Redis behaves the same.

use quorate_redis::Reply;

use super::{error, run};
use crate::{Limits, Sandbox};

/// A new entry needs a look at its running time, and at the state that it keeps.
#[test]
fn scripts_see_only_these_names() {
    let list = "
        local names = {}
        for name, value in pairs(_G) do
          names[#names + 1] = name
          for inner in pairs((name == 'os' or name == 'table' or name == 'string') and value or {}) do
            names[#names + 1] = name .. '.' .. inner
          end
        end
        table.sort(names)
        return table.concat(names, ' ')";
    let expected = "ARGV KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo \
        getmetatable ipairs load loadstring math next os os.clock pairs pcall rawequal rawget rawset redis \
        select server setmetatable string string.byte string.char string.dump string.find string.format \
        string.gfind string.gmatch string.gsub string.len string.lower string.match string.rep \
        string.reverse string.sub string.upper table table.concat table.foreach table.foreachi table.getn \
        table.insert table.maxn table.remove table.setn table.sort tonumber tostring type unpack xpcall";
    assert_eq!(run(&mut Sandbox::new(Limits::default()), list), Ok(Reply::bulk(expected)));
}

#[test]
fn every_table_that_a_script_can_reach_is_read_only() {
    let search = "
        local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
          if type(t) ~= 'table' or seen[t] then return end
          seen[t], count = true, count + 1
          assert(not pcall(function() t.x = 1 end) and not pcall(rawset, t, 'x', 1))
          assert(not pcall(table.insert, t, 1) and not pcall(setmetatable, t, {}))
          visit(getmetatable(t))
          visit((select(2, pairs(t))))
          for _, value in pairs(t) do visit(value) end
        end
        visit(_G)
        visit(getmetatable(''))
        return count";
    assert_eq!(run(&mut Sandbox::new(Limits::default()), search), Ok(Reply::Integer(12)));
}

#[test]
fn settings_end_with_their_script() {
    let mut sandbox = Sandbox::new(Limits::default());
    let set = "math.randomseed(1) redis.setresp(3) cjson.encode_number_precision(1)";
    let mut after_set = |source| run(&mut sandbox, set).and_then(|_| run(&mut sandbox, source)).unwrap();
    let random = "return math.random() .. math.random()";
    assert_ne!(after_set(random), after_set(random));
    assert_eq!(after_set("return false"), Reply::Null);
    assert_eq!(after_set("return cjson.encode(1.25)"), Reply::bulk("1.25"));
}

#[test]
fn no_code_is_loaded() {
    let mut sandbox = Sandbox::new(Limits::default());
    assert!(
        error(&mut sandbox, "\x1bLuaQ\0\x01\x04\x08\x04\x08\0").starts_with("ERR Error compiling script")
    );
    for load in ["loadstring('return 1')", "load(function() end)"] {
        assert!(error(&mut sandbox, &format!("assert({load})")).contains("scripts cannot load code"));
    }
}

#[test]
fn no_finalizer_runs() {
    let source = "setmetatable({}, {__gc = function() redis.call('no such command') end}) collectgarbage()";
    assert_eq!(run(&mut Sandbox::new(Limits::default()), source), Ok(Reply::Null));
}
