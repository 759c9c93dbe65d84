//! Tests the Lua API. The expected replies are those of Redis 7.4.

use bytes::BytesMut;
use rkv_resp::Protocol;
use rkv_scripts::{FunctionCall, Host, RunOptions};

use super::*;

/// Denies SET, and records the log.
#[derive(Default)]
struct Recorder(Vec<String>);

impl Host for Recorder {
    fn call(&mut self, _: Vec<Bytes>) -> Result<Reply, String> {
        Ok(Reply::Verbatim("a:1".into()))
    }

    fn permits(&mut self, args: &[Bytes]) -> Option<bool> {
        (args[0] != "nosuch").then(|| args[0] != "set")
    }

    fn log(&mut self, level: u8, message: &str) {
        self.0.push(format!("{level} {message}"));
    }
}

/// Returns the reply in RESP3, with spaces for line breaks.
fn reply(
    scripts: &mut Scripts,
    source: &str,
    function: Option<&str>,
    host: &mut Recorder,
) -> String {
    let script = Script {
        source: &source.to_owned().into(),
        keys: &["k".into()],
        args: &["a".into()],
        seed: 0,
    };
    let name = function.map(|name| Bytes::from(name.to_owned()));
    let command = "fcall";
    let options = RunOptions {
        protocol: Protocol::Resp3,
        function: name.as_ref().map(|name| FunctionCall { command, name }),
    };
    let mut out = BytesMut::new();
    match scripts.run_with(script, options, host) {
        Ok(reply) => reply.write(Protocol::Resp3, &mut out),
        Err(Aborted(text)) => return text,
    }
    String::from_utf8_lossy(&out).replace("\r\n", " ")
}

#[test]
fn api_replies_as_redis_does() {
    let cases = "\
        return redis.REDIS_VERSION .. ' ' .. bit.tohex(redis.REDIS_VERSION_NUM) => $14 7.4.0 00070400
        return os.clock() >= 0 and next({}) == nil => :1
        for name in pairs(os) do return name end => $5 clock
        return {redis.acl_check_cmd('get', 1), redis.acl_check_cmd('set')} => *2 :1 _
        redis.acl_check_cmd('nosuch') => -ERR Invalid command passed to redis.acl_check_cmd() script:
        return redis.error_reply('oops') => -ERR oops
        return redis.error_reply('-MY oops\\r\\n') => -MY oops
        return redis.status_reply('a', 'b') => -ERR wrong number or type of arguments
        return select('#', redis.set_repl(redis.REPL_NONE)) => :0
        redis.set_repl(4) => -ERR Invalid replication flags.
        redis.setresp(4) => -ERR RESP version must be 2 or 3.
        redis.log(4, 'x') => -ERR Invalid log level.
        redis.setresp(3) return redis.call('info') => =7 txt:a:1
        return redis.call('info') => $3 a:1
        return {{big_number = '1\\r\\n2'}} => *1 (1  2
        math.random('x') => -ERR user_script:1: bad argument #1 to 'random' (number expected
        setmetatable(_G, {}) => -ERR user_script:1: Attempt to modify a readonly table
        cjson.encode_number_precision(3) return cjson.encode(1 / 3) => $5 0.333
        return cjson.encode(1 / 3) => $16 0.33333333333333
        cjson.new().encode_max_depth(1) return cjson.encode({{1}}) => $5 [[1]]
        cjson.encode_max_depth(1) cjson.encode({{1}}) => -ERR user_script:1: Cannot serialise, excessive nesting (2)
        cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5)) => -ERR user_script:1: Found too many nested data structures (1001)
        return cjson.encode({cjson.encode_sparse_array()}) => $12 [false,2,10]
        cjson.encode_sparse_array(true) return cjson.encode({[50] = 1}) => $8 {\"50\":1}
        cjson.encode_invalid_numbers('null') return cjson.encode(1 / 0) => $4 null
        cjson.encode_max_depth(0) => -ERR user_script:1: bad argument #1 to 'encode_max_depth' (expected integer between 1 and
        return table.concat(cjson.decode('[-inf,0x1F,+1,01]'), ' ') => $11 -inf 31 1 1
        cjson.decode_invalid_numbers(false) cjson.decode('[01]') => -ERR user_script:1: Expected value but found invalid number at character 2";
    let check = move || {
        let (mut scripts, mut host) = (scripts(60_000), Recorder::default());
        for (source, expected) in cases.lines().filter_map(|it| it.split_once(" => ")) {
            let reply = reply(&mut scripts, source, None, &mut host);
            assert!(reply.starts_with(expected), "{source}: {reply}");
        }
        let source = "#!lua flags=no-writes\nredis.log(redis.LOG_NOTICE, 'a', {}, 1)\nerror('x')";
        let reply = reply(&mut scripts, source, None, &mut host);
        assert!(reply.starts_with("-ERR user_script:3: x"), "{reply}");
        assert_eq!(host.0, ["2 a 1"]);
    };
    // As much stack as a worker has.
    let thread = std::thread::Builder::new().stack_size(16 << 20);
    thread.spawn(check).unwrap().join().unwrap();
}

