-- The sandbox in which scripts run: builtins that know protected tables, and the call from the server into a script.
-- It is given what the server provides; what scripts see are proxies without a field of their own, so that nothing of
-- what one script does to them reaches the next one.

local host, libraries = ...

-- Lua's own globals. A script may ask for the environment of any function that it can name or that has called it, so no
-- function here has them for its own: from the next line on it is the table that scripts see. What is needed of them
-- later on stands in locals.
local builtins = getfenv(0)
local shown = {}
setfenv(1, shown)

local error, type, tostring, next, rawset, rawget =
  builtins.error, builtins.type, builtins.tostring, builtins.next, builtins.rawset, builtins.rawget
local real_pcall, real_xpcall, real_pairs, real_setmetatable =
  builtins.pcall, builtins.xpcall, builtins.pairs, builtins.setmetatable
local real_load, real_loadstring = builtins.load, builtins.loadstring
local resume = builtins.coroutine.resume
local untangle, raised_at, set_target = host.untangle, host.raised_at, host.set_target

-- `doomed` is the error that ends the running script, whatever the script does to catch it.
local doomed = nil

local READ_ONLY = "Attempt to modify a readonly table"

-- What scripts see of a table, and the other way round.
local reals = {}

local function refuse_change()
  error(READ_ONLY, 2)
end

local function show(proxy, real)
  reals[proxy] = real
  set_target(proxy, real)
end

local function protect(real, shown_metatable, proxy)
  proxy = proxy or {}
  show(proxy, real)
  return real_setmetatable(proxy, { __newindex = refuse_change, __metatable = shown_metatable or false })
end

-- An error as the script may see it. What the server raises is wrapped; what is to end the script stays so.
local function plain(e)
  if doomed then
    error(doomed, 0)
  end
  if type(e) == "userdata" then
    e = untangle(e)
  end
  return e
end

local function caught_by_pcall(e)
  e = plain(e)
  -- Errors of commands are tables since 7.0; pcall goes on giving their text.
  if type(e) == "table" then
    local text = e.err
    if type(text) == "string" or type(text) == "number" then
      e = text
    end
  end
  return e
end

local function after_xpcall(ok, ...)
  if doomed then
    error(doomed, 0)
  end
  return ok, ...
end

local function after_resume(ok, ...)
  if ok then
    return true, ...
  end
  return false, plain((...))
end

local function after_load(chunk, ...)
  if doomed then
    error(doomed, 0)
  end
  if chunk then
    return chunk
  end
  return nil, plain((...))
end

local function type_error(place, name, wanted, value)
  local got = value == nil and "no value" or type(value)
  error("bad argument #" .. place .. " to '" .. name .. "' (" .. wanted .. " expected, got " .. got .. ")", 3)
end

local globals = {}

globals.pcall = host.make_pcall(caught_by_pcall)

function globals.xpcall(f, handler)
  return after_xpcall(real_xpcall(f, function(e)
    return handler(plain(e))
  end))
end

globals.next = host.make_next(next, reals)
globals.pairs = host.make_pairs((real_pairs({})), reals, globals.next)
globals.getmetatable = host.make_getmetatable(builtins.getmetatable, reals)

function globals.rawset(t, key, value)
  if type(t) ~= "table" then
    type_error(1, "rawset", "table", t)
  end
  if reals[t] then
    error(READ_ONLY, 2)
  end
  if key == nil then
    error("table index is nil", 2)
  end
  if key ~= key then
    error("table index is NaN", 2)
  end
  return rawset(t, key, value)
end

function globals.rawget(t, key)
  if type(t) ~= "table" then
    type_error(1, "rawget", "table", t)
  end
  return rawget(reals[t] or t, key)
end

function globals.setmetatable(t, metatable)
  if type(t) ~= "table" then
    type_error(1, "setmetatable", "table", t)
  end
  if metatable ~= nil and type(metatable) ~= "table" then
    error("bad argument #2 to 'setmetatable' (nil or table expected)", 2)
  end
  if reals[t] then
    error(READ_ONLY, 2)
  end
  -- Called by pcall it refuses without naming this place.
  local ok, text = real_pcall(real_setmetatable, t, metatable)
  if not ok then
    error(text, 2)
  end
  return t
