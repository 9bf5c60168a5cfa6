-- The environment of function libraries. While a library's top level runs, it can only register functions. Afterwards, its functions see
-- the globals of a script. This chunk returns that environment and the two functions that evaluate a library.
local script_globals, NAME_BYTES_MAX = ...

local lower = string.lower

-- FUNCTION LIST reports the flags in this order.
local FLAGS = { "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys" }

-- What the library that is being evaluated has registered. It is nil at any other time.
local registered

local function raise(message)
    error({ err = "ERR " .. message }, 0)
end

-- Registration

-- Redis accepts a number in place of a string.
local function as_string(value)
    return if type(value) == "string" or type(value) == "number" then tostring(value) else nil
end

local function read_flags(list)
    if type(list) ~= "table" then
        raise("flags argument to redis.register_function must be a table representing function flags")
    end

    local is_set = {}
    for _, value in ipairs(list) do
        local flag = lower(as_string(value) or "")
        if not table.find(FLAGS, flag) then
            raise("unknown flag given")
        end
        is_set[flag] = true
    end

    local flags = {}
    for _, flag in FLAGS do
        if is_set[flag] then
            table.insert(flags, flag)
        end
    end
    return flags
end

local function read_named_argument(definition, key, value)
    if key == "function_name" then
        definition.name = as_string(value) or raise("function_name argument given to redis.register_function must be a string")
    elseif key == "description" then
        definition.description = as_string(value) or raise("description argument given to redis.register_function must be a string")
    elseif key == "flags" then
        definition.flags = read_flags(value)
    elseif key ~= "callback" then
        raise("unknown argument given to redis.register_function")
    elseif type(value) == "function" then
        definition.callback = value
    else
        raise("callback argument given to redis.register_function must be a function")
    end
end

local function read_named_arguments(arguments)
    if type(arguments) ~= "table" then
        raise("calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
    end

    local definition = {}
    for key, value in pairs(arguments) do
        local name = as_string(key) or raise("named argument key given to redis.register_function is not a string")
        read_named_argument(definition, lower(name), value)
    end

    if not definition.name then
        raise("redis.register_function must get a function name argument")
    end
    if not definition.callback then
        raise("redis.register_function must get a callback argument")
    end
    return definition
end

local function read_positional_arguments(name, callback)
    name = as_string(name) or raise("first argument to redis.register_function must be a string")
    if type(callback) ~= "function" then
        raise("second argument to redis.register_function must be a function")
    end
    return { name = name, callback = callback }
end

local function register_new(...)
    local count = select("#", ...)
    if count ~= 1 and count ~= 2 then
        raise("wrong number of arguments to redis.register_function")
    end

    local definition = if count == 1 then read_named_arguments(...) else read_positional_arguments(...)
    local name = definition.name
    if #name > NAME_BYTES_MAX then
        raise(`the name of a function must not exceed {NAME_BYTES_MAX} bytes`)
    end
    if not string.find(name, "^[A-Za-z0-9_]+$") then
        -- Redis uses its message for library names here too.
        raise("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
    end
    if registered.names[lower(name)] then
        raise("Function already exists in the library")
    end

    registered.names[lower(name)] = true
    table.insert(registered.definitions, definition)
end

-- FUNCTION LOAD has checked these arguments. Checking them again would take most of the time of an evaluation.
local function register_stored(first, callback)
    if callback then
        registered.callbacks[tostring(first)] = callback
    elseif first.function_name and first.callback then
        registered.callbacks[tostring(first.function_name)] = first.callback
    else
        -- The names of the arguments are not in lowercase.
        local definition = read_named_arguments(first)
        registered.callbacks[definition.name] = definition.callback
    end
end

local function register_function(...)
    if not registered then
        raise("redis.register_function can only be called on FUNCTION LOAD command")
    end
    registered.register(...)
end

-- The globals of a library's top level

local STRICT = table.freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})

local function strict(fields)
    return table.freeze(setmetatable(fields, STRICT))
end

local loading_redis = { register_function = register_function }
for _, name in { "log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION", "REDIS_VERSION_NUM" } do
    loading_redis[name] = script_globals.redis[name]
end
strict(loading_redis)

local loading_globals = { redis = loading_redis, server = loading_redis }
-- Luau evaluates the argument of `getmetatable(_G)` first. With `_G`, the error names the function, as in Redis.
loading_globals._G = loading_globals
strict(loading_globals)

-- The globals of a running function

local calling_redis = table.clone(script_globals.redis)

-- Luau's own error for a missing field would not name the field.
function calling_redis.register_function()
    error("attempt to call field 'register_function' (a nil value)", 2)
end

local calling_globals = table.clone(script_globals)
calling_globals.redis = table.freeze(calling_redis)
calling_globals.server = calling_redis
calling_globals._G = calling_globals
strict(calling_globals)

-- The environment

-- The environment is empty, and finds each global in one of the two tables above. A library cannot reach this metatable.
local lookup = { __index = calling_globals }
local environment = table.freeze(setmetatable({}, lookup))

-- Runs a library's top level, which fills `result`. After an error the host drops the interpreter, so the state needs no repair.
local function evaluate(library, result)
    registered = result
    lookup.__index = loading_globals
    library()
    lookup.__index = calling_globals
    registered = nil

    return result
end

-- Checks a new library, and returns the definitions of its functions.
local function definitions_of(library)
    return evaluate(library, { register = register_new, names = {}, definitions = {} }).definitions
end

-- Returns the functions of a stored library, keyed by their names.
local function callbacks_of(library)
    return evaluate(library, { register = register_stored, callbacks = {} }).callbacks
end

return environment, definitions_of, callbacks_of
