//! Tests that scripts cannot reach the unsafe paths of Lua 5.1 or change the shared state.

use super::*;

const MIB: usize = 1 << 20;

fn with_memory(memory: usize) -> Scripts {
    let limits = Limits {
        memory,
        time: Duration::from_secs(60),
        ..Limits::default()
    };
    Scripts::new(limits, Kill::default())
}

fn assert_error(scripts: &mut Scripts, source: &str, expected: &str) {
    let reply = run(scripts, source);
    let is_expected = matches!(&reply, Ok(Reply::Error(text)) if text.contains(expected));
    assert!(is_expected, "{source}: {reply:?}");
}

fn assert_returns(scripts: &mut Scripts, source: &str, expected: &str) {
    let expected = Ok(Reply::bulk(expected.to_owned()));
    assert_eq!(run(scripts, source), expected, "{source}");
}

fn is_out_of_memory(result: &Result<Reply, Aborted>) -> bool {
    matches!(result, Err(Aborted(text)) if text.contains("bytes of memory"))
}

/// CVE-2025-46817
#[test]
fn unpack_rejects_ranges_that_overflow() {
    let mut scripts = scripts(10_000);
    for range in [
        "1, 8001",
        "0, 2147483647",
        "-2, 2147483647",
        "-2147483648, -1",
        "-2147483648, 2147483647",
        "'-2147483648', '2147483647'",
        "1, 2^32 + 2",
        "-1/0, 1/0",
        "1/0, 1/0",
        "0/0, 1",
    ] {
        let source = format!("return {{unpack({{1, 2, 3}}, {range})}}");
        assert_error(&mut scripts, &source, "too many results to unpack");
    }
}

#[test]
fn unpack_returns_the_requested_range() {
    let mut scripts = scripts(10_000);
    for (range, expected) in [
        ("nil", "a,b,c"),
        ("2", "b,c"),
        ("nil, 2", "a,b"),
        ("'2', 2.9", "b"),
        ("3, 2", ""),
        ("2^31, 1", ""),
        ("2^31 - 1, 2^31", "y,z"),
        ("-2^31, -2^31", "x"),
    ] {
        let source = format!(
            "local t = {{'a', 'b', 'c', [-2^31] = 'x', [2^31 - 1] = 'y', [2^31] = 'z'}}
             return table.concat({{unpack(t, {range})}}, ',')"
        );
        assert_returns(&mut scripts, &source, expected);
    }
    assert_returns(
        &mut scripts,
        "return '' .. select('#', unpack({}, 1, 7900))",
        "7900",
    );
    assert_error(
        &mut scripts,
        "unpack(1)",
        "user_script:1: bad argument #1 to 'unpack'",
    );
    assert_error(
        &mut scripts,
        "unpack({}, {})",
        "user_script:1: bad argument #2 to 'unpack'",
    );
}

/// CVE-2025-49844. A collection during parsing would clear the weak entry.
#[test]
fn collector_does_not_run_while_a_chunk_is_parsed() {
    let source = "
        local names = {}
        for i = 1, 30000 do names[i] = 'name' .. i end
        local chunk = 'return {' .. table.concat(names, ',') .. '}'
        local weak = setmetatable({}, {__mode = 'v'})
        local function add_garbage() weak[1] = {} end
        chunk = string.rep('local function f() ' .. chunk .. ' end ', 20)
        add_garbage()
        assert(loadstring(chunk))
        return type(weak[1])";
    assert_returns(&mut scripts(60_000), source, "table");
}

/// CVE-2025-46819 needs a long-string delimiter of a gigabyte.
#[test]
fn oversized_source_is_not_parsed() {
    let source = [&b"--"[..], &vec![b'='; 64 * MIB]].concat();
    let error = rkv_scripts::check(&source.into()).unwrap_err();
    assert!(error.contains("longer than"), "{error}");
}

#[test]
fn loadstring_compiles_only_source_text() {
    let mut scripts = scripts(10_000);
    let source = "return select(2, loadstring('\\27Lua'))";
    let reply = run(&mut scripts, source);
    assert!(matches!(reply, Ok(Reply::Bulk(_))), "{reply:?}");
    let source = "return select(2, loadstring('return +'))";
    let expected = "[string \"return +\"]:1: unexpected symbol near '+'";
    assert_returns(&mut scripts, source, expected);
    let source = "return select(2, loadstring('return +', '=name'))";
    assert_returns(&mut scripts, source, "name:1: unexpected symbol near '+'");
    assert_returns(
        &mut scripts,
        "return loadstring('return KEYS[1] -- \\0')()",
        "k",
    );
    let source = "local parts = {'return ', 'ARGV[1]'}
                  return load(function() return table.remove(parts, 1) end)()";
    assert_returns(&mut scripts, source, "a");
}

