//! Libraries of functions from load to call, in the words of redis-server 7.0.15.

use std::sync::Arc;

use larder_protocol::{Reply, Version};

use crate::testing::MapHost;
use crate::{Arguments, Budget, Functions, Interpreter, RestorePolicy, ScriptError, ScriptFlags};

const VERSION: &str = "7.0.15";

fn load(functions: &mut Functions, source: &str, replace: bool) -> Result<String, String> {
    let library = functions.load(source.as_bytes(), replace, VERSION, &mut MapHost::default());
    library.map(|library| text(library.name())).map_err(|error| text(error.text()))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn call(
    interpreter: &mut Interpreter,
    functions: &Functions,
    name: &str,
    values: &[&[u8]],
) -> String {
    let (library, function) = functions.find(name.as_bytes()).expect("a known function");
    let mut host =
        MapHost { is_read_only: function.flags.has(ScriptFlags::NO_WRITES), ..MapHost::default() };
    let arguments = Arguments { keys: &[b"key"], values };
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Version::Resp2);
    let done: Result<(), ScriptError> = interpreter.call(
        library,
        &function.name,
        arguments,
        &mut host,
        Budget::default(),
        &mut reply,
    );
    match done {
        Ok(()) => text(&out),
        Err(error) => text(error.text()),
    }
}

/// Sources that are no library, and why.
const REFUSED: [(&str, &str); 25] = [
    ("return 1", "ERR Missing library metadata"),
    ("#!lua", "ERR Invalid library metadata"),
    ("#!lua\n", "ERR Library name was not given"),
    ("#!lua name=a b\n", "ERR Invalid metadata value given: b"),
    (
        "#!lua name=a-b\n",
        "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
    ),
    ("#!foo name=a\n", "ERR Engine 'foo' not found"),
    ("#!lua name=a name=b\n", "ERR Invalid metadata value, name argument was given multiple times"),
    ("#!lua name=a\n", "ERR No functions registered"),
    ("#!lua name=a\nx x", "ERR Error compiling function: user_function:2: '=' expected near 'x'"),
    (
        "#!lua name=a\nredis.call('get','x')",
        "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
    ),
    (
        "#!lua name=a\nerror('x')",
        "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'error'",
    ),
    (
        "#!lua name=a\nfoo=1",
        "ERR Error registering functions: ERR user_function:2: Attempt to modify a readonly table",
    ),
    (
        "#!lua name=a\nwhile true do end",
        "ERR Error registering functions: ERR FUNCTION LOAD timeout",
    ),
    (
        "#!lua name=a\nredis.register_function()",
        "ERR Error registering functions: ERR wrong number of arguments to redis.register_function",
    ),
    (
        "#!lua name=a\nredis.register_function('x')",
        "ERR Error registering functions: ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
    ),
    (
        "#!lua name=a\nredis.register_function('x',2)",
        "ERR Error registering functions: ERR second argument to redis.register_function must be a function",
    ),
    (
        "#!lua name=a\nredis.register_function({},1)",
        "ERR Error registering functions: ERR first argument to redis.register_function must be a string",
    ),
    (
        "#!lua name=a\nredis.register_function('x y',function() end)",
        "ERR Error registering functions: ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
    ),
    (
        "#!lua name=a\nredis.register_function('x',function() end) redis.register_function('x',function() end)",
        "ERR Error registering functions: ERR Function already exists in the library",
    ),
    (
        "#!lua name=a\nredis.register_function{function_name='x'}",
        "ERR Error registering functions: ERR redis.register_function must get a callback argument",
    ),
    (
        "#!lua name=a\nredis.register_function{callback=function() end}",
        "ERR Error registering functions: ERR redis.register_function must get a function name argument",
    ),
    (
        "#!lua name=a\nredis.register_function{function_name='x',callback=function() end, foo=1}",
        "ERR Error registering functions: ERR unknown argument given to redis.register_function",
    ),
    (
        "#!lua name=a\nredis.register_function{function_name='x',callback=function() end, flags=1}",
        "ERR Error registering functions: ERR flags argument to redis.register_function must be a table representing function flags",
    ),
    (
        "#!lua name=a\nredis.register_function{function_name='x',callback=function() end, flags={'bad'}}",
        "ERR Error registering functions: ERR unknown flag given",
    ),
    (
        "#!lua name=a\nredis.register_function{function_name='x',callback=5}",
        "ERR Error registering functions: ERR callback argument given to redis.register_function must be a function",
    ),
];