end

globals.getfenv, globals.setfenv = host.getfenv, host.setfenv

function globals.loadstring(text, name)
  if type(text) == "number" then
    text = tostring(text)
  end
  if type(text) ~= "string" then
    type_error(1, "loadstring", "string", text)
  end
  return real_loadstring(text, name or text)
end

function globals.load(reader, name)
  if type(reader) ~= "function" then
    type_error(1, "load", "function", reader)
  end
  return after_load(real_load(reader, name))
end

for _, name in real_pairs({
  "tostring", "assert", "tonumber", "rawequal", "collectgarbage", "type", "select",
  "unpack", "gcinfo", "ipairs", "error", "_VERSION",
}) do
  globals[name] = builtins[name]
end

local function copy(from)
  local to = {}
  for key, value in real_pairs(from) do
    to[key] = value
  end
  return to
end

local strings = copy(builtins.string)
local routines = copy(builtins.coroutine)

function routines.resume(...)
  return after_resume(resume(...))
end

local maths = copy(builtins.math)
maths.random, maths.randomseed = host.math.random, host.math.randomseed

-- table.insert writes past metatables.
local tables = copy(builtins.table)
tables.insert = host.make_insert(tables.insert, reals, READ_ONLY)

globals.string = protect(strings)
globals.table = protect(tables)
globals.math = protect(maths)
globals.coroutine = protect(routines)
globals.os = protect({ clock = builtins.os.clock })
for name, library in real_pairs(libraries) do
  globals[name] = protect(library)
end
-- Valkey's name for the API, which its scripts and function libraries may use.
globals.server = globals.redis

-- Strings find their methods here; the table behind them is out of reach.
local of_strings = builtins.getmetatable("")
of_strings.__index = strings
of_strings.__metatable = protect({ __index = globals.string })

local function missing_global(_, name)
  if type(name) ~= "string" and type(name) ~= "number" then
    error("Second argument to luaProtectedTableError must be a string or number", 2)
  end
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

real_setmetatable(globals, { __index = missing_global })
protect(globals, protect({ __index = missing_global }), shown)
globals._G = shown

-- Nothing is left of the rest, should anybody find a way there after all.
for _, library in real_pairs({ builtins.os, builtins }) do
  for name in real_pairs(library) do
    library[name] = nil
  end
end

-- While a library is loaded there is nothing but what registers functions.
local loading = nil
if host.registering then
  real_setmetatable(host.registering, { __index = missing_global })
  local api = protect(host.registering)
  loading = real_setmetatable({ redis = api, server = api }, { __index = missing_global })
end

-- Running.

local function on_error(e)
  if type(e) == "userdata" then
    e = untangle(e)
  end
  if type(e) ~= "table" then
    e = { err = "ERR " .. tostring(e) }
  end
  local source, line = raised_at()
  if source then
    e.source, e.line = source, line
  end
  return e
end

local functions = {}

local sandbox = {}

-- The server calls functions by itself: KEYS and ARGV are globals to EVAL and arguments to FCALL.
sandbox.environment = shown
sandbox.globals = globals
sandbox.functions = functions
sandbox.on_error = on_error
sandbox.array_metatable = protect({ __is_cjson_array = true })

function sandbox.define(name, f)
  functions[name] = f
end

function sandbox.forget(name)
  functions[name] = nil
end

-- Runs a library's code, which registers functions. Gives nothing or the error.
function sandbox.load(chunk)
  doomed = nil
  show(shown, loading)
  local ok, e = real_pcall(chunk)
  show(shown, globals)
  doomed = nil
  if ok then
    return nil
  end
  if type(e) == "userdata" then
    e = untangle(e)
  end
  if type(e) ~= "table" then
    e = { err = "ERR " .. tostring(e) }
  end
  return e
end

-- From now on nothing is caught: the script ends with this error. Nothing: the next script begins.
function sandbox.doom(e)
  doomed = e
end

return sandbox