/// Lua loops over the whole range in C, where no limit is checked.
#[test]
#[ignore = "system tier: bounds the wall time"]
fn table_functions_do_not_loop_over_huge_ranges() {
    let mut scripts = scripts(100);
    // 30 entries, but the length is 2^29.
    let entries = Vec::from_iter((0..=29).map(|power| format!("[2^{power}] = 1")));
    let sparse = format!("local t = {{{}}} assert(#t == 2^29)", entries.join(", "));
    for call in [
        "table.insert({}, '-2147483647', 1)",
        "table.insert({}, 2^31 + 1, 1) error('returned')",
        "table.insert(t, 1, 1)",
        "table.remove(t, 1)",
        "table.remove(t, 2^32 + 1) error('returned')",
        "table.foreachi(t, coroutine.running)",
        "local t = {} for i = 1, 40 do t = {[t] = table.foreach, [{[t] = table.foreach}] = table.foreach} end \
         table.foreach(t, table.foreach)",
    ] {
        let started = Instant::now();
        let result = run(&mut scripts, &format!("{sparse} {call}"));
        assert!(started.elapsed() < Duration::from_secs(5), "{call}");
        match result {
            Ok(Reply::Error(text)) => assert!(!text.contains("assertion"), "{call}: {text}"),
            other => assert!(other.is_err(), "{call}: {other:?}"),
        }
    }
}

