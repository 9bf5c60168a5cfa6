-- Replaces the functions of `math` that differ from those of Redis, or that can run for hours without a check of the deadline.
local arguments, running = ...

local ldexp, log = math.ldexp, math.log
local SMALL, to_int32 = arguments.SMALL, arguments.to_int32

math.max, math.min = arguments.with_deadline(math.max), arguments.with_deadline(math.min)
math.mod = math.fmod

-- Lua 5.1 ignores a second argument, which Luau takes as the base.
function math.log(number)
    return log(number)
end

function math.ldexp(fraction, exponent)
    return ldexp(fraction, to_int32(exponent))
end

-- Random numbers come from the rand48 generator of POSIX, whose next state is (0x5DEECE66D * state + 11) mod 2^48. The product does not
-- fit into a double, so both factors are split into halves of 24 bits.
local HALF = 2 ^ 24
local MULTIPLIER_HIGH, MULTIPLIER_LOW, INCREMENT = 0x5DE, 0xECE66D, 11
-- srand48 puts these 16 bits below the seed.
local SEED_SUFFIX = 0x330E
-- lrand48 returns the high 31 bits of the state.
local DRAW_MAX = 2 ^ 31 - 1

local function integer_argument(name, position, value)
    local number = to_int32(value)
    if type(number) ~= "number" then
        error(`bad argument #{position} to '{name}' (number expected, got {type(value)})`, 3)
    end
    return number
end

function math.randomseed(seed)
    running.random_state = integer_argument("randomseed", 1, seed) % 2 ^ 32 * 2 ^ 16 + SEED_SUFFIX
end

function math.random(...)
    local high, low = running.random_state // HALF, running.random_state % HALF
    local middle = (high * MULTIPLIER_LOW + low * MULTIPLIER_HIGH) % HALF
    local state = (middle * HALF + low * MULTIPLIER_LOW + INCREMENT) % 2 ^ 48
    running.random_state = state
    local fraction = state // 2 ^ 17 % DRAW_MAX / DRAW_MAX

    local count, first, last = select("#", ...), ...
    if count == 0 then
        return fraction
    elseif count == 1 then
        first, last = 1, first
    elseif count > 2 then
        error("wrong number of arguments", 2)
    end

    if type(first) ~= "number" or first % 1 ~= 0 or math.abs(first) >= SMALL then
        first = integer_argument("random", 1, first)
    end
    if type(last) ~= "number" or last % 1 ~= 0 or math.abs(last) >= SMALL then
        last = integer_argument("random", count, last)
    end
    if first > last then
        error(`bad argument #{count} to 'random' (interval is empty)`, 2)
    end

    -- In Redis, the size of the interval overflows at 2^31.
    local size = last - first + 1
    return math.floor(fraction * (if size < 2 ^ 31 then size else size - 2 ^ 32)) + first
end

table.freeze(math)
