//! The calls and scripts that `lua_library.rs` compares with Redis.

const CALL: &str = "$F($A)";
/// For results that are addresses or measurements.
const TYPES: &str = "kinds($F($A))";
const LOOP: &str = "collect($F($A))";
/// Also shows the first argument after the call.
const CHANGE: &str = "changed(function(...) return $F(...) end)($A)";

/// Each row has the names of functions, an expression in which `$F` is the function and `$A` its
/// arguments, and the lists of arguments, which are separated by `|`.
pub(super) const ROWS: &[(&str, &str, &str)] = &[
    ("assert", CALL, "1, 2, 3|false|false, 'text'|nil, 5|$N"),
    ("collectgarbage", TYPES, "'count'|'collect'|'restart'"),
    ("collectgarbage", CALL, "'setpause', 200|'setstepmul', 200|'collect'"),
    ("error", "pcall(function() $F((same($A))) end)", "{err = 'E x'}|{err = 5}|{a = 1}"),
    ("gcinfo os.clock", TYPES, "1"),
    ("getmetatable", "type($F($A))", "setmetatable({}, {})|setmetatable({}, {__metatable = 1})"),
    ("ipairs", LOOP, "{1, 2, nil, 4}|{a = 1}|setmetatable({}, {__index = {1}})"),
    ("pairs", LOOP, "{1, 2, 3}|{a = 1}|setmetatable({}, {__pairs = error})"),
    ("next", CALL, "{5}|{5}, 1|{5, 6}, 1|{a = 1}, 'b'"),
    ("pcall", "($F($A))", "type, 1|error|tostring"),
    ("pcall", "$F(function(...) return ... end, unpack({$A}, 1, 2))", "1, 2"),
    ("rawequal", CALL, "1, 1|1, '1'|'a', 'a'|0/0, 0/0|nil, false"),
    ("rawget", CALL, "{5, 6}, $B|setmetatable({}, {__index = {a = 1}}), 'a'"),
    ("rawset", CALL, "{}, $B, 1|{1}, 1, nil|{}, 0/0, 1"),
    ("select", "$F($A)", "$B, 'a', 'b', 'c'|'#'|'#', nil, nil|'#x', 1"),
    ("setmetatable", CALL, "{1}, nil|{1}, 5|setmetatable({}, {__metatable = 1}), {}"),
    (
        "tonumber",
        CALL,
        "$B|'1e3'|'0x1p4'|' 12 '|'12a'|''|'1 2'|'.5'|'5.'|'inf'|'-0x10'|'1\\0x'|'0b1'|'1_0'|\
         '9007199254740993'|'zz', 36|'-ff', 16|'8', 8|12, 16|'1.5', 10|'11', $B",
    ),
    ("tostring", TYPES, "type"),
    ("type", CALL, "type|cjson.null|$N"),
    ("unpack", CALL, "{1, 2, 3}, $N|{1, 2, 3}, 1, $N|{1, 2, 3}, $B, $B|{1, nil, 3}"),
    (
        "xpcall",
        "$F($A)",
        "function() return 1, 2 end, error|function(...) return ... end, error, 1|\
         function() error({err = 'LIMIT hit', wait = 30}) end, same|\
         function() error('x', 0) end, function(e) return e, 2 end|error, type|same|\
         function() redis.call('INCRBY', 'k', 'x') end, function(e) return e.err end",
    ),
    ("string.byte", CALL, "'abc'|'abc', $B|'abc', 1, $B|'abc', $B, 2|'abc', nil, 2|12, 1, -1"),
    ("string.char", CALL, "$B|65, 0, 255|256|1, 2, 3, 4, 5, 6, 7, 8, 9, 10"),
    ("string.len string.lower string.reverse string.upper", CALL, "'aB\\0\\200\\228'|''|12"),
    ("string.rep", CALL, "'ab', $N|'ab', 2^31|'ab', 2, ','|'', 5|12, 2"),
    ("string.sub", CALL, "'abcde', $B|'abcde', 2, $B|'abcde', $B, 4|12345, 2, 3"),
    (
        "string.find string.match",
        CALL,
        "'abcabc', 'b', $B|'abc', '', $B|'abc', '()$', $B|12345, 34, $B|'a.c', '.', 1, true|\
         'a.c', '.', 1, 0|'a.c', '.', 9, true|'a\\0b', '\\0b'|'a\\0.', '\\0.'|'a\\0b', '.\\0c'|\
         'a\\0b', '%z'|'big', '%g'|'1%g', '%%g'|'aG', '[%G]'|'f(a(b))', '%b()'|'a b', '%f[%w]b'|\
         'abab', '(ab)%1'|'k=v', '^(%w+)=(%w*)$'|'a', '['|'a', '%'|'a', '('|'a)', ')'|\
         '\\228', '%a'|'a-', '[a-]+'|'a]', '[]]'|('ab'):rep(200), ('ab'):rep(150), 3",
    ),
    (
        "string.gmatch string.gfind",
        LOOP,
        "'a=1, b=2', '(%w)=(%w)'|'abc', ''|'abc', '%a*'|'^a', '^a'|'abc', '.', 2|'big', '%g'|\
         'a\\0b', '\\0'|1212, 1",
    ),
    (
        "string.gsub",
        CALL,
        "'aaa', 'a', 'b', $B|'abc', '', '-'|'abc', '%a*', '-'|'abc', '(b)', '%1%0%%'|'a', 'a', '%2'|\
         'a', 'a', '%-'|'a', 'a', '%'|'abc', '%a', {a = 1, b = false}|'abc', '.', string.byte|\
         'abc', '.', {a = {}}|'aa', '^a', 5|'big', '%g', ''|'a\\0b', '\\0', ''|'ab', '()', '%1'",
    ),
    (
        "string.format",
        CALL,
        "'%d', $B|'%x %o %u', 2^63, -1, 2^53|'%5.2f %g %e', $B, $B, $B|'%c', $N|'%i', -3.9|'%+05d', 42|\
         '%q', 'a\\0\\r\\n\"\\200'|'%s', 'a\\0b'|'%5s', 'a\\0b'|'%s', ('a\\0'):rep(50)|\
         '%.3s', ('a\\0'):rep(50)|'\\0%s%%', 'a'|'%-5s.', 'a'|'%s', {}|'%s', true|'%s'|'%y', 1|\
         '%', 1|'%100d', 1|'%.99f', 1/3|'%s %s', 1, 2, 3|'%a', 1",
    ),
    (
        "table.concat",
        CALL,
        "{1, 'b', 3}, ','|{1, 2, 3}, ',', $B|{1, 2, 3}, ',', 1, $B|{1, {}}|{1, 2}, 0|{}, ',', 1, 0",
    ),
    (
        "table.foreach table.foreachi",
        CALL,
        "{5, 6}, function(k, v) return k + v, 1 end|{5}, rawequal",
    ),
    ("table.getn table.maxn", CALL, "{1, 2, 3}|{[1.5] = 1}|{[2^40] = 1}|{[-1] = 1}|{n = 5}"),
    ("table.insert", CHANGE, "{1, 2, 3}, $N, 'v'|{1, 2}, $B|{1}, 1, 2, 3|{[0] = 0, 1}, -1, 'v'"),
    ("table.remove", CHANGE, "{1, 2, 3}, $B|{1, 2, 3}|{[0] = 1}, 0"),
    (
        "table.sort",
        CHANGE,
        "{3, 1, 2}|{'b', 'a', 'B', ''}|{1, 'a'}|{3, 1, 2}, false|{3, 1, 2}, nil|\
         {5, 3, 8, 1, 9, 2, 7, 4, 6, 10}, function(a, b) return a % 3 > b % 3 end",
    ),
    (
        "math.abs math.acos math.asin math.atan math.ceil math.cos math.cosh math.deg math.exp \
         math.floor math.frexp math.log math.log10 math.modf math.rad math.sin math.sinh math.sqrt \
         math.tan math.tanh",
        CALL,
        "$B|0/0|8, 2|100, 10",
    ),
    (
        "math.atan2 math.fmod math.mod math.ldexp math.max math.min math.pow",
        CALL,
        "$B, 3|-5, $B|0/0, 1|1, 2, 3, 4, 5, 6, 7, 8, 9, '10'",
    ),
    ("math.random", "$F($A), math.random()", "$B|$B, 5|-3, $B|-2^31, 2^31 - 1|0, 2^31 - 1|1, 2, 3"),
    ("math.randomseed", "{$F($A)}, math.random(), math.random(1e9)", "$B"),
    (
        "bit.tobit bit.bnot bit.bswap bit.tohex bit.band bit.bor bit.bxor bit.lshift bit.rshift \
         bit.arshift bit.rol bit.ror",
        CALL,
        "$B, 3|0x9ABCDEF1, $N",
    ),
    ("redis.call", CALL, "'ECHO', 'a'|'ECHO', 2^53|'ECHO', -1.5|'ECHO', {}|'GET', 'none'|'PING'"),
    ("redis.pcall", "type($F($A).err)", "'PING'|'ECHO'|'ECHO', true"),
    ("redis.error_reply redis.status_reply", CALL, "'E text'|'-E text'|'word'|''|'a b\\r\\n'|1"),
    ("redis.log", CALL, "$B, 'text'|0, 'a', 1, {}|0"),
    ("redis.replicate_commands", CALL, "1"),
    ("redis.set_repl", CALL, "$B|3, 3"),
    ("redis.sha1hex", CALL, "'a\\0b'|''|12|1, 2"),
    (
        "cjson.encode",
        CALL,
        "$B|{$B}|{[1.5] = 1}|{[4711] = 1}|{[10] = 1}|{[2^40] = 1}|{1, nil, 3}|{a = {b = {}}}|0.1 + 0.2|\
         1/3|1e14|1e14 - 1|123456789012345678|1e-4|1.5e-5|5e-324|99999999999999.5|0/0|cjson.null|\
         0 * -tonumber('1')|'/\\0\\31\\127\\200\"'|type|{[true] = 1}|1, 2",
    ),
    (
        "cjson.decode",
        CALL,
        "'[1, 2.5e3, -0, null, true, {\"a\": []}]'|'+1'|'01'|'-inf'|'Infinity'|'nan'|'0x10'|'1.'|'.5'|\
         '-.5'|'1e'|'1e999'|'9007199254740993'|'1\\0'|'[1]\\0x'|'\"\\\\ud83d\\\\ude00\\\\u0000\"'|\
         '\"\\\\ud83d\"'|'[1,]'|''|'false'|'{\"a\":1,\"a\":2}'|'1', 2",
    ),
    ("cjson.new", "kinds($F($A).encode), $F($A).encode_max_depth(), $F($A)._VERSION", "1"),
    (
        "cjson.encode_max_depth cjson.decode_max_depth",
        "{$F($A)}, (pcall(cjson.encode, {{{}}})), (pcall(cjson.decode, '[[[]]]'))",
        "$B|1, 2",
    ),
    (
        "cjson.encode_number_precision",
        "{$F($A)}, cjson.encode({1/3, 2.5, 25, 0.25, 1234567.891, -1e-7, 0, {[0.12345] = 1}})",
        "$B|14|15",
    ),
    (
        "cjson.encode_sparse_array",
        "{$F($A)}, cjson.encode({[4] = 1}), cjson.encode({[40] = 1})",
        "true|'on'|false, 0|true, $B, 1|true, 2, $B|nil, 50|true, 1, 1, 1",
    ),
    (
        "cjson.encode_invalid_numbers cjson.encode_keep_buffer",
        "{$F($A)}, (pcall(cjson.encode, 1/0)) and cjson.encode({1/0, -1/0, 0/0})",
        "false|'on'|'off'|'null'|true, true",
    ),
    (
        "cjson.decode_invalid_numbers",
        "{$F($A)}, (pcall(cjson.decode, '+1')), (pcall(cjson.decode, '-01')), \
         (pcall(cjson.decode, 'inf')), (pcall(cjson.decode, '-nan')), cjson.decode('[0, -0.5, 10]')",
        "false|'off'|'null'",
    ),
    (
        "cjson.decode_array_with_array_mt",
        "{$F($A)}, cjson.encode(cjson.decode('[[], {}, [1]]')), getmetatable(cjson.decode('[]')), \
         cjson.encode(setmetatable({1, a = 2}, {__is_cjson_array = 1}))",
        "false|'on'",
    ),
    ("cmsgpack.pack", CALL, "$B|{1, 'a', {b = 1.5}}"),
    ("cmsgpack.unpack", CALL, "'\\1\\146\\2\\3'|'\\146\\1'"),
    ("cmsgpack.unpack_one", CALL, "'\\1\\2\\3', $B"),
    ("cmsgpack.unpack_limit", CALL, "'\\1\\2\\3', $B|'\\1\\2\\3', 1, $B"),
    (
        "struct.pack",
        CALL,
        "'b', $B|'>I3', $B|'<l', $B|'>i12', $B|'I16', -1|'fd', $B, $B|'L', 2^63 + 2^11|'i0', 1|\
         '!bi3bi', 1, 2, 3, 4|'!4bi6bxd', 1, 2, 3, 4|'sc2c0', 'a\\0', 'bcd', 12|'c3', 'a'|\
         'b\\0b', 1, 2|'i33', 1|'!3b', 1|'b b', 1|'b1', 1",
    ),
    (
        "struct.unpack",
        CALL,
        "'B', 'abc', $B|'i16', struct.pack('i16', -5)|'>i12', ('\\255'):rep(4) .. ('\\1'):rep(8)|'<I9', ('\\1'):rep(9)|\
         '<i9', ('\\128'):rep(8) .. '\\0'|'>L', '\\128\\0\\0\\0\\0\\0\\4\\1'|'>l', ('\\254'):rep(8)|\
         '!bi3', 'abcdefg'|'Bc0s', '\\2abc\\0'|'dc0', struct.pack('d', 1.5) .. 'ab'|'c0', 'a'|\
         's', 'a'|'I0', ''|'hxf', 'abcdefg'|'b\\0b', 'a'|'i', 'abc'",
    ),
    ("struct.size", CALL, "'bhilTfdx'|'!bi3bi6bd'|'!2bd'|'c10'|'c0'|'s'|'b\\0b'|'z'"),
];