#[test]
fn table_functions_work_on_ordinary_lists() {
    let source = "
        local t, out = {'b', 'd'}, {}
        table.insert(t, 'e') table.insert(t, '1', 'a') table.insert(t, 3, 'c')
        out[1] = table.remove(t, 2) .. table.remove(t) .. select('#', table.remove(t, 9))
        table.foreachi(t, function(i, v) out[#out + 1] = i .. v end)
        out[#out + 1] = table.foreach({x = 'y'}, function(k, v) return k .. v end)
        return table.concat(out, ' ')";
    assert_returns(&mut scripts(10_000), source, "be0 1a 2c 3d xy");
}

#[test]
fn libraries_cannot_be_modified() {
    let mut scripts = scripts(10_000);
    for name in [
        "_G",
        "redis",
        "string",
        "table",
        "math",
        "coroutine",
        "cjson",
        "cmsgpack",
        "bit",
        "struct",
        "os",
    ] {
        for call in [
            "table.insert(X, 'x')",
            "table.insert(X, 1, 'x')",
            "rawset(X, 1, 'x')",
        ] {
            assert_error(&mut scripts, &call.replace('X', name), "readonly table");
        }
        assert_error(&mut scripts, &format!("error({name})"), "unknown error");
        let source = format!("for key in pairs({name}) do assert(key ~= 1) end return 'clean'");
        assert_returns(&mut scripts, &source, "clean");
    }
}

#[test]
fn running_out_of_memory_aborts_the_script_and_cannot_be_caught() {
    let mut scripts = with_memory(MIB);
    for body in [
        "return #string.rep('x', 1e9)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = {} end",
        "return #cjson.decode('[' .. string.rep('[],', 1e5) .. '1]')",
        "local s = string.rep('x', 4e5) return #cjson.encode({s, s, s})",
        "local s = string.rep('x', 4e5) return #cmsgpack.pack(s, s, s)",
        "local s = string.rep('x', 4e5) return #struct.pack('sss', s, s, s)",
        "local s = string.rep('x', 4e5) return #redis.pcall('x', s, s, s)",
        "return #string.gsub('x', 'x', function(s) while true do s = s .. s end end)",
        "local f = loadstring(string.rep('a=function()end ', 2e4)) return ('x'):rep(1)",
        "local s, t = string.rep('x', 1e5), {} for i = 1, 100 do t[i] = s:gmatch('x') end",
        "local s = string.rep('x', 2e5) .. 'y'
         local function g(n) if n > 0 then s:gsub('y', function() g(n - 1) end) end end g(20)",
    ] {
        for caller in [
            "f()",
            "pcall(f)",
            "xpcall(f, function() end)",
            "coroutine.resume(coroutine.create(f))",
            "pcall(coroutine.wrap(f))",
        ] {
            let source = format!("local function f() {body} end {caller} return 1");
            let result = run(&mut scripts, &source);
            assert!(is_out_of_memory(&result), "{source}: {result:?}");
        }
    }
}

#[test]
#[ignore = "system tier: slow"]
fn garbage_does_not_count_against_the_memory_limit() {
    for body in [
        "local s = string.rep('x', 6e5) for i = 1, 500 do local copy = s .. i end",
        "local s = string.rep('x', 6e5) for i = 1, 500 do s:gmatch('x')() end",
        "local s = string.rep('x', 3e6) for i = 1, 50 do local copy = s:sub(i) s:find('x') end",
    ] {
        for caller in ["f()", "coroutine.wrap(f)()"] {
            let source = format!("local function f() {body} end {caller} return 'done'");
            assert_returns(&mut with_memory(7 * MIB), &source, "done");
        }
    }
}

/// These calls grow the stack of a thread that is not running, which no protected call covers.
#[test]
#[ignore = "system tier: slow"]
fn allocation_failure_does_not_exit_the_process() {
    for call in [
        "coroutine.resume(thread, unpack(args))",
        "wrapped(unpack(args))",
        "redis.call(unpack(args))",
    ] {
        let mut aborted = 0;
        for pieces in 0..80 {
            let source = format!(
                "local args, held, piece = {{}}, {{}}, string.rep('x', 65536)
                 for i = 1, 7000 do args[i] = 'x' end
                 local thread = coroutine.create(function() end)
                 local wrapped = coroutine.wrap(function() end)
                 select('#', unpack(args))
                 for i = 1, {pieces} do held[i] = piece:sub(i) end
                 {call} return 1"
            );
            let result = run(&mut with_memory(MIB), &source);
            aborted += usize::from(result.is_err());
            let is_expected = result == Ok(Reply::Integer(1)) || is_out_of_memory(&result);
            assert!(is_expected, "{call} after {pieces} pieces: {result:?}");
        }
        assert!((1..80).contains(&aborted), "{call}: {aborted} aborted");
    }
}

#[test]
fn coroutines_pass_values_and_errors() {
    let mut scripts = scripts(10_000);
    let source =
        "local f = coroutine.wrap(function(a, b) return coroutine.yield(a .. b) .. '!' end)
                  return f('x', 'y') .. f('z')";
    assert_returns(&mut scripts, source, "xyz!");
    let source = "local f = coroutine.wrap(function() error('failed') end)\nf()";
    assert_error(&mut scripts, source, "user_script:2: user_script:1: failed");
    let source = "local f = coroutine.wrap(function() redis.call('fail') end) f()";
    assert_error(&mut scripts, source, "ERR failed script:");
    let source =
        "return select(2, coroutine.resume(coroutine.create(function() error('e', 0) end)))";
    assert_returns(&mut scripts, source, "e");
}

#[test]
fn too_many_values_fail_the_script_without_a_panic() {
    let mut scripts = scripts(10_000);
    for source in [
        "cmsgpack.unpack(string.rep('\\161x', 9000))",
        "cmsgpack.unpack_limit(string.rep('\\161x', 9000), 9000)",
        "struct.unpack(string.rep('c', 9000), string.rep('x', 9000))",
    ] {
        assert_error(&mut scripts, source, "too many results");
    }
    // Each cached script and each string argument takes one of mlua's 8,000 references.
    for number in 0..500 {
        run(&mut scripts, &format!("return {number}")).unwrap();
    }
    let source = "local t = {} for i = 1, 7900 do t[i] = 'x' end return #redis.call(unpack(t))";
    assert_error(&mut scripts, source, "out of Lua stack");
    assert_returns(&mut scripts, "return KEYS[1]", "k");
}

#[test]
fn panic_in_a_command_aborts_the_script() {
    for source in [
        "redis.call('x')",
        "pcall(redis.call, 'x')",
        "coroutine.resume(coroutine.create(function() redis.call('x') end))",
    ] {
        let script = Script {
            source: &source.into(),
            keys: &[],
            args: &[],
            seed: 0,
        };
        let result = scripts(10_000).run(script, &mut |_| panic!("a bug in a command"));
        assert!(result.is_err(), "{source}: {result:?}");
    }
}

#[test]
fn status_and_error_replies_count_towards_the_result_size() {
    for field in ["ok", "err"] {
        let source = format!(
            "local item, t = {{{field} = string.rep('x', 1e5)}}, {{}}
             for i = 1, 100 do t[i] = item end return t"
        );
        assert!(run(&mut with_memory(MIB), &source).is_err(), "{field}");
    }
}
