//! Templates of commands on lists, sets, sorted sets, streams and large hashes, in the syntax that
//! `generator.rs` describes.
//!
//! Commands with random results, such as `SPOP`, run inside scripts that make the result
//! deterministic. Ranges by member are used only on the key `lex`, whose scores are all equal,
//! because their result is otherwise unspecified.

/// Commands that add many elements.
pub(super) const ADDITIONS: &str = "RPUSH %l &%m|LPUSH %l &%m|SADD %e &%m|SADD %e &%m|\
    ZADD %z &%scored|ZADD %z &%tied|ZADD lex &%tied|HSET %G &%entry|HMSET %G &%entry|\
    EVAL %append 0 XADD %t %next 20 %m|EVAL %append 0 XADD %t %next 7 %m";

/// Commands that add, change or remove a few elements, or that are usually invalid.
pub(super) const EDITS: &str = "LPUSH %l ?%m|RPUSH %l %m ?%m|LPUSHX %l %m ?%m|RPUSHX %C ?%m|\
    LPOP %l ?%count|RPOP %l ?%count|LPOP %C ?%count ?1|LSET %l %index %m|LSET %C %index ?%m|\
    LINSERT %l %where %m %m|LINSERT %l %where %m %m|LREM %l %near %m|LREM %C %rank %m|\
    LTRIM %l %count -3|LMOVE %l %l %side %side|RPOPLPUSH %l %l|\
    LMPOP %lists %side ?%popcount|BLMPOP %timeout %lists %side ?%popcount|\
    BLPOP %l ?%C %timeout|BRPOP ?absent %l %timeout|BLMOVE %l %l %side %side %timeout|\
    BRPOPLPUSH %l %l %timeout|\
    SADD %e ?%m|SREM %e %m ?%m|SREM %C %m %m %m|SMOVE %e %e %m|SMOVE %C %E %m|SPOP %C 0|\
    SPOP %e %badcount|SPOP %e 1 1|SPOP absent ?%count|EVAL %spop 0 SPOP %E ?%few|\
    ZADD %z ?%zadd ?%zadd ?%zadd %score %m|ZADD %z ?%zadd ?CH %score %m %score ?%m|\
    ZADD %z ?%zadd INCR %score %m|ZADD lex ?NX ?CH 0 %m|ZINCRBY %z %score %m|\
    ZREM %z %m ?%m|ZREM %C %m %m %m|ZPOPMIN %z ?%count|ZPOPMAX %z ?%count|ZPOPMIN %C ?1 ?1|\
    BZPOPMIN %z ?%C %timeout|BZPOPMAX ?absent %z %timeout|ZREMRANGEBYRANK %z %count %count|\
    XADD %t ?NOMKSTREAM %newid %m %m|XADD %t %newid &%entry|XADD %t %newid ?%m ?%m ?%m|\
    XDEL %t %id ?%id ?%id|XDEL %t &%recent|XDEL %C %recent|\
    HSET %G %m %m|HSET %G %m %m %m ?%m|HSETNX %G %m %m|HDEL %G %m ?%m ?%m|HDEL %C %m|\
    HINCRBY %G count %n|HINCRBY %G %m 1|HINCRBYFLOAT %G float %x|HDEL %G count float|\
    BITFIELD bits ?%bitop ?%bitop ?%bitop ?%bitop|BITFIELD bits %overflow %bitop %bitop|\
    PERSIST %C|EXPIRE %C 900000 NX|RENAMENX %pair|COPY %pair|GETDEL %c|GETEX %c ?PERSIST";

/// Commands that can remove most of a collection.
pub(super) const REMOVALS: &str = "LTRIM %l %rank %rank|LPOP %l %many|RPOP %l %many|\
    LREM %l 0 %m|LMPOP 1 %l %side COUNT %many|SREM %e &%m|SREM %e &%m|SPOP %e %all|\
    ZREM %z &%m|ZREM lex &%m|ZPOPMIN %z %many|ZPOPMAX %z %many|ZREMRANGEBYRANK %z %rank %rank|\
    ZREMRANGEBYSCORE %z %bound %bound|ZREMRANGEBYLEX lex %lex %lex|\
    XTRIM %t %trim|XTRIM %t %trim ?%trim|XADD %t ?NOMKSTREAM %trim %newid %m %m|\
    HDEL %G &%m|HDEL %G &%m|DEL %k ?bits|SET %s %v|%replace";

