//! Builds and loads libraries of Redis functions.

use crate::support::{resp_client::RespClient, running::ServerProcess};

/// Returns a library with one function, which has the library's name.
pub(crate) fn library(name: &str, body: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function(keys, args) {body} end)")
}

/// Adds or replaces a library, and returns the reply.
pub(crate) fn load(wire: &mut RespClient, code: &str) -> String {
    wire.call(&[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()]).to_string()
}

/// Loads two libraries whose code has characters that a transfer has to escape.
pub(crate) fn load_examples(wire: &mut RespClient) {
    let described = "#!lua name=second\r\n-- \"\u{e9}\" \\ \t \u{10fe80}\n\
        redis.register_function{function_name='Second', description='\\255\\0', \
        flags={'no-writes'}, callback=function() return 2 end}";
    assert_eq!(load(wire, &library("first", "return 1")), "first");
    assert_eq!(load(wire, described), "second");
}

/// Returns the listings of the example libraries, and the replies of their functions.
pub(crate) fn examples_on(server: &ServerProcess) -> String {
    RespClient::connect(server).query(
        "FUNCTION LIST LIBRARYNAME first WITHCODE; FUNCTION LIST LIBRARYNAME second WITHCODE; \
         FCALL first 0; FCALL_RO second 0",
    )
}

/// Replaces all libraries with `a` and `b`, whose functions return the name of their library.
pub(crate) fn load_pair(wire: &mut RespClient, functions: [&[&str]; 2]) {
    assert_eq!(wire.query("FUNCTION FLUSH"), "+OK");
    for (name, functions) in ["a", "b"].into_iter().zip(functions) {
        let register = |function| {
            format!("\nredis.register_function('{function}', function() return '{name}' end)")
        };
        let body: String = functions.iter().map(register).collect();
        assert_eq!(load(wire, &format!("#!lua name={name}{body}")), name);
    }
}
