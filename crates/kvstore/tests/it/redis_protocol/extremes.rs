//! Sends seeded random Lua programs and commands with extreme sizes. Any reply is acceptable, but
//! the server must not crash, panic or hang.
//!
//! For a longer run, set `EXTREMES_SECONDS`. To run other programs, set `EXTREMES_SEED`.

use std::{
    thread,
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::support::{
    resp_client::{CommandArgs, RespClient, WireReply, script, split_command, start},
    running::PRODUCTION_LIMITS,
};

const CLIENTS: u64 = 4;

/// In these templates, `$e` is an expression, `$s` a statement, `$n` a number, `$c` a count, `$t` a
/// string and `$k` a key.
const EXPRESSIONS: &str = "$n|$t|nil|true|cjson.null|x|y|KEYS|ARGV|{}|{$e, $e}|{[$t] = $e}|{err = \
    $e}|{ok = $t}|{map = $e}|{set = $e}|{double = $n}|{big_number = $t}|{verbatim_string = \
    {format = $t, string = $t}}|list($c)|list($c)|table.create($c, $e)|nest($c, \
    $e)|cjson.encode($e)|cjson.decode($t)|cjson.decode(cjson.encode($e))|cjson.decode(('[{\"a\":'):rep($c))|tostring($e)|#$t|$t \
    .. $t|{pcall(function() $s end)}|{xpcall(function() $s end, function() $s \
    end)}|{unpack(list($c))}|{($t):byte(1, $n)}|{unpack({}, $n, $n)}|table.concat(list($c), \
    $t)|($t):gsub($t, $t)|($t):gsub('.', function() return $e end)|($t):find($t, $n)|($t):sub($n, \
    $n)|('%s%d%q'):format($e, $n, $t)|string.pack($t, $e)|math.max(0, \
    unpack(list($c)))|redis.sha1hex($e)|redis.error_reply($t)|setmetatable({}, {__index = \
    function(t, k) return t[k] end}).x|setmetatable({}, {__tostring = function() $s \
    end})|redis.call('EXISTS', 'a', unpack(list($c)))|redis.call('DEL', 'a', \
    unpack(list($c)))|redis.pcall('MSET', unpack(list($c)))|redis.pcall('HSET', $k, \
    unpack(list($c)))|redis.pcall('HMGET', $k, unpack(list($c)))|redis.pcall('HGETALL', \
    $k)|redis.pcall('GET', $k)|redis.pcall('SET', $k, $e)|redis.pcall('SETRANGE', $k, $n, \
    $t)|redis.pcall('KEYS', '*')|redis.pcall('PUBLISH', $k, $t)|redis.pcall($e, \
    $e)|redis.pcall('COMMAND')|collectgarbage()";
const STATEMENTS: &str = "x = $e|y = $e|x = $e y = $e|x = {x, $e}|do return $e end|error($e)|for \
    i = 1, $c do x = {x, i} end|for i = 1, 20 do $s end|if $e then $s else $s \
    end|table.sort(list($c), function(a, b) $s end)|x = {} x[1] = x|redis.log(1, $e)|local \
    function f(...) return f(1, ...) end x = f()|undeclared = $e|cjson.encode_max_depth($n)";
const NUMBERS: &str = "0|1|(-1)|0.5|1e-17|1e308|(0/0)|(1/0)|2^31|(-2^31)|2^53|2^63|$c|$c";
const STRINGS: &str = "''|'a'|'\\0\\255'|'%s%b()[^'|'.-.-x'|'{\"a\":[1,null]}'|'i16z'|('x'):rep($c)|('\\1\"'):rep($c)|('0123456789'):rep($c \
    * 100)";
const PRELUDE: &str = "local x, y local function list(n) local t = {} for i = 1, n do t[i] = \
    ('%060d'):format(i) end return t end local function nest(n, v) for i = 1, n do v = {v} end \
    return v end";

/// In these templates, `$k` is a key, `$v` a value, `$i` an integer and `$u` a name that differs in
/// each repetition. A word that ends with `*` is repeated a random number of times.
const COMMANDS: &str = "SET $k $v|APPEND $k $v|SETRANGE $k $i $v|GETRANGE $k $i $i|GET $k|MGET \
    $k*|MSET $k $v $k*|DEL $k*|EXISTS $k*|HSET $k $v $v|HSET $k $u*|HMGET $k $u*|HMGET $k \
    $k*|HDEL $k $u*|HGETALL $k|HSCAN $k 0 MATCH $v|HINCRBY $k a $i|HINCRBYFLOAT $k a $i|INCRBY $k \
    $i|INCRBYFLOAT $k $i|EXPIRE $k $i|PEXPIREAT $k $i|RENAME $k $k|COPY $k $k DB $i|KEYS $v|SCAN \
    $i COUNT $i|MSET $u*|DEL $u*|PUBLISH $k $v|PUBLISH $v $v|PUBSUB NUMSUB $u*|MEMORY USAGE \
    $v|ECHO $v|COMMAND INFO get*|INFO $k*|INFO|WATCH $u*|FLUSHALL|SCRIPT LOAD $v|EVAL \
    return(ARGV) $i $u*|$v $v";
const INTEGERS: &str =
    "0|1|-1|15|65536|16777215|16777216|4294967296|9223372036854775807|-9223372036854775808|1e308";
const KEYS: &str = "a|b|h|h|pubsub:c:0|db1:a";

struct Fuzzer(StdRng);

impl Fuzzer {
    fn pick(&mut self, choices: &'static str) -> &'static str {
        choices.split('|').collect::<Vec<_>>().choose(&mut self.0).expect("choices")
    }

    /// Returns a log-uniform count up to `max`, so that every order of magnitude is equally likely.
    fn count(&mut self, max: f64) -> usize {
        max.powf(self.0.random()) as usize
    }

    fn lua(&mut self, template: &str, depth: usize) -> String {
        let mut parts = template.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (kind, rest) in parts.map(|part| part.split_at(1)) {
            let template = match kind {
                "e" | "s" if depth > 3 => if kind == "e" { "x" } else { "x = y" }.to_owned(),
                "e" => format!("({})", self.pick(EXPRESSIONS)),
                "s" => format!("{};", self.pick(STATEMENTS)),
                "n" => self.pick(NUMBERS).to_owned(),
                "t" => self.pick(STRINGS).to_owned(),
                "k" => format!("'{}'", self.pick(KEYS)),
                _ => self.count(40_000.0).to_string(),
            };
            text += &(self.lua(&template, depth + 1) + rest);
        }
        text
    }

    fn argument(&mut self, template: &str, index: usize) -> Vec<u8> {
        match template {
            "$k" => self.pick(KEYS).into(),
            "$i" => self.pick(INTEGERS).into(),
            "$u" => format!("{index:060}").into(),
            "$v" => {
                vec![*b"a*[\0\xff\"(".choose(&mut self.0).expect("bytes"); self.count(20e6) - 1]
            }
            argument => argument.into(),
        }
    }

    fn command(&mut self) -> CommandArgs {
        if self.0.random_ratio(2, 3) {
            // The padding varies the point at which the script outgrows its initial heap and is
            // retried with a larger one.
            let padding = self.0.random_range(0..2 << 20);
            return script(
                &format!(
                    "{PRELUDE} local padding = ('p'):rep({padding}) {}",
                    self.lua("$s $s return $e", 0)
                ),
                &["a", "h"],
            );
        }
        let mut command = Vec::new();
        for template in self.pick(COMMANDS).split(' ') {
            let (template, count) = template
                .strip_suffix('*')
                .map_or((template, 1), |template| (template, self.count(25_000.0)));
            command.extend((0..count).map(|index| self.argument(template, index)));
        }
        command
    }

    fn pipeline(&mut self) -> Vec<CommandArgs> {
        match self.0.random_range(0..10) {
            0 => {
                vec![split_command("MULTI"), self.command(), self.command(), split_command("EXEC")]
            }
            _ => vec![self.command()],
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("an integer"))
}

/// Sends pipelines until `end`, and returns how many succeeded and how many returned an error.
fn send_until(mut wire: RespClient, seed: u64, end: Instant) -> [usize; 2] {
    let (mut fuzzer, mut counts) = (Fuzzer(StdRng::seed_from_u64(seed)), [0, 0]);
    let [results, errors] = &mut counts;
    while Instant::now() < end || *results == 0 {
        let pipeline = fuzzer.pipeline();
        let describe = || {
            let describe = |word: &Vec<u8>| {
                word.iter().take(2_000).copied().collect::<Vec<_>>().escape_ascii().to_string()
            };
            format!(
                "seed {seed}: {:?}",
                pipeline
                    .iter()
                    .map(|command| command.iter().take(4).map(describe).collect())
                    .collect::<Vec<Vec<_>>>()
            )
        };
        match wire
            .pipeline(&pipeline)
            .map_err(|error| format!("{error}, {}", describe()))
            .expect("replies")
            .pop()
        {
            Some(WireReply::Line('-', error)) => {
                let is_bad_program = error.contains("Error compiling")
                    && pipeline.iter().flatten().all(|word| word != b"SCRIPT");
                assert!(
                    !error.starts_with("UNKNOWN") && !is_bad_program,
                    "{error}, {}",
                    describe()
                );
                *errors += 1;
            }
            _ => *results += 1,
        }
    }
    counts
}

#[test]
#[expect(clippy::print_stdout, reason = "a long run reports how much it has tested")]
fn the_server_survives_random_programs_and_commands_with_extreme_sizes() {
    // With the long time limits, two endless scripts would outlast the timeout of a waiting client.
    let (server, _dir) = start(&[["--memory-mb", "2048"], PRODUCTION_LIMITS].concat());
    let (seed, end) = (
        setting("EXTREMES_SEED", 1),
        Instant::now() + Duration::from_secs(setting("EXTREMES_SECONDS", 3)),
    );
    let counts: Vec<_> = thread::scope(|scope| {
        let clients =
            (0..CLIENTS).map(|client| (RespClient::connect(&server), seed * CLIENTS + client));
        let clients: Vec<_> =
            clients.map(|(wire, seed)| scope.spawn(move || send_until(wire, seed, end))).collect();
        clients
            .into_iter()
            .map(|client| client.join().map_err(|_| server.log()).expect("the server responds"))
            .collect()
    });
    println!(
        "results and errors of each client: {counts:?}; peak memory: {} MiB",
        server.peak_memory_kib() / 1_024
    );
    assert_eq!(
        RespClient::connect(&server).query("FLUSHALL; SET alive 1; GET alive"),
        "+OK; +OK; 1"
    );
    let log = server.stop();
    assert!(!log.contains("panicked"), "{log}");
}
