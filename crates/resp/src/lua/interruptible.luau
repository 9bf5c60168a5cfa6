-- Luau checks the deadline only when Lua code calls, returns or loops, and between the steps of a pattern match. Some of its library
-- functions can run for hours without reaching such a check. This chunk replaces them.
local require_thread = ...

local find, sort, foreach, foreachi = string.find, table.sort, table.foreach, table.foreachi

-- The most byte comparisons that one step of a pattern match may need.
local MATCH_STEP_MAX = 2 ^ 31
-- The same limit for a script that runs on an async worker.
local SHORT_MATCH_STEP_MAX = 2 ^ 20
-- A call with more arguments than this is slow enough to need checks.
local FEW_ARGUMENTS = 8

-- Lua 5.1 does not have these two.
string.split, table.move = nil, nil

-- One step such as "[abc]*" can compare every byte of the text with every byte of the set.
local function check_pattern(text, pattern)
    if type(text) ~= "string" or type(pattern) ~= "string" or #text * #pattern <= SHORT_MATCH_STEP_MAX then
        return
    end
    require_thread()
    if #text * #pattern > MATCH_STEP_MAX and find(pattern, "[", 1, true) then
        error("the pattern is too long for a string of this size", 3)
    end
end

local gsub = string.gsub

for _, name in { "match", "gmatch", "gsub" } do
    local native = string[name]
    string[name] = function(text, pattern, ...)
        check_pattern(text, pattern)
        return native(text, pattern, ...)
    end
end

-- A plain search never checks the deadline, so a long one is turned into a pattern match.
function string.find(text, pattern, start, is_plain)
    if not is_plain then
        check_pattern(text, pattern)
    end
    if type(pattern) ~= "string" or #pattern <= 256 or not is_plain and find(pattern, "[%^%$%*%+%?%.%(%[%%%-]") then
        return find(text, pattern, start, is_plain)
    end
    local first, last = find(text, gsub(pattern, "%p", "%%%0") .. "()", start)
    if first then
        return first, last
    end
    return nil
end

-- These functions convert each argument, and a script can pass the same long string a million times. Converting the arguments here first
-- takes about as long as the native call, and it checks the deadline.
local function with_checked_arguments(native)
    return function(...)
        if select("#", ...) > FEW_ARGUMENTS then
            for _, argument in { ... } do
                local _ = if type(argument) == "table" then tostring(argument) else tonumber(argument)
            end
        end
        return native(...)
    end
end

math.max, math.min = with_checked_arguments(math.max), with_checked_arguments(math.min)
for _, name in { "char", "format", "pack" } do
    string[name] = with_checked_arguments(string[name])
end

-- A native function that calls another native function does not check the deadline either.
local function in_lua(callback)
    if type(callback) ~= "function" then
        return callback
    end
    return function(a, b)
        return (callback(a, b))
    end
end

local function is_less(a, b)
    return a < b
end

function table.sort(list, comes_first)
    return sort(list, in_lua(comes_first) or is_less)
end

function table.foreach(list, callback)
    return foreach(list, in_lua(callback))
end

function table.foreachi(list, callback)
    return foreachi(list, in_lua(callback))
end

function table.find(list, wanted, start)
    local index = start or 1
    while rawget(list, index) ~= nil do
        if rawget(list, index) == wanted then
            return index
        end
        index += 1
    end
    return nil
end
