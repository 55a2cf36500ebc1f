//! Tests of the analysis, with sources that it must accept and sources that it must not.

use super::*;
use crate::Kind;
use crate::interpreter::Interpreter;

/// Every command has one key, its first argument.
const CHECK: CallCheck = |site| site.is_key.get(1) == Some(&true);

fn compile(source: &str) -> Vec<u8> {
    let lua = mlua::Lua::new();
    let function = lua.load(source).into_function();
    function.expect(source).dump(false)
}

fn script(source: &str) -> Properties {
    of_script(&compile(source), CHECK)
}

fn confined(source: &str) -> bool {
    script(source).scope == Scope::Declared
}

/// Analyzes a library with this top level, and a `function(k, a)` for each body.
fn functions<const N: usize>(top: &str, bodies: [&str; N]) -> [Properties; N] {
    let names: [String; N] = std::array::from_fn(|at| format!("f{at}"));
    let mut code = top.to_owned();
    for (name, body) in names.iter().zip(bodies) {
        code += &format!("\nredis.register_function('{name}', function(k, a) {body} end)");
    }
    let mut interpreter = Interpreter::new(Kind::Functions, 0).unwrap();
    let loaded = interpreter.load(code.as_bytes(), false);
    loaded.map_err(String::from_utf8).expect(&code);
    let names = names.each_ref().map(String::as_str);
    let results = interpreter.analyze(code.as_bytes(), &names, Some(CHECK));
    results.try_into().unwrap()
}

/// The top level of a library, with constants, helpers and state.
const TOP: &str = "
    local PREFIX, LIMITS, log = 'app' .. ':', {free = 10, paid = 100}, redis.log
    local PLANS = {default = {limit = 1, tags = {'a'}}}
    for i = 1, 3 do PLANS['plan' .. i] = {limit = i, tags = {}} end
    local function contains(list, item) for _, it in ipairs(list) do if it == item then return true end end end
    local function plan(name) return PLANS[name] or PLANS.default end
    local function get(key) return redis.call('get', key) end
    local function name(key, part) return key .. ':' .. part end
    local function factorial(n) return n < 2 and 1 or n * factorial(n - 1) end
    local M = {}
    function M.incr(key) return redis.call('incr', key) end
    function M:twice(keys) self.incr(keys[1]) return M.incr(keys[1]) end
    local count, cache = 0, {}";

#[test]
fn common_scripts_are_confined() {
    for source in [
        "return 1",
        "for i=1,ARGV[1] do end",
        "redis.call('set',KEYS[1],ARGV[1]) return redis.call('strlen',KEYS[1])",
        "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.pcall('del',KEYS[1]) else return 0 end",
        "local key, limit = KEYS[1], tonumber(ARGV[1]) or 10
             local count = server.call('incr', key)
             if count == 1 then redis.call('expire', key, 60) end
             return count <= limit and {1, count} or redis.error_reply('limit')",
        "for i = 1, #KEYS do redis.call('hset', KEYS[i], unpack(ARGV)) end",
        "local all = {} for _, key in ipairs(KEYS) do all[#all + 1] = redis.call('get', key) end return all",
        "local call, key, sum = redis.call, KEYS[1], 0
             local function add(n) sum = sum + call('incr', key) if n > 0 then add(n - 1) end end
             add(3) return sum",
        "for field, value in pairs(cjson.decode(ARGV[1])) do redis.call('hset', KEYS[1], field:upper(), value) end",
        "local function get(key) return redis.call('get', key) end return get(KEYS[1]) .. get(KEYS[2])",
        "local function first(keys) return keys[1] end return redis.call('get', first(KEYS))",
        "local key = KEYS[1] return pcall(function() return redis.call('get', key) end)",
        "return redis.call('set', KEYS[1], KEYS[1] .. table.concat(KEYS))",
        "local command = 'get' return redis.call(command, KEYS[#KEYS])",
    ] {
        assert!(confined(source), "{source}");
    }
}

