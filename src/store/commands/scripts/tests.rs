//! Tests the sandbox of Lua scripts, their budgets of steps and memory, and that all replicas get equal
//! results. `transcripts/scripts.txt` has the replies of Redis.
//!
//! `V3` is feature level 3, and `V4` is 4. In expected replies, `:1` is an integer, `"a"` a string,
//! `[...]` an array, and `-ERR` an error.

use super::cache::SCRIPTS_MAX;
use super::sha1;
use crate::tests::fences::{catalog, store_of};
use crate::tests::support::{OPTIONS, call, command, entry_after, store_at};
use crate::tests::transactions::{restore, snapshot};
use crate::{Replies, Store};
use quorate_core::base::Stamp;
use quorate_core::base::hex::to_hex;
use quorate_core::base::level::{V3, V4, V6};

pub(super) const NOW: Stamp = Stamp(1_795_000_000_123);

fn owned(argv: &[&str]) -> Vec<Vec<u8>> {
    argv.iter().map(|word| word.as_bytes().to_vec()).collect()
}

pub(super) fn ask(store: &mut Store, argv: &[&str]) -> String {
    call(store, NOW, 0, &owned(argv))
}

/// Runs a script in a new store at feature level 4, and returns its reply.
pub(super) fn eval(script: &str) -> String {
    eval_at(V4, script)
}

fn eval_at(level: u64, script: &str) -> String {
    ask(&mut store_at(level), &["EVAL", script, "0"])
}

pub(super) fn batch(commands: &[&[&str]]) -> Vec<u8> {
    let mut body = Vec::new();
    commands.iter().for_each(|argv| _ = command(&mut body, 0, &owned(argv)));
    body
}

#[test]
fn the_sandbox_has_exactly_these_globals() {
    let names = "local t = {} for name in pairs(_G) do t[#t + 1] = name end table.sort(t) return table.concat(t, ' ')";
    assert_eq!(
        eval(names),
        "\"ARGV KEYS _G _VERSION assert cjson collectgarbage coroutine error getmetatable ipairs math next pairs pcall rawequal \
         rawget rawset redis select setmetatable string table tonumber tostring type unpack xpcall\""
    );
    assert_eq!(eval("return {string.dump == nil, ('').gfind == nil}"), "[:1 :1]");
    assert!(eval("\x1bLuaQ").starts_with("-ERR Error compiling"));
    let mut store = Store::new(OPTIONS);
    ask(&mut store, &["EVAL", "string.kept = 1 rawset(_G, 'kept', 1)", "0"]);
    assert_eq!(ask(&mut store, &["EVAL", "return string.kept or rawget(_G, 'kept')", "0"]), "nil");
}

