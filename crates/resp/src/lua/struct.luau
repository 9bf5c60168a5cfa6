-- The struct library of Redis. It differs from string.pack in its sizes, in "s" and "c0", and in letting integers wrap around.
local SIZES = { b = 1, B = 1, h = 2, H = 2, l = 8, L = 8, T = 8, i = 4, I = 4, f = 4, d = 8, x = 1, c = 1, s = 0 }
local INTEGER_BYTES_MAX = 32

-- Calls `visit` with each field's letter, size, byte order and alignment.
local function each_field(format, visit)
    local order, alignment_max = "<", 1
    for letter, digits in string.gmatch(format, "(.)(%d*)") do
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
    local bytes, rest = {}, math.modf(number)
    for index = 1, size do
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
    field = in_order(order, field)
    local number = if letter == string.lower(letter) and (string.byte(field, -1) or 0) >= 128 then -1 else 0
    for index = #field, 1, -1 do
        number = number * 256 + string.byte(field, index)
    end
    return number
end

local struct = {}

function struct.pack(format, ...)
    local values, used, parts, length = { ... }, 0, {}, 0
    each_field(format, function(letter, size, order, alignment)
        local part = "\0"
        if letter ~= "x" then
            used += 1
            part = string.rep("\0", -length % alignment) .. pack_field(letter, size, order, values[used], used + 1)
        end
        table.insert(parts, part)
        length += #part
    end)
    return table.concat(parts)
end

function struct.unpack(format, data, start)
    require_that(type(data) == "string" or type(data) == "number", "unpack", 2, "string expected")
    local text, offset, values = tostring(data), (start or 1) - 1, {}
    require_that(offset >= 0, "unpack", 3, "offset must be 1 or greater")
    each_field(format, function(letter, size, order, alignment)
        offset += -offset % alignment
        if letter == "s" then
            size = (string.find(text, "\0", offset + 1, true) or error("unfinished string in data")) - offset
        elseif letter == "c" and size == 0 then
            size = tonumber(table.remove(values) or "") or error("format 'c0' needs a previous size")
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
        length += -length % alignment + size
    end)
    return length
end

return table.freeze(struct)