#[test]
fn a_script_that_can_reach_another_key_is_not_confined() {
    for source in [
        "redis.call('get', 'other')",
        "redis.call('get', ARGV[33])",
        "redis.call('get', ARGV[1.5])",
        "redis.call('get', ARGV[#ARGV])",
        "redis.call('get', ARGV[ARGV[1] and 1 or 2])",
        "redis.call('get', '{count}:' .. KEYS[1])",
        "redis.call('get', tostring(ARGV[1]) .. KEYS[1])",
        "ARGV[1] = 'other' redis.call('get', ARGV[1])",
        "table.remove(ARGV, 1) redis.call('get', ARGV[1])",
        "local all = KEYS[1] and ARGV or {} all[1] = 'other' redis.call('get', ARGV[1])",
        "local p = ARGV[1] local function set() p = 'other' end set() redis.call('get', p)",
        "redis.call('get', (KEYS[9] or '') .. 'x')",
        "redis.call('get', string.format('{a}:%s', KEYS[1]))",
        "redis.call('get', string.format('%.1s:%s', KEYS[1], KEYS[1]))",
        "redis.call('get', string.format('%s:%s', '{a}', KEYS[1]))",
        "redis.call('get', string.format('%%s', KEYS[1]))",
        "redis.call('get', string.format('%s', '\\0' .. KEYS[1]))",
        "redis.call('get', string.rep('%s', KEYS[1]))",
        "local string = {format = function() return 'x' end} redis.call('get', string.format('%s', KEYS[1]))",
        "redis.call('get', (KEYS[1] .. 'x'):sub(2))",
        "redis.call('get', KEYS[1] .. setmetatable({}, {__concat = function() return 'other' end}))",
        "local function get(key) redis.call('get', key) end get(KEYS[1]) get('other')",
        "local function get(key) redis.call('get', key) end get(KEYS[1]) pcall(get, 'other')",
        "local function get(key) redis.call('get', key) end (ARGV[1] and get or type)('other')",
        "local function get(key) redis.call('get', key) end for _ in get, 'other' do end",
        "local function get(_, key) redis.call('get', key) end return setmetatable({}, {__index = get}).other",
        "local function name(key) if ARGV[1] then return key end return 'other' end redis.call('get', name(KEYS[1]))",
        "local function change(keys) keys[1] = 'other' end change(KEYS) redis.call('get', KEYS[1])",
        "local function change(...) (...)[1] = 'other' end change(KEYS) redis.call('get', KEYS[1])",
        "local function both() return 1, KEYS end local _, keys = both() keys[1] = 'other' redis.call('get', KEYS[1])",
        "local function keys() return KEYS end local all = {keys()} all[1][1] = 'other' redis.call('get', KEYS[1])",
        "local function get(...) local a = {KEYS[1], KEYS[1], KEYS[1], KEYS[1]} redis.call('get', ...) end get('other')",
        "local function make() return function() redis.call('get', 'other') end end select(2, pcall(make))()",
        "redis.call('get', KEYS[1] or 'other')",
        "redis.call(ARGV[1], KEYS[1])",
        "redis.call(unpack(ARGV))",
        "redis.call('get', unpack(ARGV))",
        "KEYS[1] = 'other' redis.call('get', KEYS[1])",
        "local keys = KEYS table.insert(keys, 1, 'other') redis.call('get', KEYS[1])",
        "setmetatable(KEYS, {__index = ARGV}) redis.call('get', KEYS[9])",
        "local _, keys = ipairs(KEYS) keys[1] = 'other' redis.call('get', KEYS[1])",
        "local all = {ipairs(KEYS)} all[2][1] = 'other' redis.call('get', KEYS[1])",
        "local key = KEYS[1] for i = 1, 2 do redis.call('get', key) key = 'other' end",
        "for _, key in ipairs(KEYS) do key = 'other' redis.call('get', key) end",
        "for _, key in ipairs(ARGV) do redis.call('get', key) end",
        "local keys = ARGV[1] and ARGV or KEYS redis.call('get', keys[1])",
        "local key = KEYS[1] local function set() key = 'other' end set() redis.call('get', key)",
        "local key local function set() key = 'other' end key = KEYS[1] set() redis.call('get', key)",
        "local key = KEYS[1] local function get() redis.call('get', key) end key = 'other' get()",
        "local key, get = KEYS[1]
             if ARGV[1] then get = function() redis.call('get', key) end else key = 'x' end
             key = 'other' get()",
        "local key, get = KEYS[1]
         if ARGV[1] then get = function() redis.call('get', key) end else key = 'x' end
         local function set() key = 'other' end set() get()",
        "local key, get = KEYS[1]
         if ARGV[1] then key = 'x' else get = function() redis.call('get', key) end end
         local function set() key = 'other' end set() get()",
        "local call local function get() call('get', 'other') end call = redis.call get()",
        "local function get(key) redis.call('get', key) end get('other')",
        "(function() return redis end)().call('get', 'other')",
        "local api = {redis.call} api[1]('get', 'other')",
        "pcall(redis.call, 'get', 'other')",
        "redis['ca' .. 'll']('get', 'other')",
        "redis:call('other')",
        "_G.redis.call('get', 'other')",
        "getfenv(1).redis.call('get', 'other')",
        "loadstring(ARGV[1])()",
    ] {
        assert_eq!(script(source).scope, Scope::Any, "{source}");
    }
}

