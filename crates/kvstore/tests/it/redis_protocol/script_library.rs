//! Tests details of the Lua script library that cannot be compared with Redis, because they depend
//! on the version or on the number format.

use rand::{Rng, SeedableRng, rngs::StdRng};

use super::wire::{RespClient, assert_starts_with, start};

#[test]
fn numbers_keep_all_their_digits() {
    let (server, _dir) = start(&[]);
    let (mut wire, mut random) = (RespClient::connect(&server), StdRng::seed_from_u64(1));
    let numbers: Vec<f64> = (0..500)
        .map(|_| random.random::<f64>() * 10_f64.powi(random.random_range(-30..30)))
        .collect();
    let decoded = wire.eval(&format!("return cjson.encode(cjson.decode('{numbers:?}'))"));
    let decoded: Vec<f64> = decoded
        .trim_matches(['[', ']'])
        .split(',')
        .map(|number| number.parse().expect("a number"))
        .collect();
    assert_eq!(decoded, numbers);
    assert_eq!(
        wire.eval(
            "return {redis.call('ECHO', 1e-17), redis.call('ECHO', 2^62), redis.call('ECHO', -0)}"
        ),
        "[1e-17 4611686018427387904 0]"
    );
}

#[test]
fn settings_and_errors_do_not_outlive_a_script() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    // Each thread has its own interpreter, and a script may run on any thread. Repeat the script,
    // so that it reuses an interpreter that it has run on before.
    for _ in 0..20 {
        assert_eq!(
            wire.eval(
                "local before = cjson.encode_max_depth() cjson.encode_max_depth(1) return before"
            ),
            ":1000"
        );
    }
    assert_starts_with(&wire.eval("error({})"), "-ERR unknown error script: ");
    assert_starts_with(
        &wire.eval("\nreturn string.format('%d', {})"),
        "-ERR user_script:2: invalid argument #2",
    );
    assert_starts_with(
        &wire.eval("return unpack({}, 1, 2^30)"),
        "-ERR the script exceeded its memory limit",
    );
}
