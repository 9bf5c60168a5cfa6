-- The cjson library of Redis. The conversions are native functions, and this chunk keeps their settings.
local arguments, running, encode, decode, null, DEPTH_MAX = ...

local INTEGER_MAX = 2 ^ 31 - 1

local DEFAULTS = table.freeze({
    encode_depth = DEPTH_MAX, precision = 14, encodes_invalid = false, keeps_buffer = true,
    converts_sparse = false, sparse_ratio = 2, sparse_safe_length = 10,
    decode_depth = DEPTH_MAX, decodes_invalid = true, marks_arrays = false,
})

-- A table with this metatable is encoded as an array even if it is empty.
local ARRAY_MARK = table.freeze({ __is_cjson_array = true })

-- The functions that change settings, with the setting of each parameter. A parameter with a `min` is an integer, and any other is a switch.
local PARAMETERS = {
    encode_max_depth = { { setting = "encode_depth", min = 1 } },
    encode_number_precision = { { setting = "precision", min = 1, max = 14 } },
    encode_invalid_numbers = { { setting = "encodes_invalid", third_choice = "null" } },
    encode_keep_buffer = { { setting = "keeps_buffer" } },
    encode_sparse_array = { { setting = "converts_sparse" }, { setting = "sparse_ratio", min = 0 }, { setting = "sparse_safe_length", min = 0 } },
    decode_max_depth = { { setting = "decode_depth", min = 1 } },
    decode_invalid_numbers = { { setting = "decodes_invalid" } },
    decode_array_with_array_mt = { { setting = "marks_arrays" } },
}

-- Returns the new value of a setting, or nil and the problem.
local function parse(parameter, value)
    if parameter.min then
        local number, max = arguments.to_int32(value), parameter.max or INTEGER_MAX
        if type(number) == "number" and number >= parameter.min and number <= max then
            return number
        end
        return nil, `expected integer between {parameter.min} and {max}`
    elseif value == "on" or value == "off" then
        return value == "on"
    elseif type(value) == "boolean" or value == parameter.third_choice then
        return value
    end
    return nil, "invalid option"
end

-- Returns a function that changes the settings for which it gets a value, and returns all of its settings.
local function setter(owner, name, parameters)
    return function(...)
        if select("#", ...) > #parameters then
            error(`bad argument #{#parameters + 1} to '{name}' (found too many arguments)`, 2)
        end

        local settings, values = owner.json_settings or table.clone(DEFAULTS), { ... }
        owner.json_settings = settings
        for position, parameter in parameters do
            if values[position] ~= nil then
                local value, problem = parse(parameter, values[position])
                if problem then
                    error(`bad argument #{position} to '{name}' ({problem})`, 2)
                end
                settings[parameter.setting] = value
            end
            values[position] = settings[parameter.setting]
        end
        return unpack(values, 1, #parameters)
    end
end

-- Creates a copy of the library, which keeps its settings in `owner.json_settings` once they are changed.
local function create(owner)
    local cjson = { null = null, _NAME = "cjson", _VERSION = "2.1.0" }

    function cjson.encode(...)
        if select("#", ...) ~= 1 then
            error("bad argument #1 to 'encode' (expected 1 argument)", 2)
        end

        local settings = owner.json_settings or DEFAULTS
        local json, fault = encode(
            (...), settings.encode_depth, settings.precision, settings.encodes_invalid,
            settings.converts_sparse, settings.sparse_ratio, settings.sparse_safe_length
        )
        return json or error(fault, 2)
    end

    function cjson.decode(...)
        local text = ...
        if select("#", ...) ~= 1 then
            error("bad argument #1 to 'decode' (expected 1 argument)", 2)
        elseif type(text) ~= "string" and type(text) ~= "number" then
            error(`bad argument #1 to 'decode' (string expected, got {type(text)})`, 2)
        end

        local settings = owner.json_settings or DEFAULTS
        local array_mark = if settings.marks_arrays then ARRAY_MARK else nil
        local value, fault = decode(tostring(text), settings.decode_depth, settings.decodes_invalid, array_mark)
        return if fault then error(fault, 2) else value
    end

    function cjson.new()
        return create({})
    end

    for name, parameters in PARAMETERS do
        cjson[name] = setter(owner, name, parameters)
    end
    return cjson
end

return table.freeze(create(running))