#[test]
fn the_analysis_of_a_huge_script_gives_up() {
    let call = "redis.call('get', KEYS[1]) ";
    assert!(confined(&call.repeat(100)));
    assert!(!confined(&call.repeat(100_000)));
}

#[test]
fn truncated_bytecode_is_rejected() {
    let dump = compile("local function f(a) return a .. 'x', 1.5, true end return f");
    assert!(bytecode::parse(&dump).is_some());
    assert!((0..dump.len()).all(|length| bytecode::parse(&dump[..length]).is_none()));
}

#[test]
fn a_script_may_append_to_its_keys() {
    for source in [
        "local k = KEYS[1] .. ':' .. ARGV[1] redis.call('incr', k)",
        "local base = KEYS[1] .. ':' redis.call('get', KEYS[1]) redis.call('get', base .. 1)",
        "local k = KEYS[1] if ARGV[1] then k = k .. ARGV[1] end redis.call('get', k)",
        "for _, key in ipairs(KEYS) do redis.call('get', key .. ':count') end",
        "redis.call('set', 'lock:' .. KEYS[1], ARGV[1]) table.remove(ARGV)",
    ] {
        let found = script(source);
        assert_eq!(
            (found.scope, found.tagged_arguments),
            (Scope::Tagged, 0),
            "{source}"
        );
    }
}

#[test]
fn a_script_may_take_a_key_prefix_from_its_arguments() {
    for (source, arguments) in [
        (
            "redis.call('set', ARGV[2] .. 'x', ARGV[1], unpack(ARGV))",
            0b10,
        ),
        ("redis.call('get', ARGV[32])", 1 << 31),
        (
            "redis.call('get', string.format('%s:%d', ARGV[2], 7))",
            0b10,
        ),
        (
            "redis.call('get', ('rate:%s:%s'):format(KEYS[1], ARGV[1]))",
            0,
        ),
        ("redis.call('get', ARGV[1] or ARGV[3] or KEYS[1])", 0b101),
        (
            "local function add(p, id) redis.call('set', p .. ':' .. id, ARGV[1]) end add(ARGV[3], 7)",
            0b100,
        ),
    ] {
        let found = script(source);
        assert_eq!(
            (found.scope, found.tagged_arguments),
            (Scope::Tagged, arguments),
            "{source}"
        );
    }
}

#[test]
fn only_loops_over_tables_or_few_numbers_are_bounded() {
    for source in [
        "if ARGV[1] then return 1 else return redis.call('get', KEYS[1]) end",
        "for i = 1, #KEYS do if ARGV[i] then redis.call('get', KEYS[i]) end end",
        "for _, key in ipairs(KEYS) do if key == 'x' then break end end",
        "for _ in pairs(redis.call('smembers', KEYS[1])) do for i = 1, 3 do end end",
        "for i = 1, #ARGV, 2 do end",
        "local function f(n) return n + 1 end local function g() return f(f(1)) end return g()",
    ] {
        assert!(!script(source).may_loop, "{source}");
    }
    for source in [
        "while true do end",
        "repeat local x = 1 until ARGV[1]",
        "for i = 1, ARGV[1] do end",
        "for i = -1e15, #KEYS do end",
        "for i = 1, #KEYS, 1e-15 do end",
        "local n = #KEYS if ARGV[1] then n = 1e15 end for i = 1, n do end",
        "for i = 1, 1e9 do end",
        "for _ in type, KEYS do end",
        "for _ in ipairs(KEYS) do while ARGV[1] do end end",
        "local function f() return f() end f()",
        "local function f(g) return g(g) end f(f)",
        "local t = {} t.f = function() return t.f() end t.f()",
        "string.gsub(ARGV[1], '.', function() end)",
    ] {
        assert!(script(source).may_loop, "{source}");
    }
}

#[test]
fn the_keys_of_a_function_are_its_first_parameter() {
    for (body, scope, may_loop) in [
        (
            "redis.call('set', k[1], a[1]) return redis.call('strlen', k[1])",
            Scope::Declared,
            false,
        ),
        (
            "return get(k[1]) .. plan(a[1]).limit",
            Scope::Declared,
            false,
        ),
        ("return M:twice(k)", Scope::Declared, false),
        ("return get(k[factorial(3)])", Scope::Declared, true),
        ("return get(name(k[1], a[1]))", Scope::Tagged, false),
        ("return get(name(PREFIX, k[1]))", Scope::Any, false),
        ("return get(a[1])", Scope::Tagged, false),
        ("return M:twice(a)", Scope::Tagged, false),
        ("k[1] = 'other' return get(k[1])", Scope::Any, false),
        ("return M[a[1]]('other')", Scope::Any, true),
    ] {
        let [found] = functions(TOP, [body]);
        assert_eq!((found.scope, found.may_loop), (scope, may_loop), "{body}");
    }
}

