//! Tests that a script's run in a reused Lua interpreter equals its run in a new one, as after a restart.
//!
//! Each thread keeps a *pool* of interpreters. One is either dedicated to a script or, from feature level 5
//! on, *blank*: it loads any script for one run. `pool::clear` empties the pool, and returns how many of each
//! kind it had. `V4` is feature level 4, and `V5` is 5.

use super::pool;
use super::tests::ask;
use crate::tests::support::{keyspace, store_at};
use quorate_core::base::level::{V4, V5, V6};
use std::rc::Rc;

/// Scripts that leave traces in the Lua state. The flag says whether those can be undone.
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

/// A script that returns the state that it can observe. It also grows the stack, and makes enough garbage for
/// a collection.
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
    for level in [V4, V5] {
        let (script, mut store) = (format!("{branches} {PROBE} end"), store_at(level));
        ask(&mut store, &["SCRIPT", "LOAD", &script]);
        let mut run = |case: &str| {
            (ask(&mut store, &["EVAL", &script, "0", case]), keyspace(&mut store).state.entry.work)
        };
        let expected = run("probe");
        assert!(expected.0.starts_with("\"table: 1 nil 2 3.14") && 500_000 < expected.1, "{expected:?}");
        for (at, (code, is_undone)) in (0..).zip(TRACES) {
            let case = &format!("{at}");
            pool::clear();
            let first = run(case);
            let (owned, blank) = pool::clear();
            assert_eq!(owned + blank, usize::from(is_undone), "{code}");
            // At level 5, the three runs use a new interpreter, a reused blank one, and one dedicated to the
            // script.
            assert_eq!([(); 3].map(|()| run(case)), [(); 3].map(|()| first.clone()), "{code}");
            assert_eq!(run("probe"), expected, "{code}");
        }
    }
}

#[test]
fn a_blank_interpreter_keeps_no_trace_of_other_scripts() {
    let many_strings =
        format!("local t = {{{}}} return #t", String::from_iter((0..1500).map(|n| format!("'s{n}',"))));
    let others = TRACES.map(|(code, _)| code).into_iter().chain(["return bit.band(3, 6)", &many_strings]);
    let mut store = store_at(V5);
    let mut run = |script: &str| {
        ask(&mut store, &["SCRIPT", "LOAD", script]);
        (ask(&mut store, &["EVAL", script, "0", "x"]), keyspace(&mut store).state.entry.work)
    };
    let expected = run(PROBE);
    for other in others {
        pool::clear();
        run(other);
        assert_eq!(run(PROBE), expected, "{other}");
    }
    pool::clear();
    let [first, second, third] = [(); 3].map(|()| run(&many_strings));
    assert_eq!((&*first.0, &second, &third, pool::clear()), (":1500", &first, &first, (1, 0)));
}

#[test]
fn compiling_costs_the_same_after_other_scripts() {
    let cost = |script: &str| {
        let mut store = store_at(V6);
        pool::clear();
        (ask(&mut store, &["EVAL", script, "0"]), keyspace(&mut store).state.entry.work)
    };
    let names = |count| format!("return #{{{}}}", String::from_iter((0..count).map(|n| format!("'s{n}',"))));
    let deep = format!("return {}1{}", "(".repeat(150), ")".repeat(150));
    let scripts = [PROBE, &names(300), &names(3000), &deep, "return ((", "return 1"];
    let in_new_thread = |script| std::thread::scope(|scope| scope.spawn(|| cost(script)).join().unwrap());
    let expected = scripts.map(in_new_thread);
    for other in scripts {
        for (script, expected) in scripts.into_iter().zip(&expected) {
            cost(other);
            assert_eq!(&cost(script), expected, "{script:.40} after {other:.40}");
        }
    }
}

#[test]
fn scripts_in_rotation_stay_compiled_and_seldom_replace_each_other() {
    let mut store = store_at(V5);
    let mut round = || {
        for number in 0..400 {
            assert_eq!(ask(&mut store, &["EVAL", &format!("return {number}"), "0"]), format!(":{number}"));
        }
        pool::contents()
    };
    let [first, second, third] = [(); 3].map(|()| round());
    assert_eq!((first.0.len(), first.1, third.1), (0, 400, 400));
    assert!((64..200).contains(&third.0.len()), "{}", third.0.len());
    let replaced = third.0.iter().filter(|new| !second.0.iter().any(|old| Rc::ptr_eq(old, new))).count();
    assert!(replaced <= 3, "{replaced}");
}

#[test]
fn the_pool_is_bounded() {
    let (mut store, padding) = (store_at(V5), "x".repeat(100_000));
    for number in 0..100 {
        assert_eq!(
            ask(&mut store, &["EVAL", &format!("return {number} --{padding}"), "0"]),
            format!(":{number}")
        );
    }
    assert!((50..100).contains(&pool::contents().1));
}
