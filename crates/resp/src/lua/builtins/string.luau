-- Replaces the functions of `string` that differ from those of Lua 5.1, or that can run for hours without a check of the deadline.
local arguments, require_thread = ...

local byte, find, format, gmatch, gsub = string.byte, string.find, string.format, string.gmatch, string.gsub
local match, rep, sub = string.match, string.rep, string.sub
local SMALL, FEW, to_int32, to_position = arguments.SMALL, arguments.FEW, arguments.to_int32, arguments.to_position

-- Lua 5.1 does not have this function.
string.split = nil

string.char, string.pack = arguments.with_deadline(string.char), arguments.with_deadline(string.pack)

-- Positions and counts

function string.sub(text, first, last)
    if type(first) ~= "number" or not (math.abs(first) < SMALL) then
        first = to_position(first)
    end
    if last ~= nil and (type(last) ~= "number" or not (math.abs(last) < SMALL)) then
        last = to_position(last)
    end
    return sub(text, first, last)
end

function string.byte(text, first, last)
    if first ~= nil and (type(first) ~= "number" or not (math.abs(first) < SMALL)) then
        first = to_position(first)
    end
    if last == nil then
        return byte(text, if first == nil then 1 else first)
    elseif type(last) ~= "number" or not (math.abs(last) < SMALL) then
        last = to_position(last)
    end
    return byte(text, first, last)
end

function string.rep(text, count)
    if type(count) ~= "number" or not (math.abs(count) < SMALL) then
        count = to_int32(count)
    end
    return rep(text, count)
end

-- Patterns

-- The most byte comparisons that one step of a pattern match may need.
local MATCH_STEP_MAX = 2 ^ 31
-- The same limit for a script that runs on an async worker.
local SHORT_MATCH_STEP_MAX = 2 ^ 20
-- A plain search for a longer text is slow enough to need checks of the deadline.
local PLAIN_BYTES_MAX = 256
local SPECIAL_CHARACTER = "[%^%$%*%+%?%.%(%[%%%-]"

-- The short patterns that have passed `check_pattern`. Without them, a loop over `string.match` would spend half of its time on checks.
local known_patterns, known_count = {}, 0
local KNOWN_PATTERNS_MAX, KNOWN_PATTERN_BYTES_MAX = 128, 64
-- A known pattern needs no check if the text has at most this length.
local SHORT_TEXT_MAX = SHORT_MATCH_STEP_MAX / KNOWN_PATTERN_BYTES_MAX

local function check_syntax(pattern)
    if find(pattern, "\0", 1, true) then
        error("a pattern must not contain a zero byte, because Redis ignores the rest; write %z instead")
    end
    if find(pattern, "%g", 1, true) or find(pattern, "%G", 1, true) then
        for class in gmatch(pattern, "%%(.)") do
            if class == "g" or class == "G" then
                error(`Redis has no character class %{class}; write {class} for the letter, or [!-~] for a printable character`)
            end
        end
    end
end

local function check_pattern(text, pattern)
    if type(pattern) ~= "string" then
        return
    end

    if not known_patterns[pattern] then
        check_syntax(pattern)
        if #pattern <= KNOWN_PATTERN_BYTES_MAX then
            if known_count == KNOWN_PATTERNS_MAX then
                known_patterns, known_count = {}, 0
            end
            known_patterns[pattern] = true
            known_count += 1
        end
    end

    -- One step such as "[abc]*" can compare every byte of the text with every byte of the set.
    if type(text) == "string" and #text * #pattern > SHORT_MATCH_STEP_MAX then
        require_thread()
        if #text * #pattern > MATCH_STEP_MAX and find(pattern, "[", 1, true) then
            error("the pattern is too long for a string of this size")
        end
    end
end

-- Lua 5.1 starts a search at the end of the text if the position is beyond it, whereas Luau finds nothing.
local function search_start(text, start)
    start = to_position(start)
    return if type(start) == "number" then math.min(start, string.len(text) + 1) else start
end

function string.match(text, pattern, start)
    if not known_patterns[pattern] or type(text) ~= "string" or #text > SHORT_TEXT_MAX then
        check_pattern(text, pattern)
    end
    if start ~= nil and (type(start) ~= "number" or type(text) ~= "string" or not (math.abs(start) <= #text)) then
        start = search_start(text, start)
    end
    return match(text, pattern, start)
end

function string.gmatch(text, pattern)
    if not known_patterns[pattern] or type(text) ~= "string" or #text > SHORT_TEXT_MAX then
        check_pattern(text, pattern)
    end
    return gmatch(text, pattern)
end

string.gfind = string.gmatch

function string.gsub(text, pattern, replacement, limit)
    if not known_patterns[pattern] or type(text) ~= "string" or #text > SHORT_TEXT_MAX then
        check_pattern(text, pattern)
    end
    if limit ~= nil and (type(limit) ~= "number" or not (math.abs(limit) < SMALL)) then
        limit = to_int32(limit)
    end
    return gsub(text, pattern, replacement, limit)
end

-- Lua 5.1 looks for special characters only up to the first zero byte. If there are none, it searches for the whole pattern as plain text.
local function is_plain_binary(pattern)
    local zero = type(pattern) == "string" and find(pattern, "\0", 1, true)
    return zero and not find(sub(pattern, 1, zero), SPECIAL_CHARACTER)
end

function string.find(text, pattern, start, is_plain)
    if not is_plain and (not known_patterns[pattern] or type(text) ~= "string" or #text > SHORT_TEXT_MAX) then
        is_plain = is_plain_binary(pattern)
        if not is_plain then
            check_pattern(text, pattern)
        end
    end
    if start ~= nil and (type(start) ~= "number" or type(text) ~= "string" or not (math.abs(start) <= #text)) then
        start = search_start(text, start)
    end
    if type(pattern) ~= "string" or #pattern <= PLAIN_BYTES_MAX or not is_plain and find(pattern, SPECIAL_CHARACTER) then
        return find(text, pattern, start, is_plain)
    end

    -- A plain search never checks the deadline, so a long one is turned into a pattern match.
    local first, last = find(text, gsub(pattern, "%p", "%%%0") .. "()", start)
    if first then
        return first, last
    end
    return nil
end

-- Formatting

-- Redis cuts a formatted item at its first zero byte, unless the item is a string of this length without a precision.
local UNFORMATTED_BYTES_MIN = 100

local function check_zero_bytes(template, ...)
    local values, used = { ... }, 0
    for item in gmatch(template, "%%[-+ #%d.]*.") do
        if item == "%%" then
            continue
        end

        used += 1
        local value = values[used]
        local is_kept = type(value) == "string" and #value >= UNFORMATTED_BYTES_MIN and match(item, "^[^.]*s$")
        if not is_kept and find(format(item, value), "\0", 1, true) then
            error(`bad argument #{used + 1} to 'format' (Redis would cut it at a zero byte; join the strings with .. instead)`)
        end
    end
end

function string.format(...)
    if select("#", ...) > FEW then
        arguments.check_many(...)
    end

    local text = format(...)
    if find(text, "\0", 1, true) then
        check_zero_bytes(...)
    end
    return text
end

table.freeze(string)
table.freeze(getmetatable(""))