#[test]
fn a_function_that_only_reads_constants_is_stateless_beside_one_with_state() {
    let writer = "count = count + LIMITS.free cache[a[1]] = plan(a[1]).limit";
    for body in [
        "log(0, PREFIX) return LIMITS[a[1]] or 0",
        "return contains(plan(a[1]).tags, a[2])",
        "local all = {} for name, it in pairs(PLANS) do all[name .. ''] = it.limit + #it.tags end return all",
        "return {cjson.encode(PLANS), table.concat(PLANS.default.tags), unpack(PLANS.default.tags)}",
        "local n = 0 local function add() n = n + factorial(3) end add() return n",
        "table.sort(k) return M.incr(k[1]) + LIMITS.free",
        "return LIMITS",
    ] {
        let found = functions(TOP, [writer, body]).map(|it| it.is_stateful);
        assert_eq!(found, [true, false], "{body}");
    }
}

#[test]
fn the_writer_and_the_readers_of_state_are_stateful() {
    let limit = "return plan(a[1]).limit";
    for (top, writer, reader) in [
        ("", "count = count + 1", "return count"),
        ("", "pcall(function() count = 1 end)", "return count"),
        ("", "table.insert(cache, 1)", "return #cache"),
        ("", "rawset(cache, 1, 1)", "return #cache"),
        ("", "error(cache)", "return cache.line"),
        (
            "",
            "local t = a[1] and cache or k t.x = 1",
            "return cache.x",
        ),
        ("", "local t = {cache} t[1].x = 1", "return cache.x"),
        (
            "",
            "local t local function set() t.x = 1 end t = cache set()",
            "return cache.x",
        ),
        (
            "",
            "local _ = setmetatable({}, {__add = function(_, t) t.x = 1 end}) + cache",
            "return cache.x",
        ),
        ("", "plan(a[1]).limit = 0", limit),
        ("", "select(2, pcall(plan, a[1])).limit = 0", limit),
        ("", "for _, it in pairs(PLANS) do it.limit = 0 end", limit),
        ("", "select(2, next(PLANS)).limit = 0", limit),
        ("", "get = type", "return get(k[1])"),
        ("", "M.incr = type", "return M:twice(k)"),
        ("local alias = cache", "alias.x = 1", "return cache.x"),
        (
            "local alias = cache",
            "alias.x = 1 alias = nil",
            "return cache.x",
        ),
        (
            "local set = {[cache] = true}",
            "next(set).x = 1",
            "return cache.x",
        ),
        (
            "local ops = {function() cache.x = 1 end}",
            "ops[1]()",
            "return cache.x",
        ),
        (
            "local function make() local n = 0 return function() n = n + 1 end, function() return n end end local add, read = make()",
            "add()",
            "return read()",
        ),
        (
            "local letters = ('abc'):gmatch('.')",
            "letters()",
            "return letters()",
        ),
        // The call of a replaced helper, which is analyzed before the replacement is.
        (
            "function M.use() end",
            "M.use(LIMITS) M.use = function(t) t.free = 0 end",
            "return LIMITS.free",
        ),
        (
            "function M.use() end local function run() M.use(LIMITS) end",
            "M.use = function(t) t.free = 0 end run = run run()",
            "return LIMITS.free",
        ),
        (
            "function M.use() end local ops = {function() M.use(LIMITS) end} local function swap() M.use = function(t) t.free = 0 end end",
            "pcall(swap) ops.x = 1 ops[1]()",
            "return LIMITS.free",
        ),
        // The analysis of the writer gives up.
        (
            "",
            "local key = k[1] local function f() key = 1 end f() cache.x = 1",
            "return cache.x",
        ),
    ] {
        let found = functions(&format!("{TOP} {top}"), [reader, writer, "return PREFIX"]);
        assert_eq!(found[..2], [Properties::STATEFUL; 2], "{writer}");
        assert!(!found[2].is_stateful, "{writer}");
    }
}

#[test]
fn reflection_makes_the_whole_library_stateful() {
    for body in [
        "setfenv(get, {})",
        "_G['set' .. 'fenv'](get, {})",
        "loadstring(a[1])(get)",
    ] {
        assert_eq!(
            functions(TOP, [body, "return get(k[1])"]),
            [Properties::STATEFUL; 2],
            "{body}"
        );
    }
}

#[test]
fn the_analysis_of_a_huge_library_gives_up() {
    let top = |count: usize| format!("local list for i = 1, {count} do list = {{list}} end");
    let read = |count| functions(&top(count), ["return #list"])[0].is_stateful;
    assert!(!read(10_000));
    assert!(read(200_000));
}
