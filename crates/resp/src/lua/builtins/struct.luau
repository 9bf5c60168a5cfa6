-- The struct library of Redis. It differs from string.pack in its sizes, in "s" and "c0", and in letting integers wrap around.
local arguments = ...

local SIZES = { b = 1, B = 1, h = 2, H = 2, l = 8, L = 8, T = 8, i = 4, I = 4, f = 4, d = 8, x = 1, c = 1, s = 0 }
local INTEGER_BYTES_MAX = 32
-- Redis computes with integers of this size. It writes zeros into the further bytes of a field, and ignores them when it reads.
local SIGNIFICANT_BYTES = 8

-- Calls `visit` with each field's letter, size, byte order and alignment.
local function each_field(format, visit)
    local order, alignment_max = "<", 1
    for letter, digits in string.gmatch(string.match(format, "^%Z*"), "(.)(%d*)") do
        local number = tonumber(digits)
        if number and not string.find("iIc!", letter, 1, true) then
            letter = string.sub(digits, 1, 1)
        elseif number and number >= 2 ^ 31 then
            error("integral size overflow")
        end
        if letter == "<" or letter == ">" then
            order = letter
        elseif letter == "!" then
            alignment_max = number or 8
            if alignment_max == 0 or bit32.band(alignment_max, alignment_max - 1) ~= 0 then
                error(`alignment {alignment_max} is not a power of 2`)
            end
        elseif SIZES[letter] then
            local size = number or SIZES[letter]
            if letter ~= "c" and size > INTEGER_BYTES_MAX then
                error(`integral size {size} is larger than limit of {INTEGER_BYTES_MAX}`)
            end
            visit(letter, size, order, if letter == "c" then 1 else math.clamp(size, 1, alignment_max))
        elseif letter ~= " " then
            error(`invalid format option '{letter}'`)
        end
    end
end

local function require_that(condition, name, position, problem)
    if not condition then
        error(`bad argument #{position} to '{name}' ({problem})`)
    end
    return condition
end

-- This is Redis's formula, which aligns a field only if its size is a power of 2.
local function padding(offset, alignment)
    return bit32.band(alignment - bit32.band(offset, alignment - 1), alignment - 1)
end

local function in_order(order, little_endian)
    return if order == "<" then little_endian else string.reverse(little_endian)
end

local function pack_field(letter, size, order, value, position)
    if letter == "c" or letter == "s" then
        require_that(type(value) == "string" or type(value) == "number", "pack", position, "string expected")
        local text = tostring(value)
        require_that(#text >= size, "pack", position, "string too short")
        return if letter == "s" then text .. "\0" elseif size == 0 then text else string.sub(text, 1, size)
    end
    local number = require_that(tonumber(value), "pack", position, "number expected")
    if letter == "f" or letter == "d" then
        return string.pack(order .. letter, number)
    end
    require_that(number >= -2 ^ 63 and number < 2 ^ 64, "pack", position, "number has no integer representation")
    local bytes, rest = table.create(size, 0), math.modf(number)
    for index = 1, math.min(size, SIGNIFICANT_BYTES) do
        bytes[index], rest = rest % 256, rest // 256
    end
    return in_order(order, string.char(unpack(bytes)))
end

local function unpack_field(letter, order, field)
    if letter == "c" or letter == "s" then
        return if letter == "c" then field else string.sub(field, 1, -2)
    elseif letter == "f" or letter == "d" then
        return (string.unpack(order .. letter, field))
    end
    if #field == 0 then
        return 0
    end
    local is_signed = letter == string.lower(letter)
    if is_signed and #field > SIGNIFICANT_BYTES and #field % SIGNIFICANT_BYTES ~= 0 then
        error(`Redis misreads the sign of 'i{#field}'; use 'i8' or 'i16' instead`)
    end
    local integer = (if is_signed then "<i" else "<I") .. math.min(#field, SIGNIFICANT_BYTES)
    return (string.unpack(integer, in_order(order, field)))
end

local struct = {}

function struct.pack(format, ...)
    local values, used, parts, length = { ... }, 0, {}, 0
    each_field(format, function(letter, size, order, alignment)
        local part = "\0"
        if letter ~= "x" then
            used += 1
            part = string.rep("\0", padding(length, alignment)) .. pack_field(letter, size, order, values[used], used + 1)
        end
        table.insert(parts, part)
        length += #part
    end)
    return table.concat(parts)
end

function struct.unpack(format, data, start)
    require_that(type(data) == "string" or type(data) == "number", "unpack", 2, "string expected")
    local text, offset, values = tostring(data), (if start == nil then 1 else arguments.to_position(start)) - 1, {}
    require_that(offset >= 0, "unpack", 3, "offset must be 1 or greater")
    each_field(format, function(letter, size, order, alignment)
        offset += padding(offset, alignment)
        if letter == "s" then
            size = (string.find(text, "\0", offset + 1, true) or error("unfinished string in data")) - offset
        elseif letter == "c" and size == 0 then
            size = tonumber(table.remove(values) or "") or error("format 'c0' needs a previous size")
            size = math.modf(size)
        end
        require_that(size >= 0 and offset + size <= #text, "unpack", 2, "data string too short")
        if letter ~= "x" then
            table.insert(values, unpack_field(letter, order, string.sub(text, offset + 1, offset + size)))
        end
        offset += size
    end)
    table.insert(values, offset + 1)
    return unpack(values)
end

function struct.size(format)
    local length = 0
    each_field(format, function(letter, size, _, alignment)
        require_that(letter ~= "s" and (letter ~= "c" or size > 0), "size", 1, "options 's' and 'c0' have no fixed size")
        length += padding(length, alignment) + size
    end)
    return length
end

return table.freeze(struct)
