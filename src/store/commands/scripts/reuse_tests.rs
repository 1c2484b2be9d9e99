//! A run in a reused interpreter equals one in a new interpreter, as after a restart.

use super::pool;
use super::tests::{ask, eval};
use crate::tests::support::{keyspace, store_at};
use quorate_core::base::level::METERING;

/// Each leaves traces in the state. The flag says whether they can be undone.
const TRACES: [(&str, bool); 17] = [
    ("return redis.call('ECHO', ARGV[1])", true),
    ("string.len, redis.call, math.pi = {}, nil, 'three' .. 1", true),
    ("rawset(_G, 'kept', {}) type = 1", true),
    ("getmetatable('').__index = {} setmetatable(math, {__index = function() return 1 end})", true),
    ("for i = 1, 9 do tostring({}) end", true),
    ("for key in next, {a = 1, b = 2, c = 3} do end", true),
    ("local function f(n) return n > 0 and f(n - 1) + 1 or 0 end f(150)", true),
    ("local s = ('x'):rep(5000) .. 'y' for i = 1, 200 do s = 'k' .. i end", true),
    (
        "coroutine.wrap(function() local t = {} math.abs = function() return t end coroutine.yield() end)()",
        true,
    ),
    ("redis.setresp(3) math.randomseed(7) error({err = 'FAILED'})", true),
    ("return {map = cjson.decode(cjson.encode({a = {1, 2}}))}", true),
    ("local function f() return f() + 1 end pcall(f)", true),
    ("for i = 1, 99 do math['k' .. i] = i end", false),
    ("for i = 1, 5000 do local s = 'k' .. i end", false),
    ("for i = 1, 9 do local s = ('x'):rep(1e6) .. i end", false),
    ("local t = {} for i = 1, 90 do t = {t} end return t", false),
    ("local s = ('x'):rep(1e9)", false),
];

/// Returns what it sees. It also grows the stack, and makes enough garbage for a collection.
const PROBE: &str = "
    local seen = {tostring({}), tostring(rawget(_G, 'kept')), ('ab'):len(), math.pi, math.abs(-1), tostring(math.none)}
    for name in next, math do seen[#seen + 1] = name end
    local function f(n) return n > 0 and f(n - 1) .. n or '' end
    f(150)
    for i = 1, 900 do local s = ('x'):rep(6000) .. i end
    return redis.call('GET', 'none') == false and table.concat(seen, ' ')";

#[test]
fn no_result_and_no_count_of_steps_depends_on_earlier_runs() {
    let branches: String =
        (0..).zip(TRACES).map(|(at, (code, _))| format!("if ARGV[1] == '{at}' then {code} else")).collect();
    let (script, mut store) = (format!("{branches} {PROBE} end"), store_at(METERING));
    ask(&mut store, &["SCRIPT", "LOAD", &script]);
    let mut run =
        |case: &str| (ask(&mut store, &["EVAL", &script, "0", case]), keyspace(&mut store).state.work);
    let expected = run("probe");
    assert!(expected.0.starts_with("\"table: 1 nil 2 3.14") && 500_000 < expected.1, "{expected:?}");
    for (at, (code, is_undone)) in (0..).zip(TRACES) {
        let case = &format!("{at}");
        let first = run(case);
        assert_eq!(pool::clear(), usize::from(is_undone), "{code}");
        assert_eq!([run(case), run(case), run("probe")], [first.clone(), first, expected.clone()], "{code}");
    }
}

#[test]
fn the_pool_is_bounded() {
    for number in 0..300 {
        assert_eq!(eval(&format!("return {number}")), format!(":{number}"));
    }
    assert!((64..200).contains(&pool::clear()));
}
