//! Compares the commands for functions with Redis, in random order. A template is a command whose
//! words are separated by spaces, and `%library` stands for one of the libraries below.

use kvstore_testkit::RedisServer;
use rand::{SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::support::resp_client::{CommandArgs, RespClient, split_command, start};

/// Redis lists libraries and functions in no particular order, so a listing selects one library, and
/// each library has one function.
const TEMPLATES: &str = "FUNCTION LOAD %library|FUNCTION LOAD REPLACE %library|\
    FUNCTION LOAD replace REPLACE %library|FUNCTION LOAD REPLACE %library|FUNCTION LOAD NX %library|\
    FUNCTION LOAD|FUNCTION LOAD REPLACE|FUNCTION DELETE a|FUNCTION DELETE b|FUNCTION DELETE|\
    FUNCTION FLUSH ASYNC|FUNCTION FLUSH NOW|FUNCTION FLUSH SYNC SYNC|FUNCTION STATS|\
    FUNCTION STATS a|FUNCTION LIST LIBRARYNAME a|FUNCTION LIST WITHCODE LIBRARYNAME B*|\
    FUNCTION LIST LIBRARYNAME|FUNCTION LIST WITHCODE WITHCODE|FUNCTION NOTHING|FUNCTION|\
    FCALL f 0|FCALL f 1 k v|FCALL F 2 k other|FCALL g 1 k v|FCALL g 0|FCALL_RO f 1 k|FCALL_RO g 1 k|\
    FCALL f x|FCALL f -1|FCALL f 2 k|FCALL absent x|FCALL f|GET k|DEL k|\
    COMMAND GETKEYS FCALL f 2 k other v|EVAL return(redis.pcall('FCALL','f',0).err~=nil) 0";

const HEADERS: &[&str] = &[
    "#!lua name=a\n",
    "#!lua name=a\n",
    "#!LUA  NAME='a'\r\n",
    "#!lua name=b\n",
    "#!lua name=\"b\"\n",
];

const INVALID_HEADERS: &[&str] = &[
    "",
    "#!lua name=a",
    "#!lua\n",
    "#! name=a\n",
    "#!js name=a\n",
    "#!lua name=\n",
    "#!lua name=a-b\n",
    "#!lua name=\"a\n",
    "#!lua name='a'b\n",
    "#!lua name=a name=a\n",
    "#!lua name=a flags=no-writes\n",
];

const BODIES: &[&str] = &[
    "redis.register_function('f', function(keys, args) return {keys, args} end)",
    "redis.register_function('g', function(keys, args) return redis.call('INCR', 'k') end)",
    "local n = 7 redis.register_function('F', function() return cjson.encode({n}) end)",
    "redis.register_function('f', function() return redis.error_reply('MY error') end)",
    "redis.register_function('f', function() error('failed') end)",
    "redis.register_function('g', function() return KEYS[1] end)",
    "redis.register_function('g', function() return redis.call('INCRBY', 'k', 'x') end)",
    "redis.register_function{function_name='f', flags={'allow-stale', 'NO-WRITES'}, \
     description='\\255', callback=function() return redis.call('GET', 'k') end}",
    "redis.register_function{Function_Name='g', flags={'no-writes'}, \
     callback=function() return redis.call('DEL', 'k') end}",
];

const INVALID_BODIES: &[&str] = &[
    "return 1",
    "global = 1",
    "local format = string.format",
    "redis.call('PING')",
    "local meta = getmetatable(_G)",
    "redis.register_function()",
    "redis.register_function('f')",
    "redis.register_function('f', 'g')",
    "redis.register_function({}, function() end)",
    "redis.register_function('f g', function() end)",
    "for i = 1, 2 do redis.register_function('f', function() end) end",
    "redis.register_function{function_name='f'}",
    "redis.register_function{callback=function() end}",
    "redis.register_function{function_name='f', callback=1}",
    "redis.register_function{function_name='f', callback=function() end, other=1}",
    "redis.register_function{function_name='f', callback=function() end, flags=1}",
    "redis.register_function{function_name='f', callback=function() end, flags={'other'}}",
    "redis.register_function{function_name='f', callback=function() end, description={}}",
];

fn random_command(random: &mut StdRng) -> CommandArgs {
    let (headers, bodies) = *[
        (HEADERS, BODIES),
        (HEADERS, BODIES),
        (HEADERS, INVALID_BODIES),
        (INVALID_HEADERS, BODIES),
    ]
    .choose(random)
    .expect("choices");
    let library = [headers, bodies].map(|parts| *parts.choose(random).expect("parts")).concat();

    let templates = Vec::from_iter(TEMPLATES.split('|'));
    let mut command = split_command(templates.choose(random).expect("templates"));
    for word in command.iter_mut().filter(|word| *word == b"%library") {
        *word = library.clone().into();
    }
    command
}

#[test]
fn random_function_commands_match() {
    let (server, _dir) = start(&[]);
    let redis = RedisServer::start(&[]).expect("Redis");
    let mut ours = RespClient::connect(&server);
    let mut theirs = RespClient::connect_to_port(redis.port());
    let mut random = StdRng::seed_from_u64(301);

    for version in ["2", "3"] {
        ours.query(&format!("HELLO {version}"));
        theirs.query(&format!("HELLO {version}"));

        for _ in 0..300 {
            let pipeline = Vec::from_iter((0..8).map(|_| random_command(&mut random)));
            let our_replies = ours.pipeline(&pipeline).expect("replies");
            let their_replies = theirs.pipeline(&pipeline).expect("replies");

            for (command, (ours, theirs)) in
                pipeline.iter().zip(our_replies.iter().zip(&their_replies))
            {
                assert!(
                    ours == theirs,
                    "{}: {ours}, but Redis: {theirs}",
                    command.join(&b' ').escape_ascii()
                );
            }
        }
    }
}