#[test]
fn the_native_gsub_gives_the_results_of_that_of_the_sandbox() {
    let patterns =
        ["", "%a+", "^a", "a-", "(%a)(%d?)", "()b", "%b()", "x*", "$", "%f[%w]%w", "(", "[a", "(a)%1"];
    let replacements = [
        "''",
        "'<%0|%1%%%x%'",
        "'%2'",
        "{a = 1.5, b = false, ab = 'x', [2] = 'two'}",
        "{a = {}}",
        "string.upper",
        "function(...) return select('#', ...) > 1 and table.concat({...}, ',') or nil end",
        "function() error('thrown', 0) end",
    ];
    for (pattern, replacement) in patterns.into_iter().flat_map(|it| replacements.map(|other| (it, other))) {
        let script = format!(
            "local all = {{}} for _, text in ipairs({{'', 'aab1 (b) ab', 'b\\0aa'}}) do
                local ok, result, count = pcall(string.gsub, text, '{pattern}', {replacement})
                all[#all + 1] = {{tostring(ok), result, count}}
            end return all"
        );
        assert_eq!(eval_at(V6, &script), eval_at(V4, &script), "{pattern} {replacement}");
    }
    for costly in ["('a'):rep(1e5):gsub('a*b', '')", "('a'):rep(1e5):gsub('.', ('x'):rep(1e4))"] {
        assert!(eval_at(V6, &format!("return pcall(function() return {costly} end)")).contains("exceeded"));
    }
}

#[test]
fn no_address_shows() {
    let names = "local t = {} return {tostring(t), tostring(type), tostring(t), tostring(cjson.null), collectgarbage('count')}";
    assert_eq!(eval(names), "[\"table: 1\" \"function: 2\" \"table: 1\" \"userdata: (nil)\" :0]");
    for script in [
        "local t = {} t[t] = 1",
        "local t, x = {} t[type], x = 1, 2",
        "return {[coroutine.create(function() end)] = 1}",
        "rawset({}, {}, 1)",
        "local t = {} t[1 .. 2 and t] = 1",
        "(function(...) local t = {} t[...] = 1 end)({})",
        "local t = {} --[==[ ]] ]==] t [ t ] --x\r= 1",
        "local s, t = '\\\\', {} --[= \n t[t] = 1 --]=]",
        "local t = {} if 1e+1 then repeat t.a = {a = {}, (function() t[t] = 1 end)()} until 1 end",
    ] {
        assert!(eval(script).contains("cannot be a table key"), "{script}: {}", eval(script));
    }
    assert!(eval("local __quorate_key = type").contains("reserved"));
    assert!(eval("return 'a' .\0 'b'").contains("zero byte"));
}

#[test]
fn powers_keep_their_precedence() {
    let script = "local t = {[2^1] = 3} return {-2^2, 2^3^2, 2^-1 * 4, t[2]^2 .. '', '2'^2, math.log10(1000), math.pow(10, 2)}";
    assert_eq!(eval(script), "[:-4 :512 :2 \"9\" :4 :3 :100]");
}

#[test]
fn next_finds_no_removed_key_by_a_reused_address() {
    let probe = "local t, n = {}, 0 for j = 1, 32 do t[j] = {['a' .. j] = 1} t[j]['a' .. j] = nil end \
                 for i = 1, 7e4 do local garbage = {} end \
                 for i = 1, 200 do for j = 1, 32 do if pcall(next, t[j], 'b' .. i) then n = n + i * j end end end return n";
    assert_eq!(eval(probe), ":0");
    let clear = "local t, n = {}, 0 for i = 1, 99 do t['k' .. i] = i end for k, v in next, t do t[k] = nil \
                 for _ in next, {[k] = 1} do local s = ('x'):rep(1e5) .. k end n = n + v end return {n, next(t) == nil}";
    assert_eq!(eval(clear), "[:4950 :1]");
}

#[test]
fn nothing_escapes_the_step_budget() {
    for script in [
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end) return 1",
        "coroutine.resume(coroutine.create(function() while true do end end)) return 1",
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
        "pcall(string.find, ('a'):rep(60), ('a*'):rep(30) .. 'b') return 1",
        "('a'):rep(1e6):find(('a'):rep(1e5) .. 'b', 1, true)",
        "local s = ('a'):rep(1e6) while true do local copy = s .. 'x' end",
        "local s = ('a'):rep(1e6) while true do s:upper() end",
        "local t = {} for i = 1, 6e5 do t[i] = -i end while true do table.sort(t) end",
        "table.insert({}, -2^31, 1)",
        "local t = {} for i = 1, 2e5 do t[i] = 1 end for i = 1, 2e5 do t[next(t)] = nil end",
        "local s = ('0'):rep(1e5) for i = 1, 1e5 do local number = s + 0 end",
        "local s = ('\\0'):rep(1e5) local t = s .. 'x' for i = 1, 1e5 do local is_less = s < t end",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
    ] {
        assert!(
            eval(script).starts_with("-ERR the script exceeded its budget of 20000000 steps"),
            "{script}: {}",
            eval(script)
        );
    }
}