pub(super) const READS: &str = "LLEN %l|LLEN %C|LINDEX %l %rank|LINDEX %C %rank|\
    LRANGE %l %rank %rank|LRANGE %C %rank ?%rank|LPOS %l %m ?%lpos ?%lpos ?%lpos|\
    LPOS %l %m COUNT 0 ?%lpos|\
    SCARD %e|SCARD %C|SISMEMBER %e %m|SMISMEMBER %e &%m|SMISMEMBER %C ?%m|SMEMBERS %e|\
    SSCAN %e %cursor COUNT 1000 ?%match|SSCAN %C 0 %badscan|EVAL %scan 0 SSCAN %E %few|\
    SRANDMEMBER %e ?%near|SRANDMEMBER %e %many|SRANDMEMBER %C %far ?1|\
    EVAL %sample 0 SRANDMEMBER %E %far|SUNION %e ?%e ?%C|SINTER %e %e ?%e|SINTER ?absent %e ?%C|\
    SDIFF %e %e ?%e|SDIFF ?absent %e ?%C|\
    ZCARD %z|ZCARD %C|ZSCORE %z %m|ZMSCORE %z &%m|ZMSCORE %C ?%m|ZRANK %z %m|ZREVRANK %z %m|\
    ZRANK lex %m|!ZRANK %z %m %withscore|!ZREVRANK %C %m %withscore ?x|\
    ZCOUNT %z %bound %bound|ZLEXCOUNT lex %lex %lex|ZLEXCOUNT %L %lex %lex|\
    ZRANGE %z %rank %rank ?REV ?WITHSCORES|ZRANGE %C %near %near ?%zrange ?%zrange ?%zrange|\
    ZRANGE %z %bound %bound BYSCORE ?REV ?%limit ?withscores|\
    ZRANGE lex %lex %lex BYLEX ?rev ?%limit|ZRANGE lex %lex %lex BYLEX ?%zrange|\
    ZREVRANGE %z %rank %rank ?WITHSCORES|ZREVRANGE %z %near %near %zrange|\
    ZRANGEBYSCORE %z %bound %bound ?WITHSCORES ?%limit|ZRANGEBYSCORE %C -inf +inf %zrange|\
    ZREVRANGEBYSCORE %z %bound %bound ?%limit ?WITHSCORES|ZRANGEBYLEX lex %lex %lex ?%limit|\
    ZREVRANGEBYLEX lex %lex %lex ?%limit|ZRANGEBYLEX lex - + %zrange|\
    ZSCAN %z %cursor COUNT 1000 ?%match|ZSCAN %C 0 %badscan|EVAL %scan 0 ZSCAN %Z %few|\
    XLEN %t|XLEN %C|XRANGE %t %from %from ?%xcount|XRANGE %C - + ?%xcount|\
    XREVRANGE %t %from %from ?%xcount|XREVRANGE %t + %from ?%xcount|\
    XREAD ?%xcount STREAMS %t %after|XREAD ?%xcount ?%block STREAMS %t %C %after %after|\
    XREAD %block ?%xcount STREAMS %t %after|!XREAD ?COUNT ?STREAMS %t ?%t ?0|\
    HLEN %G|HGET %G %m|HGET %C %m|HMGET %G &%m|HEXISTS %G %m|HSTRLEN %G %m|HGETALL %G|HKEYS %G|\
    HVALS %G|HSCAN %G %cursor COUNT 1000 ?%match|HSCAN %C 0 %badscan|EVAL %scan 0 HSCAN %G %few|\
    BITFIELD_RO bits ?%bitget ?%bitget|BITFIELD_RO bits ?%overflow %bitop|BITFIELD %c %bitget|\
    GET bits|GET %c|MGET %c %c ?bits|STRLEN %c|GETRANGE %c 0 -1|TYPE %C|EXISTS %C %C|TTL %C|\
    KEYS *|DBSIZE|SCAN 0 COUNT 1000 TYPE %type";

