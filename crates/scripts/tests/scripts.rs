//! Tests the limits and isolation of scripts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_scripts::{Aborted, Kill, Limits, Script, Scripts};

#[path = "scripts/api.rs"]
mod api;
#[path = "scripts/sandbox.rs"]
mod sandbox;

fn scripts(time_ms: u64) -> Scripts {
    let limits = Limits {
        time: Duration::from_millis(time_ms),
        ..Limits::default()
    };
    Scripts::new(limits, Kill::default())
}

fn run(scripts: &mut Scripts, source: &str) -> Result<Reply, Aborted> {
    let script = Script {
        source: &Bytes::copy_from_slice(source.as_bytes()),
        keys: &["k".into()],
        args: &["a".into(), "b".into()],
        seed: 0,
    };
    let mut call = |args: Vec<Bytes>| match &args[0][..] {
        b"fail" => Ok(Reply::error("ERR failed")),
        b"end" => Err("ERR callback failed".to_owned()),
        _ => Ok(Reply::bulks(args)),
    };
    scripts.run(script, &mut call)
}

#[test]
#[ignore = "system tier: bounds the wall time"]
fn endless_scripts_are_aborted() {
    let mut scripts = scripts(100);
    let endless = [
        "while true do end",
        "repeat until false",
        "while true do pcall(function() while true do end end) end",
        "local function f() return f() end f()",
        "local function f() pcall(f) end while true do f() end",
        "while true do pcall(error, 'x') end",
        "while true do pcall(redis.call, 'x') end",
        "xpcall(function() while true do end end, function() while true do end end) while true do end",
        "local c = coroutine.wrap(function() while true do end end) c()",
        "while true do local c = coroutine.create(function() while true do end end) coroutine.resume(c) end",
        "local c = coroutine.wrap(function() while true do pcall(function() while true do end end) end end) c()",
        "while true do coroutine.wrap(function() pcall(function() while true do end end) end)() end",
        "return string.find(string.rep('a', 30), string.rep('a?', 30) .. string.rep('a', 30) .. 'b')",
        "while true do pcall(string.match, string.rep('a', 30), string.rep('a?', 30) .. string.rep('a', 30) .. 'b') end",
        "return string.gsub(string.rep('a', 1e6), '.-b', 'x')",
        "for _ in string.gmatch(string.rep('a', 1e6), '.-b') do end",
        "string.rep('', 2 ^ 53) while true do end",
        "local t = {} for i = 1, 1e6 do t[i] = string.rep('x', 1e6) .. i % 2 end table.sort(t)",
        "local a, b = string.rep('x', 1e7) .. 'a', string.rep('x', 1e7) .. 'b' local t = {} \
         for i = 1, 1e5 do t[i] = i % 2 == 0 and a or b end table.sort(t)",
        "table.sort({3, 2, 1}, function() while true do end end)",
        "string.gsub('aaa', 'a', function() while true do end end)",
        "setmetatable({}, {__index = function() while true do end end}).x = nil return setmetatable({}, {__index = function() while true do end end}).x",
        "return loadstring('while true do end')()",
    ];
    for source in endless {
        let begun = Instant::now();
        let ended = run(&mut scripts, source);
        let took = begun.elapsed();
        let text = match &ended {
            Err(Aborted(text)) => text.as_str(),
            Ok(Reply::Error(text)) => text,
            Ok(other) => panic!("{source} returned {other:?}"),
        };
        println!("{took:?} {source}: {text}");
        assert!(took < Duration::from_secs(3), "{source} took {took:?}");
        let next = run(&mut scripts, "return {KEYS[1], ARGV[2]}");
        assert_eq!(next, Ok(Reply::bulks(["k", "b"])), "after {source}");
    }
}

#[test]
#[ignore = "system tier: slow"]
fn memory_limit_applies_inside_and_outside_lua() {
    let mut scripts = scripts(60_000);
    let greedy = [
        "local t = {} while true do t[#t + 1] = {#t} end",
        "local s = 'x' while true do s = s .. s end",
        "return string.rep('x', 1e9)",
        "return #string.rep('x', 1e9)",
        "local s = string.rep('x', 1e7) local t = {} for i = 1, 1e4 do t[i] = s end return t",
        "local s = string.rep('x', 1e7) return #table.concat({s, s, s, s, s, s, s, s, s, s})",
        "return #string.gsub(string.rep('x', 1e5), 'x', string.rep('y', 1e5))",
        "return #string.gsub('x', 'x', string.rep('%0%0%0%0', 1e6)):rep(100)",
        "local s = string.rep('x', 1e6) local t = {} for i = 1, 1e3 do t[i] = s end return #cjson.encode(t)",
        "local s = string.rep('x', 1e6) local t = {} for i = 1, 1e3 do t[i] = s end return #cmsgpack.pack(t)",
        "local s = string.rep('x', 1e7) return #redis.call('x', s, s, s, s, s, s, s, s, s, s)",
        "local t = {} for i = 1, 1e8 do t[i] = i end",
        "return coroutine.wrap(function() local t = {} for i = 1, 1e8 do t[i] = i end end)()",
    ];
    for source in greedy {
        let ended = run(&mut scripts, source);
        let text = match &ended {
            Err(Aborted(text)) => text.as_str(),
            Ok(Reply::Error(text)) => text,
            Ok(other) => panic!("{source} returned {}", &format!("{other:?}")[..30]),
        };
        println!("{source}: {text}");
        assert!(
            text.contains("memory") || text.contains("larger"),
            "{source}: {text}"
        );
        let next = run(&mut scripts, "return {KEYS[1], ARGV[2]}");
        assert_eq!(next, Ok(Reply::bulks(["k", "b"])), "after {source}");
    }
}