#[test]
fn nothing_escapes_the_memory_budget() {
    for script in [
        "pcall(string.rep, 'x', 1e9) return 1",
        "local s = ('x'):rep(2^23) pcall(function() return s..s..s..s..s..s..s..s end) return 1",
        "local s = ('x'):rep(2^23) pcall(coroutine.wrap(function() return s..s..s..s..s..s..s..s end)) return 1",
        "local s = ('x'):rep(2^20) local t = {} for i = 1, 99 do t[i] = s end pcall(table.concat, t) return 1",
    ] {
        assert!(eval(script).contains("67108864 bytes of memory"), "{script}: {}", eval(script));
    }
    let garbage = "local s = ('x'):rep(2^16) for i = 1, 1500 do local copy = s .. i end return 1";
    assert_eq!(eval(garbage), ":1");
}

#[test]
fn extreme_arguments_and_results_are_errors() {
    assert!(eval("return unpack({}, 0, 2^31 - 1)").contains("too many results"));
    assert!(eval("local function f() return 1 + f() end return f()").contains("stack overflow"));
    assert!(eval("local t = {} t[1] = t return t").contains("nested deeper than 100"));
    assert!(
        eval("local t = {('x'):rep(1e6)} for i = 1, 60 do t = {t, t} end return t")
            .contains("the reply exceeds")
    );
    let emptied = "local e = {} for i = 1, 6e4 do e[i] = 1 end for i = 1, 6e4 do e[i] = nil end \
                   local t = {map = e} for i = 1, 60 do t = {t, t} end return t";
    assert!(eval_at(V3, emptied).contains("repeats a map or set"));
    assert!(eval(emptied).contains("its result exceeded its budget"));
    assert!(eval("return ('a'):rep(300):match(('a?'):rep(300))").contains("pattern too complex"));
    assert_eq!(eval("return (''):rep(2^40)"), "\"\"");
    assert_eq!(
        eval("local t = {} for i = 1, 7990 do t[i] = 'k' .. i end return redis.call('del', unpack(t))"),
        ":0"
    );
    let forged =
        "return redis.call('set', 'k', '\\255\\255\\255\\255blob\\109\\25\\178\\132\\14\\243\\87\\168')";
    assert!(eval(forged).contains("must not begin with"));
    assert_eq!(eval("redis.call('set', 'k', ('x'):rep(3e6)) return #redis.call('get', 'k')"), ":3000000");
}

/// Memory addresses differ in each run of the tests, and must not matter. If a change of the code moves these
/// numbers, it needs a new feature level.
#[test]
fn the_budgets_end_a_script_at_a_fixed_point() {
    let stopped_at = |level, body: &str| {
        let mut store = store_at(level);
        let script = format!(
            "local t = {{}} for i = 1, 1e9 do {body} if i % 10 == 0 then redis.call('set', 'n', i) end end"
        );
        assert!(ask(&mut store, &["EVAL", &script, "0"]).contains("its earlier writes remain"));
        ask(&mut store, &["GET", "n"])
    };
    let churn =
        "t['k' .. i % 999] = {('x'):rep(i % 5000) .. i, function() return i end} t['k' .. i % 777] = nil";
    let bodies = [churn, "t[i] = cjson.encode({i}):rep(300)"];
    assert_eq!(bodies.map(|body| stopped_at(V3, body)), ["\"19340\"", "\"11590\""]);
    let by_address = "t[2^52 + i * (2^32 - 1)] = t[{}] or t[function() end] or i / 7 .. ''";
    assert_eq!(
        [bodies[0], bodies[1], by_address].map(|body| stopped_at(V4, body)),
        ["\"21100\"", "\"14510\"", "\"7190\""]
    );
}

