-- Builds the global variables of scripts, and returns them with the function that runs a script.
-- It runs once in each Lua state, with the real globals, which no script can reach.

-- Both take an error value. See errors.rs.
local caught, describe = ...

-- The functions that the code below replaces in their libraries, or calls often.
local error, next, rawget, select, tonumber, type = error, next, rawget, select, tonumber, type
local abs, max, min, modf = math.abs, math.max, math.min, math.modf
local char, format, gmatch, gsub = string.char, string.format, string.gmatch, string.gsub
local insert, remove, sort, resume = table.insert, table.remove, table.sort, coroutine.resume

-- Scripts get only what is listed. getfenv and setfenv would reach the real globals, and newproxy
-- would give them finalizers, which run without limits and during other scripts.
local globals = {
  _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable,
  ipairs = ipairs, next = next, rawequal = rawequal, rawget = rawget, select = select,
  tonumber = tonumber, tostring = tostring, type = type,
}
local LIBRARIES = { "bit", "cjson", "cmsgpack", "coroutine", "math", "os", "redis", "string", "table" }

-- Read-only tables ------------------------------------------------------------------------------

-- A read-only table is an empty proxy. This maps each proxy to the table that it stands for.
local contents = {}

local READ_ONLY = "Attempt to modify a readonly table"

local function refuse_write()
  error(READ_ONLY, 2)
end

local function read_only(content, shown_metatable)
  local metatable = { __index = content, __newindex = refuse_write, __metatable = shown_metatable or false }
  local proxy = setmetatable({}, metatable)
  contents[proxy] = content
  return proxy
end

local function check_writable(t)
  if contents[t] then error(READ_ONLY, 0) end
end

function globals.rawset(...)
  check_writable((...))
  return rawset(...)
end

function globals.setmetatable(...)
  check_writable((...))
  return setmetatable(...)
end

function globals.pairs(...)
  local content = contents[...]
  if not content then return pairs(...) end
  return function(_, key) return next(content, key) end
end

-- Errors ----------------------------------------------------------------------------------------
-- Every function that catches an error passes it to `caught`.

local function as_caught(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

-- As in Redis, pcall turns an error reply into its text.
local function as_text(ok, ...)
  if ok then return true, ... end
  local value = caught((...))
  return false, type(value) == "table" and type(value.err) == "string" and value.err or value
end

function globals.pcall(...)
  return as_text(pcall(...))
end

-- Lua would run the handler where the error was raised. After the time limit, that is inside the
-- hook, where nothing could interrupt it.
function globals.xpcall(f, handler)
  local function handle(ok, ...)
    if ok then return true, ... end
    local _, value = as_caught(pcall(handler, (caught((...)))))
    return false, value
  end
  return handle(pcall(f))
end

function coroutine.resume(...)
  return as_caught(resume(...))
end

function redis.pcall(...)
  local ok, reply = as_caught(pcall(redis.call, ...))
  if ok or type(reply) == "table" then return reply end
  error(reply, 0)
end

-- Loops in C ------------------------------------------------------------------------------------
-- Nothing can interrupt them. Bad arguments go to Lua's function, which reports them.

-- A table of 32 entries can have a length above 2^29, and each move of an entry can rehash it.
function table.insert(...)
  local t, position, value = ...
  check_writable(t)
  if select("#", ...) ~= 3 or type(t) ~= "table" or not tonumber(position) then return insert(...) end
  position = modf(position)
  for i = #t, position, -1 do rawset(t, i + 1, rawget(t, i)) end
  rawset(t, position, value)
end

function table.remove(...)
  local t, position = ...
  if type(t) ~= "table" or not tonumber(position) then return remove(...) end
  position = modf(position)
  local last, removed = #t, rawget(t, position)
  if not (1 <= position and position <= last) then return end
  for i = position, last do rawset(t, i, rawget(t, i + 1)) end
  return removed
end

-- Lua's function overflows an integer if the indexes are far apart (CVE-2025-46817).
function globals.unpack(...)
  local t, first, last = ...
  first, last = tonumber(first) or 1, tonumber(last) or type(t) == "table" and #t or 0
  if not (abs(first) < 2 ^ 29 and abs(last) < 2 ^ 29) then error("too many results to unpack") end
  return unpack(...)
end

-- These functions convert all their arguments, which can be thousands of very long strings of
-- digits. Converting them here first takes as long, within the time limit.
local function converted(...)
  if select("#", ...) > 8 then
    for _, value in next, { ... } do tonumber(value) end
  end
  return ...
end

function math.max(...) return max(converted(...)) end
function math.min(...) return min(converted(...)) end
function string.char(...) return char(converted(...)) end
function string.format(...) return format(converted(...)) end

-- Each call of a function checks the time.
local function less(a, b) return a < b end

function table.sort(t, compare)
  if compare == nil then compare = less end
  return sort(t, compare)
end

-- Strings ---------------------------------------------------------------------------------------

function string.gmatch(text, pattern)
  local offset = 0
  local function advance(next_offset, ...)
    offset = next_offset
    return ...
  end
  return function() return advance(gmatch(text, pattern, offset)) end
end
string.gfind = string.gmatch

local function look_up(t, key) return t[key] end

function string.gsub(text, pattern, replacement, at_most)
  local given = replacement
  if type(given) == "function" then
    replacement = function(...) return pcall(given, ...) end
  elseif type(given) == "table" then
    replacement = function(key) return pcall(look_up, given, key) end
  end
  local result, count_or_error = gsub(text, pattern, replacement, at_most)
  if not result then error(count_or_error, 0) end
  return result, count_or_error
end

-- The rest --------------------------------------------------------------------------------------

function globals.loadstring()
  return nil, "scripts cannot load code"
end
globals.load = globals.loadstring

-- The collector's settings would outlast the script.
function globals.collectgarbage(option)
  if option == nil or option == "collect" or option == "count" then return collectgarbage(option) end
  return 0
end

for _, name in ipairs(LIBRARIES) do
  globals[name] = read_only(_G[name])
end
globals.server = globals.redis
globals._G = read_only(globals, read_only({}))
getmetatable("").__metatable = read_only({ __index = globals.string })

setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

return globals._G, function(script, keys, args, call)
  globals.KEYS, globals.ARGV, redis.call = keys, args, call
  return xpcall(script, describe)
end
