-- Prepares a new Lua state for one script, and returns the function that runs it.
-- Its own instructions count against the budget. A library function whose work the hook cannot see is replaced or charged here.
local charge, call, setresp, random, sha1hex, find, join, repeat_text, encode, decode, line, elementary, null = ...

local G, string, table, math, coroutine = _G, string, table, math, coroutine
local type, error, select, next, rawget, rawequal, tonumber = type, error, select, next, rawget, rawequal, tonumber
local pcall, xpcall, rawset, tostring, unpack, getmetatable = pcall, xpcall, rawset, tostring, unpack, getmetatable
local sub, floor, abs = string.sub, math.floor, math.abs

G.dofile, G.loadfile, G.load, G.loadstring, G.getfenv, G.setfenv, G.newproxy, G.gcinfo, G.print = nil
string.dump, string.gfind, table.foreach, table.foreachi, table.setn = nil

-- Arguments. These raise their error in the caller of the library function.

local function bad(position, name, expected, value, level)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. expected .. " expected, got " .. type(value) .. ")", level or 3)
end

local function as_string(value, position, name)
  local kind = type(value)
  if kind == "string" then return value elseif kind == "number" then return tostring(value) end
  bad(position, name, "string", value, 4)
end

-- The result fits a C int with room to spare, so the C library cannot overflow.
local function as_integer(value, position, name, default)
  if value == nil and default then return default end
  local number = tonumber(value) or bad(position, name, "number", value, 4)
  if number ~= number then return 0 elseif number > 1e9 then return 1e9 elseif number < -1e9 then return -1e9 end
  return number < 0 and 0 - floor(-number) or floor(number)
end

-- What the rewritten script calls (source.rs).

local by_address = { table = true, ["function"] = true, thread = true }

local function key(value)
  if by_address[type(value)] then error("a " .. type(value) .. " cannot be a table key in a replicated script", 2) end
  return value
end

local function text(value)
  if type(value) == "string" and #value > 256 then charge(#value / 16, value) end
  return value
end

local function counted(...)
  local count = select("#", ...)
  if count > 32 then charge(count) end
  return ...
end

-- Errors. No script can catch the end of a budget.

local function is_fatal(failure)
  return failure == "not enough memory" or type(failure) == "userdata" and failure ~= null
end

local function caught(ok, ...)
  if ok then return ok, ... end
  local failure = ...
  if is_fatal(failure) then error(failure, 0) end
  charge(100)
  return ok, failure
end

local function unwrapped(ok, ...)
  local failure = ...
  if not ok and type(failure) == "table" and type(rawget(failure, "err")) == "string" then return ok, failure.err end
  return ok, ...
end

function G.pcall(...) return unwrapped(caught(pcall(...))) end

-- Lua would run the handler before it unwinds, and after an error in the hook that is with the hook turned off.
function G.xpcall(body, handler)
  local function handled(ok, ...)
    if ok then return ok, ... end
    return false, (select(2, caught(pcall(handler, (...)))))
  end
  return handled(caught(pcall(body)))
end

do
  local create, resume = coroutine.create, coroutine.resume
  local function raised(ok, ...)
    if not ok then error((...), 0) end
    return ...
  end
  -- A coroutine has its own count of instructions, and may end before the hook first runs.
  local function charged(body)
    charge(200)
    return create(body)
  end
  coroutine.create = charged
  function coroutine.resume(...) return caught(resume(...)) end
  function coroutine.wrap(body)
    local thread = charged(body)
    return function(...) return raised(caught(resume(thread, ...))) end
  end
end

-- The base library

do
  local named = {}
  -- Objects are numbered in the order of their first `tostring`.
  function G.tostring(value)
    local kind = type(value)
    if not by_address[kind] then return kind == "userdata" and "userdata: (nil)" or tostring(value) end
    local meta = getmetatable(value)
    local method = type(meta) == "table" and rawget(meta, "__tostring")
    if method then return (method(value)) end
    local number = 1
    while named[number] and not rawequal(named[number], value) do number = number + 1 end
    named[number] = value
    return kind .. ": " .. number
  end
end

-- Lua's `next` skips empty slots unseen, so each traversal pays for the largest table that the memory in use could hold.
-- It also finds a removed key by its address, which a new object may have got. So it gets only keys that the table has or has yielded.
local kibibytes, baseline = collectgarbage, 0
do
  local yielded, count, last_table, last_key = {}, 0
  local function begin(list, name)
    if type(list) ~= "table" then bad(1, name, "table", list, 4) end
    local used = kibibytes("count") - baseline
    if used > 256 then charge(used / 4, "") end
  end
  local function check(list, index)
    if by_address[type(index)] then error("invalid key to 'next'", 3) end
    if type(index) ~= "string" or rawget(list, index) ~= nil then return end
    for at = count, 2, -2 do
      if yielded[at] == index and rawequal(yielded[at - 1], list) then return end
    end
    error("invalid key to 'next'", 3)
  end
  local function checked_next(list, index)
    if index == nil or index ~= last_key or not rawequal(list, last_table) then
      begin(list, "next")
      check(list, index)
    end
    local found, value = next(list, index)
    last_table, last_key = list, found
    if found == nil then return nil end
    if type(found) == "string" then yielded[count + 1], yielded[count + 2], count = list, found, count + 2 end
    return found, value
  end
  G.next = checked_next
  function G.pairs(list)
    begin(list, "pairs")
    local position, value
    return function(given, index)
      if index ~= position or not rawequal(given, list) then return checked_next(given, index) end
      position, value = next(list, index)
      -- No key equals NaN, so a second traversal pays again.
      if position == nil then position = 0 / 0 return nil end
      return position, value
    end, list, nil
  end