/// Each of these scripts needs far fewer instructions than the budget has steps.
#[test]
fn the_work_within_an_instruction_counts() {
    let emptied = "local t = {} for i = 1, 1e5 do t[i] = 1 end for i = 1, 1e5 do t[i] = nil end";
    for script in [
        "local t = {} for i = 1, 3e4 do t[2^52 + i * (2^32 - 1)] = 1 end",
        // These keys collide only after the last rehash.
        "local t = {} for i = 1, 32769 do t[2^52 + i * 65535] = 1 end",
        "local t = {a = 1, b = 1, c = 1} for i = 1, 2^17 do t[i] = 1 end for i = 1, 1e5 do t[-i] = 1 t[-i] = nil end",
        &format!("{emptied} for i = 1, 1e4 do cjson.encode(t) end"),
        "for i = 1, 1e5 do string.format('%99.99f', 1e308) end",
        "for i = 1, 3e5 do tostring(1e308) end",
        "for i = 1, 3e5 do math.fmod(1e308, 3e-308) end",
        "local s = ('z'):rep(1e5) for i = 1, 1e4 do tonumber(s, 36) end",
        "local s = ('z'):rep(1e5) for i = 1, 1e4 do pcall(assert, false, s) end",
        "local function f(n, ...) if n > 0 then return f(n - 1, 1, ...) end end f(3e4)",
        "local t = {} for i = 1, 98 do t = setmetatable({}, {__index = t}) end for i = 1, 1e6 do local x = t.x end",
        "local m, t = {__mode = ('x'):rep(2e6)}, {} for i = 1, 1e5 do t[i] = setmetatable({}, m) end",
        &format!(
            "local function f(a) if a then {} end a() end for i = 1, 1e4 do pcall(f) end",
            "a = -a ".repeat(30_000)
        ),
        "cjson.decode('[' .. ('0,'):rep(2e6))",
    ] {
        let reply = eval(script);
        assert!(
            reply.starts_with("-ERR the script exceeded its budget of 20000000 steps"),
            "{script:.200}: {reply}"
        );
    }
}

#[test]
fn ordinary_scripts_that_are_quadratic_in_stock_lua_fit_the_budget() {
    let similar = "local t, n, pad = {}, 0, ('x'):rep(2000) for i = 1e4, 2e4 do t[i .. pad], t[i .. pad:sub(-300)] = 1, 1 end \
                   for _ in pairs(t) do n = n + 1 end return n";
    assert_eq!(eval(similar), ":20002");
    assert_eq!(
        eval("local t = {} for i = 1, 1e5 do t[-i] = i t[4095 - i] = nil end return t[-1e5]"),
        ":100000"
    );
    assert_eq!(eval(&format!("local a return a{} or 7", " or a".repeat(50_000))), ":7");
    let branches: String = (1..9000).map(|n| format!(" elseif a=={n} then a=-a")).collect();
    assert_eq!(eval(&format!("local a = 77 if not a then{branches} end return a")), ":-77");
}

/// Each row has the text to find, the start offset, the expected match, and the steps that the search costs.
#[test]
fn a_plain_search_pays_for_each_candidate_and_each_eighth_other_position() {
    for (needle, from, found, steps) in [
        ("", 16, Some(16..16), 1),
        ("z", 0, None, 3),
        ("z", 1, None, 2),
        ("ab", 0, Some(8..10), 3),
        ("ac", 9, None, 2),
    ] {
        let mut matcher = super::pattern::Matcher::new(b"..a.....ab.....a", 10);
        assert_eq!(matcher.find_plain(needle.as_bytes(), from), Ok(found));
        assert_eq!(10 - matcher.steps_left, steps, "{needle} from {from}");
    }
}

#[test]
fn compiling_counts() {
    let numbers: Vec<_> = (0..15_000u64).map(|n| ((1 << 52) + n * u64::from(u32::MAX)).to_string()).collect();
    let (script, mut store) = (format!("return {{{}}}", numbers.join(",")), Store::new(OPTIONS));
    assert!(
        ask(&mut store, &["SCRIPT", "LOAD", &script]).contains("compiling takes more than 20000000 steps")
    );
    assert_eq!(ask(&mut store, &["SCRIPT", "EXISTS", &sha1(script.as_bytes())]), "[:0]");
}

/// The orders are those of stock Lua and of Redis.
#[test]
fn the_level_decides_the_order_of_long_keys() {
    let script = "local t, s = {}, '' for i = 1, 9 do t[i .. ('x'):rep(69)] = i end for _, i in pairs(t) do s = s .. i end return s";
    assert_eq!([eval_at(V3, script), eval(script)], ["\"987654321\"", "\"231674589\""]);
}