#[test]
fn server_is_an_alias_of_redis_as_in_valkey() {
    let (mut scripts, mut host) = (scripts(60_000), Recorder::default());
    for (source, expected) in [
        ("return server.call('info')", "$3 a:1"),
        ("return server == redis", ":1"),
        ("return server.SERVER_NAME", "$5 redis"),
        ("return server.SERVER_VERSION", "$5 7.4.0"),
        ("return server.VALKEY_VERSION", "$5 7.4.0"),
        ("return server.SERVER_VERSION_NUM == 0x070400", ":1"),
        ("return server.VALKEY_VERSION_NUM == 0x070400", ":1"),
        ("server.call = 1", "readonly table"),
        ("rawset(server, 'call', 1)", "readonly table"),
    ] {
        let reply = reply(&mut scripts, source, None, &mut host);
        assert!(reply.contains(expected), "{source}: {reply}");
    }
    let library = "#!lua name=valkey
        local name = server.SERVER_NAME
        server.register_function('f', function() return name .. server.call('info') end)";
    let reply = reply(&mut scripts, library, Some("f"), &mut host);
    assert_eq!(reply, "$8 redisa:1 ");
    let calls_while_loading = "#!lua name=x\nserver.call('ping')".into();
    let error = scripts.describe(&calls_while_loading).unwrap_err();
    assert!(error.contains("variable 'call'"), "{error}");
}

const LIBRARY: &str = "#!lua name=library
    local calls, api = 0, redis
    redis.register_function('count', function(keys, args)
        calls = calls + 1
        return keys[1] .. args[1] .. calls
    end)
    redis.register_function{
        function_name = 'Fail', description = 'fails', flags = {'allow-oom', 'NO-WRITES'},
        callback = function() return KEYS end,
    }
    redis.register_function('late', function() api.register_function('x', api.log) end)
    redis.register_function('bad', function() local text = cjson.decode('x') end)";

#[test]
fn library_is_loaded_once_and_isolated_from_scripts() {
    let (mut scripts, mut host) = (scripts(60_000), Recorder::default());
    let library = scripts.describe(&LIBRARY.into()).unwrap();
    let second = &library.functions[1];
    assert_eq!((&*library.name, &*second.name), ("library", "Fail"));
    assert_eq!(second.description, Some("fails".into()));
    assert!(second.flags.names().eq(["no-writes", "allow-oom"]));
    for (function, expected) in [
        ("count", "$3 ka1"),
        (
            "Fail",
            "-ERR user_function:9: Script attempted to access nonexistent global variable 'KEYS' \
             script: Fail, on @user_function:9.",
        ),
        ("late", "-ERR redis.register_function can only be called on"),
        ("bad", "-ERR user_function:12: Expected value"),
        // The top-level code has not run again.
        ("count", "$3 ka2"),
    ] {
        let called = reply(&mut scripts, LIBRARY, Some(function), &mut host);
        assert!(called.starts_with(expected), "{function}: {called}");
        let source = "return KEYS[1] .. type(redis.register_function)";
        assert_eq!(reply(&mut scripts, source, None, &mut host), "$4 knil ");
    }
}

#[test]
fn top_level_code_of_a_library_is_restricted_and_bounded() {
    let mut scripts = scripts(60_000);
    for (code, expected) in [
        ("return 1", "No functions registered"),
        ("bad code", "Error compiling function: user_function:2:"),
        ("redis.call('ping')", "nonexistent global variable 'call'"),
        ("x = 1", "readonly table"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("local s = ('x'):rep(1e9)", "bytes of memory"),
        (
            "redis.register_function('a-', redis.log)",
            "only contain letters",
        ),
        (
            "redis.register_function('a', redis.log) redis.register_function('A', redis.log)",
            "already exists in the library",
        ),
    ] {
        let source = format!("#!lua name=x\n{code}").into();
        let error = scripts.describe(&source).unwrap_err();
        assert!(error.contains(expected), "{code}: {error}");
    }
}