end
local pairs = G.pairs

function G.rawset(target, name, value) return rawset(target, key(name), value) end
function G.collectgarbage() return 0 end

function G.unpack(list, first, last)
  if type(list) ~= "table" then bad(1, "unpack", "table", list) end
  return counted(unpack(list, as_integer(first, 2, "unpack", 1), as_integer(last, 3, "unpack", #list)))
end

-- string

for _, name in next, { "upper", "lower", "reverse", "format", "sub", "char" } do
  local original = string[name]
  string[name] = function(...) return text(original(...)) end
end

do
  local byte = string.byte
  function string.byte(...) return counted(byte(...)) end
end

function string.rep(piece, count)
  return repeat_text(as_string(piece, 1, "rep"), as_integer(count, 2, "rep"))
end

local function searched(first, ...)
  if first == false then error((...), 0) end
  return first, ...
end

local function offset(subject, init)
  if init < 0 then init = #subject + init + 1 end
  return init < 1 and 0 or init - 1
end

-- The captures of a match, or the whole match if it has none.
local function captures(subject, first, last, ...)
  if not first then return nil elseif ... == nil then return text(sub(subject, first, last)) end
  return ...
end

function string.find(subject, pattern, init, plain)
  subject, pattern = as_string(subject, 1, "find"), as_string(pattern, 2, "find")
  return searched(find(subject, pattern, offset(subject, as_integer(init, 3, "find", 1)), plain and "plain" or "find"))
end

function string.match(subject, pattern, init)
  subject, pattern = as_string(subject, 1, "match"), as_string(pattern, 2, "match")
  return captures(subject, searched(find(subject, pattern, offset(subject, as_integer(init, 3, "match", 1)), "match")))
end

function string.gmatch(subject, pattern)
  subject, pattern = as_string(subject, 1, "gmatch"), as_string(pattern, 2, "gmatch")
  local from = 0
  local function advance(first, last, ...)
    if not first then return end
    from = last < first and first or last
    return captures(subject, first, last, ...)
  end
  return function()
    if from <= #subject then return advance(searched(find(subject, pattern, from, "gmatch"))) end
  end
end

-- Appends the replacement `template` of gsub, in which %0 is `whole` and %1 the first of the other arguments.
local function expand(out, template, whole, ...)
  local from = 1
  while true do
    local at = find(template, "%", from - 1, "plain")
    out[#out + 1] = text(sub(template, from, (at or 0) - 1))
    if not at then return end
    local mark = sub(template, at + 1, at + 1)
    local index = tonumber(mark)
    if index and index > select("#", ...) then error("invalid capture index", 0) end
    out[#out + 1] = index == 0 and whole or index and (select(index, ...)) or mark
    from = at + 2
  end
end

function string.gsub(subject, pattern, replacement, limit)
  subject, pattern = as_string(subject, 1, "gsub"), as_string(pattern, 2, "gsub")
  limit = as_integer(limit, 4, "gsub", #subject + 1)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then replacement = as_string(replacement, 3, "gsub") end
  if sub(pattern, 1, 1) == "^" and limit > 1 then limit = 1 end
  local out, copied, from, count = {}, 0, 0, 0
  local function replace(first, last, ...)
    if not first then return false end
    local whole, value = text(sub(subject, first, last))
    out[#out + 1] = text(sub(subject, copied + 1, first - 1))
    if kind == "function" then
      value = replacement(captures(subject, first, last, ...)) or whole
    elseif kind == "table" then
      value = replacement[(captures(subject, first, last, ...))] or whole
    else
      value = ""
      expand(out, replacement, whole, captures(subject, first, last, ...))
    end
    if type(value) ~= "string" and type(value) ~= "number" then error("invalid replacement value (a " .. type(value) .. ")", 0) end
    out[#out + 1] = value
    copied, from, count = last, last < first and first or last, count + 1
    return true
  end
  while count < limit and from <= #subject and replace(searched(find(subject, pattern, from, "match"))) do end
  out[#out + 1] = text(sub(subject, copied + 1))
  return join(out, "", 1, #out), count
end

-- table

function table.concat(list, separator, first, last)
  if type(list) ~= "table" then bad(1, "concat", "table", list) end
  separator = separator == nil and "" or as_string(separator, 2, "concat")
  local joined, index = join(list, separator, as_integer(first, 3, "concat", 1), as_integer(last, 4, "concat", #list))
  return joined or error("invalid value (at index " .. index .. ") in table for 'concat'", 2)
end

do
  local insert, remove, sort = table.insert, table.remove, table.sort
  -- Charges for the elements that move.
  local function shifting(list, position, name)
    if type(list) ~= "table" then bad(1, name, "table", list, 4) end
    position = as_integer(position, 2, name)
    if abs(#list - position) > 16 then charge(abs(#list - position)) end
    return position
  end
  function table.insert(list, ...)
    if select("#", ...) ~= 2 then return insert(list, ...) end
    return insert(list, shifting(list, (...), "insert"), (select(2, ...)))
  end
  function table.remove(list, position)
    return remove(list, position ~= nil and shifting(list, position, "remove") or nil)
  end
  -- The comparison is always a Lua function, so the hook counts it.
  function table.sort(list, less)
    return sort(list, less and function(a, b) return (less(a, b)) end or function(a, b) return text(a) < b end)
  end
end

function table.maxn(list)
  local largest = 0
  for index in pairs(list) do
    if type(index) == "number" and index > largest then largest = index end
  end
  return largest
end

-- math

for _, name in next, { "acos", "asin", "atan", "atan2", "cos", "cosh", "exp", "log", "log10", "pow", "sin", "sinh", "tan", "tanh" } do
  math[name] = function(x, y)
    if name ~= "pow" and name ~= "atan2" then y = 0 end
    return elementary(name, tonumber(x) or bad(1, name, "number", x), tonumber(y) or bad(2, name, "number", y))
  end
end

-- `a ^ b` is `base(a) ^ b` in the rewritten script.
local raise = {
  __pow = function(box, exponent)
    local number = tonumber(exponent)
    if number then return elementary("pow", tonumber(box[1]), number) end
    return box[1] ^ exponent
  end,
}
local setmetatable = setmetatable
local function base(value) return tonumber(value) and setmetatable({ value }, raise) or value end

function math.randomseed(seed) random(as_integer(seed, 1, "randomseed")) end

function math.random(low, high)
  if low == nil then return random() elseif high == nil then low, high = 1, low end
  low, high = floor(low), floor(high)
  if high < low then error("bad argument to 'random' (interval is empty)", 2) end
  return low + floor(random() * (high - low + 1))
end

-- cjson and redis

local function raising(ok, value)
  if not ok then error(value, 3) end
  return value
end

G.cjson = {
  null = null,
  encode = function(value) return (raising(encode(value))) end,
  decode = function(json) return (raising(decode(as_string(json, 1, "decode")))) end,
}

local function refuse(message) error({ err = "ERR " .. message }) end
local WRONG_ARGUMENTS = "ERR wrong number or type of arguments"

G.redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
  pcall = function(...) return call({ ... }, select("#", ...)) end,
  call = function(...)
    local reply = call({ ... }, select("#", ...))
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  sha1hex = function(...)
    if select("#", ...) ~= 1 then refuse("wrong number of arguments") end
    local value = ...
    return sha1hex((type(value) == "string" or type(value) == "number") and tostring(value) or "")
  end,
  status_reply = function(status) return type(status) == "string" and { ok = status } or { err = WRONG_ARGUMENTS } end,
  error_reply = function(message)
    if type(message) ~= "string" then return { err = WRONG_ARGUMENTS } end
    if sub(message, 1, 1) == "-" then message = sub(message, 2) end
    return { err = text(find(message, " ", 0, "plain") and message or "ERR " .. message) }
  end,
  setresp = function(version)
    version = tonumber(version)
    if version ~= 2 and version ~= 3 then refuse("RESP version must be 2 or 3.") end
    setresp(version == 3)
  end,
  -- The message is dropped: the store does no I/O, and every replay of the log would repeat it.
  log = function(level, ...)
    if select("#", ...) == 0 then refuse("redis.log() requires two arguments or more.") end
    if type(level) ~= "number" or level < 0 or level > 3 then refuse("Invalid log level.") end
  end,
  replicate_commands = function() return true end,
}

local function describe(failure)
  if is_fatal(failure) then return failure end
  local message = type(failure) == "table" and rawget(failure, "err")
  if type(message) ~= "string" then
    message = "ERR " .. ((by_address[type(failure)] or failure == null) and "unknown error" or tostring(failure))
  end
  return { err = message, line = line() }
end

return function(chunk, keys, arguments)
  G.KEYS, G.ARGV, baseline = keys, arguments, kibibytes("count")
  setmetatable(G, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. (type(name) == "string" and name or "?") .. "'", 2)
    end,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
    __metatable = false,
  })
  return xpcall(chunk(key, text, base), describe)
end
