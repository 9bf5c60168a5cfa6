-- Conversions and checks of arguments that several libraries share.
--
-- Luau casts an integer argument directly to 32 bits, which gives the same result for every larger number. Redis casts it to 64 bits
-- first. It then uses all of them for a position in a string, and the low 32 bits for anything else.
local arguments = {}

-- Luau and Redis read a number in the same way if its magnitude is below this limit. No string is that long.
arguments.SMALL = 2 ^ 30
-- A call with more arguments than this is slow enough to need `check_many`.
arguments.FEW = 8

-- Returns nil for a value that is not a number.
local function to_int64(value)
    local number = tonumber(value)
    if not number then
        return nil
    end
    -- In Redis, the result for such a number depends on the processor.
    if not (math.abs(number) < 2 ^ 63) then
        error(`number {number} has no integer representation`)
    end
    return (math.modf(number))
end

-- The next two functions return a value that is not a number unchanged, so that the native function reports it or uses its default.

function arguments.to_int32(value)
    local number = to_int64(value)
    if not number then
        return value
    end
    local low = number % 2 ^ 32
    return if low < 2 ^ 31 then low else low - 2 ^ 32
end

function arguments.to_position(value)
    local number = to_int64(value)
    return if number then math.clamp(number, -arguments.SMALL, arguments.SMALL) else value
end

-- Some native functions convert each argument, and a script can pass the same long string a million times. Converting the arguments here
-- first takes about as long as the native call, and it checks the deadline.
function arguments.check_many(...)
    for _, argument in { ... } do
        local _ = if type(argument) == "table" then tostring(argument) else tonumber(argument)
    end
end

function arguments.with_deadline(native)
    local few = arguments.FEW
    return function(...)
        if select("#", ...) > few then
            arguments.check_many(...)
        end
        return native(...)
    end
end

return arguments