/// Whole scripts, for what is not a function.
pub(super) const STATEMENTS: &[&str] = &[
    r#"return {'\x41', "\u{41}", 'a\z  b', '\u', '\\x41', '\'\x41', "'\x41", '\q\65\-'}"#,
    r"return {[[\x41]], [==[]]'\x41]==], '--', '\x41', '[[', '\x41'}",
    "-- it's\nreturn --[=[ ' ]] ]=] '\\x41'",
    "return {[[\ra\rb\r\nc\n\rd\n\ne]], 'a\\\r\nb'}",
    "-- a\0b\nreturn 'c\0d\\\0'",
    "--!optimize 2\nreturn {math.log(8, 2) * 1000, string.sub('abc', 1, 2^40)}",
    "local function f(level) error('x', level) end\nlocal function g(level) f(level) end\n\
     local texts = {} for level = -1, 3 do texts[level + 2] = select(2, pcall(g, level)) end \
     return texts",
    "return tostring(cjson.null)",
    "return {tostring(true), tostring(nil), tostring(12), tostring('a'), (pcall(tostring))}",
    "return tostring(setmetatable({}, {__tostring = function() return 'text' end}))",
    "local t = {} table.insert(t, 1) table.insert(t, nil) table.insert(t, 2) return t",
    "return {('abc'):sub(2, 1e10), ('abc'):byte(-2^40, 1), ('abc'):find('', 10)}",
    "return bit32.band(1, 1)",
    "return typeof(1)",
    "return type(debug)",
    "return type(require)",
    "return rawlen({})",
    "return vector.create(1, 2, 3)",
    "cjson.encode_sparse_array(true) return cjson.encode({[4711] = 'x'})",
];
