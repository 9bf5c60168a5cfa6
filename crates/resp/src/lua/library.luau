-- The environment of scripts: Redis's library over a part of Luau's, all of it read-only, so that no script leaves anything to the next.
-- Gives the environment, and the function that runs a script.
local sha1hex, log, encode, decode, null = ...

-- Of the script under way.
local command, keys, arguments, failed_line

local function raise(message)
    failed_line = debug.info(3, "l")
    error({ err = message }, 0)
end

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = "7.2.4", REDIS_VERSION_NUM = 0x070204,
}

function redis.pcall(...)
    return (command(...))
end

function redis.call(...)
    local reply = command(...)
    if type(reply) == "table" and reply.err then
        raise(reply.err)
    end
    return reply
end

function redis.error_reply(text)
    if type(text) ~= "string" then
        return { err = "ERR wrong number or type of arguments" }
    end
    text = string.gsub(text, "^%-", "")
    return { err = if string.find(text, " ", 1, true) then text else "ERR " .. text }
end

function redis.status_reply(text)
    return if type(text) == "string" then { ok = text } else { err = "ERR wrong number or type of arguments" }
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        raise("ERR wrong number of arguments")
    end
    local text = ...
    return sha1hex(if type(text) == "string" or type(text) == "number" then tostring(text) else "")
end

function redis.log(level, ...)
    if select("#", ...) == 0 then
        raise("ERR redis.log() requires two arguments or more.")
    end
    local words = { ... }
    for index = 1, select("#", ...) do
        words[index] = tostring(words[index])
    end
    log(table.concat(words, " "))
end

-- Effects are what is replicated, always.
function redis.replicate_commands()
    return true
end

local function converter(convert)
    return function(value)
        local result, fault = convert(value)
        if fault then
            error(fault, 2)
        end
        return result
    end
end

-- A script can't catch the end of its time or memory, which come as an error of the host or with Luau's own text.
local function is_fatal(fault)
    return type(fault) == "userdata" and fault ~= null or fault == "not enough memory"
end

local function caught(succeeded, ...)
    if succeeded then
        return true, ...
    end
    local fault = ...
    if is_fatal(fault) then
        error(fault, 0)
    end
    return false, if type(fault) == "table" and type(rawget(fault, "err")) == "string" then fault.err else fault
end

local function handled(handler, succeeded, ...)
    if succeeded then
        return true, ...
    end
    return false, handler(...)
end

-- Luau looks at the time in calls, loops and patterns alone. These functions could run for hours without one.
local find, sort = string.find, table.sort
string.split, table.move = nil, nil

function string.find(text, pattern, start, is_plain)
    if type(pattern) ~= "string" or #pattern <= 256 or not is_plain and find(pattern, "[%^%$%*%+%?%.%(%[%%%-]") then
        return find(text, pattern, start, is_plain)
    end
    local first, last = find(text, string.gsub(pattern, "%p", "%%%0") .. "()", start)
    if first then
        return first, last
    end
    return nil
end

local function is_less(a, b)
    return a < b
end

function table.sort(list, comes_first)
    return sort(list, comes_first or is_less)
end

local environment = {
    redis = table.freeze(redis),
    cjson = table.freeze({ encode = converter(encode), decode = converter(decode), null = null }),
    math = table.freeze(math), string = table.freeze(string), table = table.freeze(table),
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
    rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable,
    tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, _VERSION = "Lua 5.1",
    pcall = function(...)
        return caught(pcall(...))
    end,
    xpcall = function(body, handler)
        return handled(handler, caught(pcall(body)))
    end,
}
environment._G = environment
setmetatable(environment, table.freeze({
    __index = function(_, name)
        if name == "KEYS" then
            return keys
        elseif name == "ARGV" then
            return arguments
        end
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))
table.freeze(environment)
table.freeze(getmetatable(""))

-- Gives the script's result; or nil, its error and the line of that.
return environment, function(script, ...)
    command, keys, arguments = ...
    failed_line = nil
    local succeeded, result = pcall(script)
    command, keys, arguments = nil, nil, nil
    if succeeded then
        return result
    elseif is_fatal(result) then
        error(result, 0)
    elseif type(result) == "table" and type(rawget(result, "err")) == "string" then
        return nil, result.err, failed_line
    end
    local text = tostring(result)
    return nil, "ERR " .. text, tonumber(string.match(text, "^user_script:(%d+):") or "")
end
