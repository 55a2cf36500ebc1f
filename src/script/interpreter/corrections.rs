//! What build.rs corrects in Lua 5.1.5: each test says what the answer is in a case that the stock interpreter fails.

use super::tests::{Echo, run, run_on};
use super::{Interpreter, Kind};

#[test]
fn the_name_of_a_chunk_outlives_collections_while_it_is_parsed() {
    // Lua keeps the name only up to the zero byte, which is another string than the one in hand.
    let code = r#"
        local line = 0
        local function read()
            line = line + 1
            collectgarbage()
            for i = 1, 50 do local _ = string.rep('=chunk', i) .. line end
            if line < 150 then return 'local a' .. line .. ' = ' .. line .. '\n' end
            if line == 150 then return 'error("here")' end
        end
        local chunk = load(read, '=chu' .. string.rep('n', 3) .. 'k\0rest')
        collectgarbage()
        return {select(2, pcall(chunk))}"#;
    assert_eq!(run(code), "*1\r\n$17\r\nchunnnk:150: here\r\n");
}

#[test]
fn unpack_refuses_ranges_that_no_stack_holds() {
    let lowest = "-2147483648";
    for (from, to) in [(lowest, "2147483647"), ("0", "2147483647"), (lowest, "-1")] {
        assert_eq!(
            run(&format!(
                "return {{select(2, pcall(unpack, {{1, 2}}, {from}, {to}))}}"
            )),
            "*1\r\n$26\r\ntoo many results to unpack\r\n",
            "from {from} to {to}"
        );
    }
    assert_eq!(
        run("return select('#', unpack({}, 2147483647, 2147483647))"),
        ":1\r\n"
    );
    assert_eq!(run("return {unpack({1, 2, 3}, 2)}"), "*2\r\n:2\r\n:3\r\n");
}

#[test]
fn patterns_are_matched_to_a_depth_that_the_stack_holds() {
    let find = |item: &str, times: usize| {
        run(&format!(
            "return {{select(2, pcall(string.find, string.rep('a', {times}), string.rep('{item}', {times})))}}"
        ))
    };
    assert_eq!(find("a?", 2000), "*2\r\n:1\r\n:2000\r\n");
    for item in ["a?", "a*", "a-"] {
        assert_eq!(
            find(item, 200_000),
            "*1\r\n$19\r\npattern too complex\r\n",
            "{item}"
        );
    }
    for call in ["gsub(s, p, '')", "match(s, p)", "gmatch(s, p)()"] {
        let code = format!(
            "local s, p = string.rep('a', 2e5), string.rep('a?', 2e5) return string.{call}"
        );
        assert!(run(&code).contains("pattern too complex"), "{call}");
    }
}

#[test]
fn calls_within_calls_leave_room_for_what_is_called_last() {
    // As deep as Lua lets functions in C call each other, each with a buffer on the stack; then what takes most of it.
    let code = r#"
        local deep, level, found = {}, 0, {}
        for i = 1, 900 do deep = {deep} end
        local function again()
            level = level + 1
            if level < 190 then return (string.gsub('a', 'a', again)) end
            found[1] = #cjson.encode(deep)
            found[2] = select(2, pcall(string.find, string.rep('a', 1e5), string.rep('a*', 1e5)))
            found[3] = #redis.call('get', 'x')
            return 'b'
        end
        again()
        return found"#;
    // What a thread has, and more without optimisation, which makes the same calls take several times as much.
    let stack = if cfg!(debug_assertions) { 8 } else { 2 } << 20;
    let thread = std::thread::Builder::new().stack_size(stack);
    let said = thread.spawn(|| run(code)).unwrap().join().unwrap();
    assert_eq!(said, "*3\r\n:1802\r\n$19\r\npattern too complex\r\n:5\r\n");
}

#[test]
fn the_brackets_of_a_long_string_may_be_wide() {
    assert_eq!(
        run(
            "local s = string.rep('=', 1e5) return loadstring('return [' .. s .. '[x]' .. s .. ']')()"
        ),
        "$1\r\nx\r\n"
    );
}

#[test]
fn bytecode_is_read_as_text() {
    let refused = "unexpected symbol near 'char(27)'\r\n";
    assert!(run("return select(2, loadstring(string.dump(function() end)))").ends_with(refused));
    let by_parts = "local code = string.dump(function() end)
        return select(2, load(function() local part = code code = nil return part end))";
    assert!(run(by_parts).ends_with(refused));
}

#[test]
fn all_bytes_of_a_name_count_for_its_place_in_a_table() {
    // The order is Redis's: 7.2.4 gives the same.
    let order = |name: &str| {
        run(&format!(
            "local t, order = {{}}, {{}}
             for i = 1, 12 do t[{name}] = i end
             for _, i in pairs(t) do order[#order + 1] = i end
             return table.concat(order, ',')"
        ))
    };
    assert_eq!(
        order("'field' .. i"),
        "$26\r\n12,11,9,2,1,7,8,10,6,3,5,4\r\n"
    );
    assert_eq!(
        order("string.rep('k', 40) .. i .. string.rep('z', 40)"),
        "$26\r\n6,2,5,11,3,4,8,12,7,1,9,10\r\n"
    );
}

#[test]
fn long_strings_are_the_same_string_when_their_bytes_are() {
    let code = "local t = {}
        for _, length in ipairs({511, 512, 513, 544, 545, 4096, 100001}) do
            local s = string.rep('ab', length):sub(1, length)
            t[s] = length
            t[s .. 'c'] = 0
            if t['a' .. s:sub(2)] ~= length then return length end
        end
        return 'all'";
    assert_eq!(run(code), "$3\r\nall\r\n");
}

#[test]
fn integers_convert_to_and_from_strings_as_the_c_library_does_it() {
    let code = "for power = 0, 17 do
            for _, n in ipairs({10 ^ power - 1, 10 ^ power, 10 ^ power + 0.5, -10 ^ power, 7 * 10 ^ power}) do
                local text = string.format('%.14g', n)
                if tostring(n) ~= text or n .. '' ~= text then return text end
                local digits = string.format('%.0f', n)
                if tonumber(digits) ~= tonumber(digits .. '.0') then return digits end
            end
        end
        return {tonumber('007'), tonumber('0x10'), tonumber('12 '), tostring(tonumber('12a'))}";
    assert_eq!(run(code), "*4\r\n:7\r\n:16\r\n:12\r\n$3\r\nnil\r\n");
}

#[test]
fn reads_through_a_proxy_reach_its_table_and_its_metamethods_after_collections() {
    let code = r#"
        collectgarbage()
        local heir = setmetatable({own = 1}, {__index = math})
        local is_missing = not pcall(function() return undefined end)
        return {heir.own, heir.floor(2.5), _G.bit.bor(1, 2), math.undefined == nil and is_missing and 4}"#;
    assert_eq!(run(code), "*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n");
}

#[test]
fn modulo_and_unsigned_formats_do_not_depend_on_the_architecture() {
    assert_eq!(run("return tostring(1 % 0.1)"), "$1\r\n0\r\n");
    let hex = run("return string.format('%x', -2)");
    assert_eq!(hex, "$16\r\nfffffffffffffffe\r\n");
}

#[test]
fn garbage_does_not_exhaust_a_limited_heap() {
    let mut lua = Interpreter::new(Kind::Eval, 8 << 20).unwrap();
    let code =
        "local text = string.rep('x', 1e6) for i = 1, 100 do local longer = text .. i end return 1";
    assert_eq!(run_on(&mut lua, &mut Echo::default(), code), ":1\r\n");
}
