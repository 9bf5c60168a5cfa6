-- Replaces the functions of `table` that differ from those of Lua 5.1, or that can run for hours without a check of the deadline.
local arguments = ...

local concat, insert, remove = table.concat, table.insert, table.remove
local sort, foreach, foreachi = table.sort, table.foreach, table.foreachi
local SMALL, to_int32 = arguments.SMALL, arguments.to_int32

-- The most values that unpack returns, which is as many as a command can have arguments.
local UNPACK_MAX = 250000

-- Lua 5.1 does not have this function.
table.move = nil

-- Positions

function table.concat(list, separator, first, last)
    if first ~= nil and (type(first) ~= "number" or not (math.abs(first) < SMALL)) then
        first = to_int32(first)
    end
    if last ~= nil and (type(last) ~= "number" or not (math.abs(last) < SMALL)) then
        last = to_int32(last)
    end
    return concat(list, separator, first, last)
end

function table.insert(...)
    local list, position, value = ...
    if select("#", ...) ~= 3 or type(position) == "number" and position >= 1 and position < SMALL then
        insert(...)
        return
    end

    -- Lua 5.1 moves the elements even if the position is before the first one.
    position = to_int32(position)
    if type(list) == "table" and type(position) == "number" and position < 1 then
        for index = rawlen(list), position, -1 do
            rawset(list, index + 1, rawget(list, index))
        end
    end
    insert(list, position, value)
end

function table.remove(list, position)
    if position ~= nil and (type(position) ~= "number" or not (math.abs(position) < SMALL)) then
        position = to_int32(position)
    end
    return remove(list, position)
end

function table.unpack(list, first, last)
    if first ~= nil and (type(first) ~= "number" or not (math.abs(first) < SMALL)) then
        first = to_int32(first)
    end
    if last ~= nil and (type(last) ~= "number" or not (math.abs(last) < SMALL)) then
        last = to_int32(last)
    end

    -- Dramatiq finds this limit with pcall. Luau's own error cannot be caught, because it may also mean that the memory has run out.
    if type(list) == "table" and (tonumber(last) or rawlen(list)) - (tonumber(first) or 1) >= UNPACK_MAX then
        error("too many results to unpack (the limit is " .. UNPACK_MAX .. ")", 2)
    end
    return unpack(list, first, last)
end

-- Loops

-- A native function that calls another native function does not check the deadline.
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
    return sort(list, if comes_first == nil then is_less else in_lua(comes_first))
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

table.freeze(table)
