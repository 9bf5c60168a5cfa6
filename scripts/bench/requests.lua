-- A script for wrk that sends the HTTP equivalents of GET and MSET for random keys. Its arguments
-- are "get" or "batch", and the number of keys.
local kind, keys, has_reported

function init(arguments)
    kind, keys = arguments[1], tonumber(arguments[2])
    math.randomseed(os.time())
end

local function random()
    return string.format("%012d", math.random(keys) - 1)
end

function request()
    if kind == "get" then
        return wrk.format("GET", "/kv-store/v1/kv/key:" .. random() .. "/?raw=true")
    end
    local items, used = {}, {}
    while #items < 100 do
        local key, value = random(), ""
        for _ = 1, 8 do
            value = value .. random()
        end
        -- Unlike MSET, a batch must not contain a key twice.
        if not used[key] then
            used[key] = true
            items[#items + 1] = '{"key":"key:' .. key .. '","value":"' .. value .. '"}'
        end
    end
    local headers = { ["Content-Type"] = "application/json", Prefer = "return=minimal" }
    local body = '{"items":[' .. table.concat(items, ",") .. "]}"
    return wrk.format("POST", "/kv-store/v1/kv/batch/", headers, body)
end

-- Some of the random keys do not exist, so a read may get 404.
function response(status)
    if status >= 300 and not (kind == "get" and status == 404) and not has_reported then
        has_reported = true
        print("unexpected status " .. status)
    end
end