#[test]
fn numbers_print_and_strings_compare_as_in_stock_lua() {
    let numbers = "local z = 0 return table.concat({z, -z, -7, 1e14 - 1, 1 - 1e14, 1e14, 0.5, 1 / z}, ' ')";
    assert_eq!(eval(numbers), "\"0 -0 -7 99999999999999 -99999999999999 1e+14 0.5 inf\"");
    let strings = "local p = ('x'):rep(512) return {p < p .. '\\0', p .. '\\0b' < p .. '\\0a', 'z' < '\\200', p <= p, p < p}";
    assert_eq!(eval(strings), "[:1 nil :1 :1 nil]");
}

#[test]
fn unpack_returns_as_many_values_as_in_redis() {
    let script = |count| {
        format!(
            "local t = {{}} for i = 1, {count} do t[i] = 'x' end return redis.call('RPUSH', 'l', unpack(t))"
        )
    };
    assert_eq!(eval(&script(7999)), ":7999");
    assert!(eval(&script(8000)).contains("too many results to unpack"));
    assert!(eval_at(V3, &script(7998)).contains("too many results to unpack"));
}

#[test]
fn a_result_counts_against_the_entry_also_where_no_reply_is_owed() {
    let script =
        "redis.call('incr', 'n') local t = {('x'):rep(1e6)} for i = 1, 60 do t = {t, t} end return t";
    let body = batch(&[&["EVAL", script, "0"], &["EVAL", "redis.call('incr', 'n')", "0"]]).repeat(6);
    for replies in [Some(&mut Replies::default()), None] {
        let mut store = Store::new(OPTIONS);
        store.apply(&entry_after(&store, NOW, body.clone()), replies);
        // The costly scripts are undone, and the fourth uses up the entry's work limit.
        assert_eq!(ask(&mut store, &["GET", "n"]), "\"3\"");
    }
    assert!(eval("return {err = ('x'):rep(2e7)}").contains("its result exceeded its budget"));
}

#[test]
fn a_replica_that_skips_the_reads_draws_the_same_numbers() {
    let draw = "redis.call('append', 'log', math.random(1e9) .. (redis.call('randomkey') or '') .. redis.call('time')[2] .. ' ')";
    let body = batch(&[
        &["MSET", "a", "1", "b", "2", "c", "3"],
        &["RANDOMKEY"],
        &["EVAL_RO", "return math.random(9)", "0"],
        &["EVAL", draw, "0"],
        &["EVAL", draw, "0"],
    ]);
    let [first, second] = [Some(&mut Replies::default()), None].map(|replies| {
        let mut store = Store::new(OPTIONS);
        store.apply(&entry_after(&store, NOW, body.clone()), replies);
        ask(&mut store, &["GET", "log"])
    });
    assert_eq!(first, second);
    let draws: Vec<&str> = first.trim_matches('"').split_terminator(' ').collect();
    assert!(draws[0][..5] != draws[1][..5] && draws.iter().all(|draw| draw.ends_with("123000")), "{first}");
}

#[test]
fn an_entry_refuses_further_scripts_after_too_much_work() {
    let (mut store, mut replies) = (Store::new(OPTIONS), Replies::default());
    let costly: &[&str] = &["EVAL", "redis.call('incr', 'n') table.insert({}, -1e9, 1)", "0"];
    store.apply(&entry_after(&store, NOW, batch(&[costly; 6])), Some(&mut replies));
    assert_eq!(String::from_utf8_lossy(&replies.bytes).matches("-TRYAGAIN").count(), 2);
    assert_eq!(String::from_utf8_lossy(&replies.bytes).matches("exceeded its budget").count(), 4);
    assert_eq!(ask(&mut store, &["GET", "n"]), "nil");
}

#[test]
fn an_error_after_a_write_never_invites_a_retry() {
    assert_eq!(eval("return {err = 'TRYAGAIN later'}"), "-TRYAGAIN later");
    assert!(
        eval("redis.call('set', 'k', 1) return {err = 'TRYAGAIN later'}")
            .starts_with("-ERR the script failed after")
    );
}