#[test]
fn script_cannot_change_the_shared_environment() {
    let mut scripts = scripts(60_000);
    for source in [
        "x = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "string.find = nil",
        "rawset(string, 'find', 1)",
        "redis.call = nil",
        "getmetatable('').__index.find = 1",
        "getmetatable(_G).__index = nil",
        "setmetatable(_G, {})",
        "cjson.null.x = 1",
        "debug.sethook()",
        "os.exit()",
        "io.open('x')",
        "require('x')",
        "dofile('x')",
        "loadstring('\\27Lua')()",
        "print('x')",
        "loadstring(string.dump(function() end))()",
        "getmetatable(_G).__index.redis = nil",
        "select(2, pairs(redis)).call = nil",
        "setmetatable(getmetatable(''), {})",
    ] {
        let reply = run(&mut scripts, source);
        assert!(matches!(reply, Ok(Reply::Error(_))), "{source}: {reply:?}");
    }
    let next = "return {string.find('ab', 'b'), type(redis.call), type(rawget(_G, 'x'))}";
    let expected = [
        Reply::Integer(2),
        Reply::bulk("function"),
        Reply::bulk("nil"),
    ];
    assert_eq!(run(&mut scripts, next), Ok(Reply::Array(expected.to_vec())));
}

#[test]
fn failed_command_callback_aborts_the_script() {
    let mut scripts = scripts(60_000);
    for source in [
        "redis.call('end') return 1",
        "pcall(redis.call, 'end') return 1",
    ] {
        let ended = Err(Aborted("ERR callback failed".to_owned()));
        assert_eq!(run(&mut scripts, source), ended);
    }
    let caught = "local ok, e = pcall(redis.call, 'fail') return e";
    assert_eq!(run(&mut scripts, caught), Ok(Reply::bulk("ERR failed")));
}

#[test]
fn kill_aborts_the_running_script() {
    let kill = Kill::default();
    assert!(!kill.kill());
    let killer = kill.clone();
    let thread = std::thread::spawn(move || while !killer.kill() {});
    let limits = Limits {
        steps: u64::MAX,
        time: Duration::from_secs(60),
        ..Limits::default()
    };
    let mut scripts = Scripts::new(limits, kill);
    let Aborted(text) = run(&mut scripts, "while true do end").unwrap_err();
    assert!(text.contains("killed"), "{text}");
    thread.join().unwrap();
    assert_eq!(run(&mut scripts, "return 1"), Ok(Reply::Integer(1)));
}

#[test]
fn limits_do_not_apply_to_the_setup_of_the_interpreter() {
    let limits = Limits {
        steps: 1,
        ..Limits::default()
    };
    let mut scripts = Scripts::new(limits, Kill::default());
    let Aborted(text) = run(&mut scripts, "while true do end").unwrap_err();
    assert!(text.contains("after 1 steps"), "{text}");
}

/// Lua's own hash function reads only every 17th byte of these strings.
#[test]
#[ignore = "system tier: bounds the wall time"]
fn similar_long_strings_cost_no_more_than_distinct_ones() {
    let time = |document: &str| {
        let source = format!(
            "local padding, all = ('x'):rep(520), {{}} \
             for id = 10000, 39999 do all[#all + 1] = {document} end return #all"
        );
        let mut scripts = scripts(600_000);
        let started = Instant::now();
        assert!(run(&mut scripts, &source).is_ok());
        started.elapsed()
    };
    let (similar, distinct) = ("'{id:' .. id .. padding", "(id .. ''):rep(106)");
    // A pause of this process may spoil a measurement, but not every one.
    assert!((0..3).any(|_| time(similar) < 5 * time(distinct)));
}

#[test]
fn inline_scripts_are_aborted_at_their_stack_budget() {
    let limits = Limits {
        time: Duration::from_secs(600),
        ..Limits::default()
    };
    let mut scripts = Scripts::brief(limits, Kill::default());
    // Each level also recurses in code that does not check the stack.
    for step in [
        "",
        "('a'):rep(190):find(('a?'):rep(190))",
        "loadstring('return ' .. ('('):rep(190))",
        "cjson.decode(('['):rep(900) .. (']'):rep(900))",
    ] {
        let source = format!("local function f(s) {step} s:gsub('.', f) end return pcall(f, 'a')");
        let Aborted(reason) = run(&mut scripts, &source).unwrap_err();
        assert!(reason.contains("larger stack"), "{step}: {reason}");
    }
    let shallow = "return #('ab'):gsub('.', function(s) return cjson.encode({{s}}) end)";
    assert_eq!(run(&mut scripts, shallow).unwrap(), Reply::Integer(14));
}