/// Returns the usual and the rare choices for a placeholder. Most rare choices are invalid.
pub(super) fn choices(placeholder: &str) -> Option<(&'static str, &'static str)> {
    Some(match placeholder {
        // These keys always have the same type. The keys of `%k` can have any type.
        "%L" => ("l1|l2", "l1"),
        "%E" => ("e1|e2", "e1"),
        "%Z" => ("z1|z2", "z1"),
        "%T" => ("t1|t2", "t1"),
        "%G" => ("g1|g2", "g1"),
        "%l" => ("%L", "%k"),
        "%e" => ("%E", "%k"),
        "%z" => ("%Z", "%k"),
        "%t" => ("%T", "%k"),
        "%c" => ("%L|%E|%Z|%T|lex", "absent"),
        "%C" => ("%c|%c|%c|%G", "absent"),
        "%pair" => ("l1 l2|l2 l1|e1 e2|e2 e1|z1 z2|z2 z1|t1 t2|t2 t1|g1 g2|g2 g1", "l1 l1|g1 g1"),
        "%replace" => {
            ("RENAME %pair|COPY %pair REPLACE|DEL %C|UNLINK %C|MOVE %C 1|EXPIRE %C %ex", "DEL lex")
        }

        "%few" => ("1|2|3|5", "17"),
        "%count" => ("%few|%few|0", "%badcount"),
        "%badcount" => ("-1|x|1.5|9223372036854775808", "-9223372036854775808"),
        "%all" => ("100000|9223372036854775807", "4294967296"),
        "%many" => ("%few|10|30|70", "%all|%badcount"),
        // Redis 7.2 truncates the index of `LSET` to 32 bits if the list is small.
        "%index" => ("%near|%far", "x|100000|9223372036854775808"),
        "%rank" => ("%near|%far|%far|0|-1", "x|%all|-9223372036854775807|9223372036854775808"),
        "%timeout" => ("0.002|2e-3", "-1|x|nan|!1e18|!inf"),
        "%match" => ("MATCH %glob|match m1*", "MATCH *7"),
        "%badscan" => ("COUNT 0|COUNT -1|COUNT x|COUNT|MATCH|TYPE set", "x"),

        "%side" => ("LEFT|RIGHT|left|right", "UP"),
        "%where" => ("BEFORE|AFTER|after", "AT"),
        "%lists" => ("1 %l|2 absent %l|2 %l %C", "0 %l|-1 %l|x %l|3 %l|9223372036854775807 %l"),
        "%popcount" => ("COUNT %count", "COUNT|COUNT 1 COUNT 1|x"),
        "%lpos" => (
            "RANK %near|RANK -1|rank 2|COUNT %count|MAXLEN %many",
            "RANK|x|RANK x|RANK 9223372036854775807|!RANK -9223372036854775808",
        ),

        // Redis 7.0 prints scores with 17 significant digits instead of in their shortest form. It
        // is therefore tested only with scores that look the same in both formats.
        "%number" => (
            "%near|%near|%far|0|1|0.5|-1.25|1e2|1700000000123",
            "inf|-inf|+inf|+3|.5|!0.1|!-1e-7|!1e21|!1700000000123456|!1.7976931348623157e308",
        ),
        "%score" => ("%number", "nan|x|1e999|1x|(1|-nan"),
        "%scored" => ("%number %m", "7 %m"),
        "%tied" => ("0 %m", "0 %m"),
        "%zadd" => ("NX|XX|GT|lt|CH", "INCR|x"),
        "%bound" => ("%number|(%number|-inf|+inf", "nan|x|(x|[1|(nan"),
        "%lex" => ("[%m|(%m|[%m|(%m|-|+", "m1|+a|-a|[|("),
        "%limit" => ("LIMIT %count %near|limit %far %many|LIMIT 0 -1", "LIMIT 1|LIMIT %all %all"),
        "%zrange" => ("REV|BYSCORE|WITHSCORES|%limit", "x"),
        "%withscore" => ("WITHSCORE|withscore", "WITHSCORES"),

        "%id" => ("%recent", "0|0-0|x|1-x|-1|1-|1-2-3|18446744073709551616|-|+|$"),
        "%newid" => ("%next|%next-%few|%next-*", "%id|0-*|*-1"),
        "%from" => {
            ("%id|%id|(%recent|-|+", "(-|(+|(0-0|(18446744073709551615-18446744073709551615")
        }
        "%after" => ("%recent|%recent|0|$|!+", ">|(1|0-0|x|1-x|-1|1-2-3|18446744073709551616|-"),
        "%xcount" => ("COUNT %count|count %many", "COUNT"),
        "%block" => ("BLOCK 1", "BLOCK -1|BLOCK x|BLOCK 0.5"),
        "%trim" => (
            "MAXLEN ?= %many|MINID ?= %id|MAXLEN ~ %many LIMIT %many|minid ~ %id LIMIT %count",
            "MAXLEN 0|MAXLEN 5 LIMIT 5|LIMIT 5|x 5|MAXLEN 1 MINID 1",
        ),

        "%entry" => ("%m %m", "%m 1"),
        "%bitget" => ("GET %bittype %bitoffset", "GET u8|x"),
        "%bitop" => (
            "%bitget|SET %bittype %bitoffset %bits|INCRBY %bittype %bitoffset %bits|%overflow",
            "SET u8 0|INCRBY u8 0 x",
        ),
        "%bittype" => ("u1|u8|i8|i5|u16|i32|u63|i64", "u64|i65|i0|x8|u"),
        "%bitoffset" => ("0|1|7|13|100|#0|#1|#3", "-1|#-1|x|#|4294967296"),
        "%bits" => ("0|1|-1|127|255|-129|70000", "9223372036854775807|-9223372036854775808"),
        "%overflow" => ("OVERFLOW WRAP|OVERFLOW sat|overflow FAIL", "OVERFLOW x"),
        _ => return None,
    })
}