#[test]
fn loaded_scripts_survive_a_snapshot_and_outlast_those_of_eval() {
    let mut store = Store::new(OPTIONS);
    ask(&mut store, &["SCRIPT", "LOAD", "return 'loaded'"]);
    ask(&mut store, &["EVAL", "return 'evaluated'", "0"]);
    let mut store = restore(&snapshot(&mut store));
    let [loaded, evaluated] = [sha1(b"return 'loaded'"), sha1(b"return 'evaluated'")];
    assert_eq!(ask(&mut store, &["EVALSHA", &evaluated, "0"]), "\"evaluated\"");
    for number in 1..SCRIPTS_MAX {
        assert!(ask(&mut store, &["SCRIPT", "LOAD", &format!("return {number}")]).starts_with('"'));
    }
    assert_eq!(ask(&mut store, &["SCRIPT", "EXISTS", &loaded, &evaluated]), "[:1 :0]");
    assert!(ask(&mut store, &["SCRIPT", "LOAD", "return 0"]).contains("send SCRIPT FLUSH"));
    assert_eq!(ask(&mut store, &["EVAL", "return 0", "0"]), ":0");
    store.check();
}

#[test]
fn the_formats_of_scripts_and_documents_are_stable() {
    let mut store = Store::new(OPTIONS);
    let body = batch(&[
        &["SCRIPT", "LOAD", "return 1"],
        &["EVAL", "redis.call('JSON.SET', 'd', '$', '{\"b\": [1.50], \"a\": 2}')", "0"],
    ]);
    store.apply(&entry_after(&store, NOW, body.clone()), None);
    assert_eq!(
        format!("{}\n{}\n", to_hex(&body), to_hex(&snapshot(&mut store))),
        include_str!("../../tests/scripts.hex")
    );
}

#[test]
fn a_script_reaches_only_the_keys_of_its_group() {
    let genesis = catalog("raft", 0, &["a:raft:a:"]);
    // The default class has groups 1 and 2. `b` is in the first half of the hash slots, and `a` in the second.
    for (group, key, is_own) in
        [(1, "b", true), (1, "a", false), (1, "a:{b}", false), (3, "a:1", true), (3, "b", false)]
    {
        let mut store = store_of(&genesis, group);
        let reply = ask(&mut store, &["EVAL", "return redis.call('incr', ARGV[1])", "0", key]);
        assert!(reply.starts_with(if is_own { ":1" } else { "-CROSSSLOT" }), "{key} in {group}: {reply}");
        assert!(ask(&mut store, &["EVAL", "return redis.call('dbsize')", "0"]).starts_with("-CROSSSLOT"));
    }
}

/// These are the results of GCC on x86-64. C leaves them to the processor.
#[test]
fn arithmetic_and_conversions_do_not_depend_on_the_processor() {
    for (expression, result) in [
        ("('%d'):format((2 ^ 60 + 1024) % 1000000007)", "536397568"),
        (
            "('%d %d %i'):format(1e19, -1 / 0, 0 / 0)",
            "-9223372036854775808 -9223372036854775808 -9223372036854775808",
        ),
        (
            "('%x %x %x %u'):format(-1, 1e19, 1e20, 0 / 0)",
            "ffffffffffffffff 8ac7230489e80000 0 9223372036854775808",
        ),
        ("#('%c'):format(4294967361) .. ('hello'):sub(1e19) .. ('world'):sub(1, 1e19)", "0hello"),
        ("table.concat({0 / 0, 1 % 0, 1 / 0 - 1 / 0, 1 / 0 * 0, -(0 / 0)}, ' ')", "-nan -nan -nan -nan nan"),
        ("-(0 / 0) + 0 / 0 .. ' ' .. 0 / 0 * -(0 / 0)", "nan -nan"),
        (
            "table.concat({math.sqrt(-1), math.fmod(1, 0), math.log(-1), math.acos(2)}, ' ')",
            "-nan -nan -nan -nan",
        ),
        ("(-2) ^ 0.5 .. ' ' .. (-1) ^ 0.5", "-nan -nan"),
    ] {
        assert_eq!(eval(&format!("return {expression}")), format!("\"{result}\""), "{expression}");
    }
}
