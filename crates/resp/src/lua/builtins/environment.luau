-- The environment of scripts: the Redis library on top of a subset of Luau's. Every table is read-only, so a script cannot leave anything
-- behind for the next one. This chunk returns the environment, and the functions that run a script and a library's function.
local to_position, running, struct, cjson, REDIS_VERSION, REDIS_VERSION_NUM, command, sha1hex, log, pack_values, unpack_values = ...

local find, gsub, sub = string.find, string.gsub, string.sub
local null = cjson.null
-- Every run uses these, and a local is faster than a global.
local select, type, xpcall = select, type, xpcall

-- The state of the running script. `source_name` is the name of its code in error messages.
local keys, arguments, source_name

-- Errors

local function raise(message)
    error({ err = "ERR " .. message }, 0)
end

-- The line that the script is executing.
local function script_line()
    for level = 2, 20 do
        local source, line = debug.info(level, "sl")
        if source == source_name then
            return line
        end
    end
    return nil
end

-- A script must not catch the end of its time or memory. The host raises those errors as userdata. Luau raises them as strings, and it
-- uses different ones if the allocation was for its stack.
local function is_fatal(fault)
    if type(fault) ~= "string" then
        return type(fault) == "userdata" and fault ~= null
    end
    local ending = sub(fault, -50)
    return fault == "not enough memory"
        or fault == "error in error handling"
        or find(ending, "too many results to unpack$") ~= nil
        or find(ending, "stack overflow %([%a ]+%)$") ~= nil
end

-- Returns the text of an error as Redis words it, with a position in the script instead of one in this file.
local function reword(text, line)
    if line and sub(text, 1, 6) == "redis:" then
        text = gsub(text, "^redis:%d+:", source_name .. ":" .. line .. ":")
    end
    if sub(text, -34) == "attempt to modify a readonly table" then
        return sub(text, 1, -35) .. "Attempt to modify a readonly table"
    end
    return text
end

-- Returns an error as the script sees it, unless the script must not catch it.
local function catch(fault)
    if is_fatal(fault) then
        error(fault, 0)
    end
    return if type(fault) == "string" then reword(fault, script_line()) else fault
end

-- Returns the results of pcall, which is the only function in Redis that replaces an error table with its text.
local function caught(succeeded, ...)
    if succeeded then
        return true, ...
    end

    local fault = catch(...)
    if type(fault) ~= "table" then
        return false, fault
    end
    local text = fault.err
    if type(text) == "string" or type(text) == "number" then
        return false, text
    end
    return false, fault, text
end

-- Returns the results of xpcall.
local function handled(handler, succeeded, ...)
    if succeeded then
        return true, ...
    end
    return false, (handler(catch(...)))
end

-- The redis table

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = REDIS_VERSION, REDIS_VERSION_NUM = REDIS_VERSION_NUM,
}

-- The arguments are passed as one table, because the host would need to allocate a reference for each separate argument.
function redis.pcall(...)
    return (command({ ... }, select("#", ...)))
end

function redis.call(...)
    local reply = command({ ... }, select("#", ...))
    if type(reply) == "table" and reply.err then
        error(reply, 0)
    end
    return reply
end

local function is_one_string(...)
    return select("#", ...) == 1 and type((...)) == "string"
end

function redis.error_reply(...)
    if not is_one_string(...) then
        return { err = "ERR wrong number or type of arguments" }
    end
    local message = string.match(..., "^%-?([^%z]*)")
    local code, space = "ERR", find(message, " ", 1, true)
    if space then
        code, message = sub(message, 1, space - 1), sub(message, space + 1)
    end
    local first = find(message, "[^\r\n]")
    return { err = code .. " " .. (if first then string.match(message, "^.*[^\r\n]", first) else "") }
end

function redis.status_reply(...)
    return if is_one_string(...) then { ok = ... } else { err = "ERR wrong number or type of arguments" }
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        raise("wrong number of arguments")
    end
    local text = ...
    return sha1hex(if type(text) == "string" or type(text) == "number" then tostring(text) else "")
