-- Checks the arguments of `bit`, `cmsgpack` and `struct`. It runs after the sandbox, so the functions that it uses count their work.

local bitwise, pack_message, unpack_message, pack_struct, unpack_struct, size_struct = ...
local error, ipairs, select, tonumber, tostring, type, unpack = error, ipairs, select, tonumber, tostring, type, unpack
local format, sub = string.format, string.sub

local function checked(converted, value, position, name, expected)
  return converted or error("bad argument #" .. position .. " to '" .. name .. "' (" .. expected .. " expected, got " .. type(value) .. ")", 4)
end

local function number(value, position, name) return (checked(tonumber(value), value, position, name, "number")) end

local function text(value, position, name)
  return (checked((type(value) == "string" or type(value) == "number") and tostring(value), value, position, name, "string"))
end

local function raising(ok, value)
  if not ok then error(value, 3) end
  return value
end

local bit = {}
for _, name in ipairs({ "tobit", "bnot", "bswap" }) do
  bit[name] = function(x) return bitwise(name, number(x, 1, name), 0) end
end
for _, name in ipairs({ "lshift", "rshift", "arshift", "rol", "ror" }) do
  bit[name] = function(x, y) return bitwise(name, number(x, 1, name), number(y, 2, name)) end
end
for _, name in ipairs({ "band", "bor", "bxor" }) do
  bit[name] = function(x, ...)
    local result, others = bitwise("tobit", number(x, 1, name), 0), { ... }
    for at = 1, select("#", ...) do result = bitwise(name, result, number(others[at], at + 1, name)) end
    return result
  end
end

function bit.tohex(x, digits)
  x, digits = bitwise("tobit", number(x, 1, "tohex"), 0) % 4294967296, bitwise("tobit", number(digits or 8, 2, "tohex"), 0)
  if digits == 0 then return "" elseif digits < 0 then return sub(format("%08X", x), digits) end
  return sub(format("%08x", x), -digits)
end

_G.bit = bit

-- The offset of the rest is at index 0 of the decoded values.
local function unpack_limit(bytes, limit, offset)
  local values = raising(unpack_message(text(bytes, 1, "unpack"), number(limit, 2, "unpack"), number(offset or 0, 3, "unpack")))
  return unpack(values, 0, values.n)
end

_G.cmsgpack = {
  pack = function(...) return (raising(pack_message({ ... }, select("#", ...)))) end,
  unpack = function(bytes) return select(2, unpack_limit(bytes, 1 / 0)) end,
  unpack_one = function(bytes, offset) return unpack_limit(bytes, 1, offset) end,
  unpack_limit = unpack_limit,
}

_G.struct = {
  pack = function(layout, ...) return (raising(pack_struct(text(layout, 1, "pack"), { ... }))) end,
  size = function(layout) return (raising(size_struct(text(layout, 1, "size")))) end,
  unpack = function(layout, bytes, start)
    return unpack(raising(unpack_struct(text(layout, 1, "unpack"), text(bytes, 2, "unpack"), number(start or 1, 3, "unpack"))))
  end,
}