#[test]
fn refuses_libraries_in_the_words_of_redis() {
    for (source, message) in REFUSED {
        let mut functions = Functions::new();
        assert_eq!(load(&mut functions, source, false), Err(message.to_owned()), "{source}");
        assert_eq!(functions.counts(), (0, 0));
    }
}

const LIBRARY: &str = "#!lua name=mylib
local calls = 0
redis.register_function('count', function() calls = calls + 1 return calls end)
redis.register_function{
    function_name = 'echo', description = 'gives back', flags = {'no-writes', 'allow-oom'},
    callback = function(keys, args) return {keys[1], args[1], #args} end
}
redis.register_function('store', function(keys, args) return redis.call('set', keys[1], args[1]) end)
redis.register_function('fail', function() error('x') end)
redis.register_function('refused', function() return redis.call('nosuch') end)
redis.register_function('keys', function() return KEYS end)
redis.register_function('leak', function() calls = {calls} x = 1 end)
redis.register_function('late', function() redis.register_function('y', function() end) end)";

#[test]
fn calls_functions() {
    let mut functions = Functions::new();
    assert_eq!(load(&mut functions, LIBRARY, false), Ok("mylib".to_owned()));
    let mut interpreter = Interpreter::new(VERSION, 1);
    let mut call = |name: &str, values: &[&[u8]]| call(&mut interpreter, &functions, name, values);
    assert_eq!(call("count", &[]), ":1\r\n");
    assert_eq!(call("COUNT", &[]), ":2\r\n", "its library's variables live on");
    assert_eq!(call("echo", &[b"a", b"b"]), "*3\r\n$3\r\nkey\r\n$1\r\na\r\n:2\r\n");
    assert_eq!(call("store", &[b"a"]), "+OK\r\n");
    assert_eq!(call("fail", &[]), "ERR user_function:9: x script: fail, on @user_function:9.");
    assert_eq!(
        call("refused", &[]),
        "ERR Unknown Redis command called from script script: refused, on @user_function:10."
    );
    assert_eq!(
        call("keys", &[]),
        "ERR user_function:11: Script attempted to access nonexistent global variable 'KEYS' script: keys, on @user_function:11."
    );
    assert_eq!(
        call("leak", &[]),
        "ERR user_function:12: Attempt to modify a readonly table script: leak, on @user_function:12."
    );
    assert_eq!(
        call("late", &[]),
        "ERR user_function:13: attempt to call field 'register_function' (a nil value) script: late, on @user_function:13."
    );
}

const KEEPER: &str = "#!lua name=keeper
local kept = {}
redis.register_function('nothing', function() return #kept end)
redis.register_function('keep', function(_, args) kept[#kept + 1] = string.rep('x', args[1]) return #kept end)
redis.register_function('fail', function() local own = 'mine' kept.get = function() return own end error('x') end)
redis.register_function('get', function() return kept.get() end)";

fn keeper() -> (Interpreter, Functions) {
    let mut functions = Functions::new();
    load(&mut functions, KEEPER, false).expect("a library");
    (Interpreter::new(VERSION, 1), functions)
}

#[test]
fn many_small_calls_leave_nothing_behind() {
    let (mut interpreter, functions) = keeper();
    assert_eq!(call(&mut interpreter, &functions, "keep", &[b"1"]), ":1\r\n");
    let before = interpreter.function_bytes();
    // Their arguments alone are three times the memory of one call.
    for _ in 0..200_000 {
        assert_eq!(call(&mut interpreter, &functions, "nothing", &[&[b'x'; 1000]]), ":1\r\n");
    }
    assert!(interpreter.function_bytes() < before + 10_000);
}

#[test]
fn what_a_library_keeps_counts_as_the_memory_of_its_calls() {
    let (mut interpreter, functions) = keeper();
    let mut keep = || call(&mut interpreter, &functions, "keep", &[b"25000000"]);
    assert_eq!([keep(), keep()], [":1\r\n", ":2\r\n"]);
    assert!(keep().starts_with("ERR Script used up its memory"));
    assert_eq!(keep(), ":1\r\n", "the library has started anew");
}

#[test]
fn a_closure_outlives_the_call_that_failed() {
    let (mut interpreter, functions) = keeper();
    assert!(call(&mut interpreter, &functions, "fail", &[]).starts_with("ERR user_function:5: x"));
    assert_eq!(call(&mut interpreter, &functions, "get", &[]), "$4\r\nmine\r\n");
}

#[test]
fn keeps_libraries_as_redis_does() {
    let mut functions = Functions::new();
    let one = "#!lua name=one\nredis.register_function('f', function() return 1 end)";
    assert_eq!(load(&mut functions, one, false), Ok("one".to_owned()));
    assert_eq!(
        load(&mut functions, one, false),
        Err("ERR Library 'one' already exists".to_owned())
    );
    let other = "#!lua name=other\nredis.register_function('F', function() return 2 end)";
    assert_eq!(load(&mut functions, other, true), Err("ERR Function F already exists".to_owned()));
    let mut interpreter = Interpreter::new(VERSION, 1);
    assert_eq!(call(&mut interpreter, &functions, "f", &[]), ":1\r\n");
    assert_eq!(
        load(&mut functions, &one.replace("return 1", "return 7"), true),
        Ok("one".to_owned())
    );
    assert_eq!(call(&mut interpreter, &functions, "f", &[]), ":7\r\n", "the new code at once");
    let library = functions.libraries().next().map(Arc::clone).expect("one");
    assert!(functions.contains(&library));
    assert_eq!(
        functions.delete(b"none").map(|_| ()).map_err(|e| text(e.text())),
        Err("ERR Library not found".to_owned())
    );
    functions.delete(b"one").expect("known");
    assert!(!functions.contains(&library) && functions.find(b"f").is_none());
    let counted = (interpreter.function_bytes(), interpreter.spare_bytes());
    interpreter.keep_libraries(|_| true);
    let recounted = (interpreter.function_bytes(), interpreter.spare_bytes());
    assert!(counted.0 > 0 && counted == recounted, "{counted:?} {recounted:?}");
    interpreter.keep_libraries(|library| functions.contains(library));
    assert_eq!(interpreter.function_bytes(), 0);
}

#[test]
fn dumps_and_restores() {
    let mut functions = Functions::new();
    load(&mut functions, LIBRARY, false).expect("valid");
    let payload = functions.dump();
    let mut restore = |payload: &[u8], policy| {
        let done = functions.restore(payload, policy, VERSION, &mut MapHost::default());
        done.map_err(|error| text(error.text()))
    };
    assert_eq!(
        restore(&payload, RestorePolicy::Append),
        Err("ERR Library mylib already exists".to_owned())
    );
    assert_eq!(restore(&payload, RestorePolicy::Replace), Ok(()));
    assert_eq!(restore(&payload, RestorePolicy::Flush), Ok(()));
    let wrong = "ERR DUMP payload version or checksum are wrong";
    assert_eq!(restore(b"x", RestorePolicy::Flush), Err(wrong.to_owned()));
    for at in 0..payload.len() {
        let mut damaged = payload.clone();
        damaged[at] ^= 1;
        assert_eq!(restore(&damaged, RestorePolicy::Flush), Err(wrong.to_owned()), "byte {at}");
    }
    assert_eq!(functions.counts(), (1, 8));
}

#[test]
fn lists_libraries() {
    let mut functions = Functions::new();
    load(&mut functions, "#!lua name=a\nredis.register_function{function_name='f', callback=function() end, description='D', flags={'no-writes'}}", false).expect("valid");
    let list = |pattern: Option<&[u8]>, with_code| {
        let mut out = Vec::new();
        functions.write_list(pattern, with_code, &mut Reply::new(&mut out, Version::Resp2));
        text(&out)
    };
    assert_eq!(
        list(None, false),
        "*1\r\n*6\r\n$12\r\nlibrary_name\r\n$1\r\na\r\n$6\r\nengine\r\n$3\r\nLUA\r\n$9\r\nfunctions\r\n*1\r\n*6\r\n$4\r\nname\r\n$1\r\nf\r\n$11\r\ndescription\r\n$1\r\nD\r\n$5\r\nflags\r\n*1\r\n+no-writes\r\n"
    );
    assert_eq!(list(Some(b"b*"), false), "*0\r\n");
    assert!(list(Some(b"A*"), true).contains("library_code\r\n$"));
}