/// Returns the script that a placeholder stands for. The script's first two arguments are a
/// command's name and a key.
pub(super) fn script(placeholder: &str) -> Option<&'static str> {
    Some(match placeholder {
        "%append" => {
            "for i = 1, tonumber(ARGV[4]) do \
             redis.call('XADD', ARGV[2], ARGV[3] .. '-*', 'n', i, 'm', ARGV[5]) end"
        }
        // Puts the popped members back.
        "%spop" => {
            "local popped = redis.call(unpack(ARGV)) \
             if type(popped) == 'string' then popped = {popped} end \
             if not popped or #popped == 0 then return 0 end \
             return {#popped, redis.call('SCARD', ARGV[2]), \
             redis.call('SADD', ARGV[2], unpack(popped))}"
        }
        // Counts the returned elements that are members of the set. If the command's count argument
        // is positive, duplicates are not counted, because the elements must then be distinct.
        "%sample" => {
            "local seen, count = {}, 0 for _, member in ipairs(redis.call(unpack(ARGV))) do \
             if not seen[member] then count = count + redis.call('SISMEMBER', ARGV[2], member) end \
             seen[member] = tonumber(ARGV[3]) > 0 end return count"
        }
        // Follows the cursor to the end.
        "%scan" => {
            "local cursor, all = '0', {} repeat \
             local page = redis.call(ARGV[1], ARGV[2], cursor, 'COUNT', ARGV[3] * 8) \
             cursor = page[1] for _, item in ipairs(page[2]) do all[#all + 1] = item end \
             until cursor == '0' return all"
        }
        _ => return None,
    })
}

/// Returns commands that read everything that is stored for a key: the length, the order and the
/// ranks. They also look up every member that the generator can produce, which checks the index
/// that finds an element by its member name.
pub(super) fn checks(key: &[u8]) -> Option<&'static str> {
    Some(match key {
        b"l1" | b"l2" => "LLEN @|LRANGE @ 0 -1|LINDEX @ %far",
        b"e1" | b"e2" => "SCARD @|SMEMBERS @|SMISMEMBER @ %members",
        b"z1" | b"z2" | b"lex" => {
            "ZCARD @|ZRANGE @ 0 -1 WITHSCORES|ZMSCORE @ %members|ZRANK @ %m|ZREVRANK @ %m|\
             ZRANGE @ %far %far"
        }
        b"t1" | b"t2" => "XLEN @|XRANGE @ - +|XREVRANGE @ %recent - COUNT 1",
        b"g1" | b"g2" => "HLEN @|HGETALL @|HMGET @ %members",
        _ => return None,
    })
}

/// Returns one of a sequence of distinct members. The long ones differ only near the end, and
/// contain bytes that must be escaped.
pub(super) fn member(number: usize) -> Vec<u8> {
    let long = |length: usize| {
        let prefix = b"\0\xff\"\\\xc3 long".iter().copied().cycle().take(length);
        prefix.chain([(number * 37 % 256) as u8]).chain(number.to_string().bytes()).collect()
    };
    match (number, number % 16) {
        (0, _) => Vec::new(),
        (_, 0) => long(420),
        (_, 1..=4) => long(40),
        (_, 5) => format!("é\u{10fe80}{number}").into(),
        (_, 6) => [b"\xff", number.to_string().as_bytes()].concat(),
        (_, 7 | 8) => number.to_string().into(),
        _ => format!("m{number}").into(),
    }
}