end

function redis.log(level, ...)
    if select("#", ...) == 0 then
        raise("redis.log() requires two arguments or more.")
    end
    level = tonumber(level) or raise("First argument must be a number (log level).")
    if not (level > redis.LOG_DEBUG - 1 and level < redis.LOG_WARNING + 1) then
        raise("Invalid log level.")
    end

    local words = { ... }
    for index = 1, select("#", ...) do
        words[index] = tostring(words[index])
    end
    log(table.concat(words, " "))
end

-- The effects of a script are always stored and replicated, so these two functions change nothing.
function redis.replicate_commands()
    return true
end

function redis.set_repl(...)
    if select("#", ...) ~= 1 then
        raise("redis.set_repl() requires one argument.")
    end
    local flags = tonumber((...)) or 0
    if not (flags > -1 and flags < 4) then
        raise("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
    end
end

-- Argument checks for cmsgpack and bit. The library function must call them directly, so that an error gets the script's position.

local function reject_argument(name, position, count, expected, value)
    local found = if position > count then "no value" else type(value)
    error(`bad argument #{position} to '{name}' ({expected} expected, got {found})`, 4)
end

local function number_argument(name, position, count, value)
    return tonumber(value) or reject_argument(name, position, count, "number", value)
end

local function string_argument(name, position, count, value)
    if type(value) == "string" then
        return value
    end
    return if type(value) == "number" then tostring(value) else reject_argument(name, position, count, "string", value)
end

-- The cmsgpack table

local cmsgpack = { _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0" }

local function converted(result, fault)
    if fault then
        error(fault, 3)
    end
    return result
end

function cmsgpack.pack(...)
    if select("#", ...) == 0 then
        error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2)
    end
    return pack_values({ ... }, select("#", ...))
end

function cmsgpack.unpack(...)
    local results = converted(unpack_values(string_argument("unpack", 1, select("#", ...), (...)), 0, 0))
    return unpack(results, 1, results[0])
end

function cmsgpack.unpack_one(...)
    local count, input, offset = select("#", ...), ...
    offset = if offset == nil then 0 else number_argument("unpack_one", 2, count, offset)
    local results = converted(unpack_values(string_argument("unpack_one", 1, count, input), 1, offset))
    return unpack(results, 1, results[0])
end

function cmsgpack.unpack_limit(...)
    local count, input, limit, offset = select("#", ...), ...
    limit = to_position(number_argument("unpack_limit", 2, count, limit))
    offset = if offset == nil then 0 else number_argument("unpack_limit", 3, count, offset)
    local results = converted(unpack_values(string_argument("unpack_limit", 1, count, input), limit, offset))
    return unpack(results, 1, results[0])
end

-- The bit table, which is LuaBitOp. Luau's bit32 has the same operations, but it truncates fractions and returns unsigned results.

local bit = {}

-- LuaBitOp adds this constant and takes the low 32 bits of the sum's binary representation. That rounds a fraction to the nearest integer.
local ROUNDING_BIAS = 2 ^ 52 + 2 ^ 51

local function to_bits(number)
    local sum = number + ROUNDING_BIAS
    if sum >= 2 ^ 52 and sum < 2 ^ 53 then
        return sum % 2 ^ 32
    end
    return (string.unpack("<I4", string.pack("<d", sum)))
end

local function signed(bits)
    return if bits < 2 ^ 31 then bits else bits - 2 ^ 32
end

for name, operation in { tobit = bit32.bor, bnot = bit32.bnot, bswap = bit32.byteswap } do
    bit[name] = function(...)
        return signed(operation(to_bits(number_argument(name, 1, select("#", ...), (...)))))
    end
end

for name, operation in { band = bit32.band, bor = bit32.bor, bxor = bit32.bxor } do
    bit[name] = function(...)
        local count, operands = select("#", ...), { ... }
        local bits = to_bits(number_argument(name, 1, count, operands[1]))
        -- The order decides which of several invalid arguments is reported.
        for position = count, 2, -1 do
            bits = operation(bits, to_bits(number_argument(name, position, count, operands[position])))
        end
        return signed(bits)
    end
end

for name, operation in { lshift = bit32.lshift, rshift = bit32.rshift, arshift = bit32.arshift, rol = bit32.lrotate, ror = bit32.rrotate } do
    bit[name] = function(...)
        local count, number, distance = select("#", ...), ...
        local bits = to_bits(number_argument(name, 1, count, number))
        return signed(operation(bits, to_bits(number_argument(name, 2, count, distance)) % 32))
    end
end

-- A negative number of digits selects uppercase letters.
function bit.tohex(...)
    local count, number, digits = select("#", ...), ...
    local bits = to_bits(number_argument("tohex", 1, count, number))
    digits = if count < 2 then 8 else signed(to_bits(number_argument("tohex", 2, count, digits)))
    return sub(string.format(if digits < 0 then "%08X" else "%08x", bits), 9 - math.min(math.abs(digits), 8))
end

-- Base functions

-- The pause and the step multiplier of Redis's collector.
local COLLECTOR_DEFAULT = 200

-- A script cannot stop or tune the collector, because later scripts use the same interpreter.
local function collect(option)
    if option == nil or option == "collect" or option == "step" then
        collectgarbage("collect")
        return if option == "step" then true else 0
    elseif option == "count" then
        return collectgarbage("count")
    elseif option == "stop" or option == "restart" then
        return 0
    elseif option == "setpause" or option == "setstepmul" then
        return COLLECTOR_DEFAULT
    end
    error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
end

local function to_text(...)
    return if (...) == null then "userdata: (nil)" else tostring(...)
end

-- The environment

local environment = {
    redis = table.freeze(redis), cjson = cjson, cmsgpack = table.freeze(cmsgpack), bit = table.freeze(bit),
    server = redis, struct = struct, math = math, string = string, table = table,
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
    rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable,
    tonumber = tonumber, tostring = to_text, type = type, unpack = table.unpack, _VERSION = "Lua 5.1",
    collectgarbage = collect, gcinfo = gcinfo, os = table.freeze({ clock = os.clock }),
    pcall = function(...)
        return caught(pcall(...))
    end,
    xpcall = function(body, handler)
        if type(handler) ~= "function" then
            error(`bad argument #2 to 'xpcall' (function expected, got {type(handler)})`, 2)
        end
        return handled(handler, pcall(body))
    end,
}
environment._G = environment
setmetatable(environment, table.freeze({
    __index = function(_, name)
        if name == "KEYS" and keys then
            return keys
        elseif name == "ARGV" and arguments then
            return arguments
        end
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))
table.freeze(environment)

local failed_line

local function note_line(fault)
    failed_line = script_line()
    return fault
end

-- Returns true and the result, nil and a fatal error, or false with the text and the line.
local function run(random_state, code, ...)
    running.random_state, running.json_settings, failed_line = random_state, false, nil
    local succeeded, result = xpcall(code, note_line, ...)
    keys, arguments = nil, nil
    if succeeded then
        return true, result
    elseif is_fatal(result) then
        return nil, result
    elseif type(result) == "table" then
        local text = rawget(result, "err")
        return false, if type(text) == "string" then text else "ERR unknown error", failed_line
    end
    return false, "ERR " .. reword(tostring(result), failed_line), failed_line
end

local function run_script(random_state, script, ...)
    source_name = "user_script"
    keys, arguments = ...
    return run(random_state, script)
end

-- A library's function gets its keys and arguments as parameters instead of as globals.
local function run_function(random_state, callback, ...)
    source_name = "user_function"
    return run(random_state, callback, ...)
end

return environment, run_script, run_function
