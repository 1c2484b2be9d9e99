-- The Lua side of gsub.rs. Calls with a limit or with numbers go to the version of the sandbox.
local substitute, matches, splice = ...
local general, type, error, unpack = string.gsub, type, error, unpack

function string.gsub(subject, pattern, replacement, limit)
  local kind = type(replacement)
  local is_usual = limit == nil and type(subject) == "string" and type(pattern) == "string"
  if not is_usual or kind ~= "string" and kind ~= "function" and kind ~= "table" then
    return general(subject, pattern, replacement, limit)
  elseif kind == "string" then
    local result, count = substitute(subject, pattern, replacement)
    return result or error(count, 0), count
  end
  local values, bounds, width = matches(subject, pattern)
  if not values then error(bounds, 0) end
  local count = #bounds / 8
  for at = 1, count do
    local value = values[(at - 1) * width + 1]
    if kind == "table" then
      value = replacement[value]
    elseif width == 1 then
      value = replacement(value)
    else
      value = replacement(unpack(values, (at - 1) * width + 1, at * width))
    end
    local found = value and type(value)
    if found and found ~= "string" and found ~= "number" then error("invalid replacement value (a " .. found .. ")", 0) end
    values[at] = value or false
  end
  return splice(subject, bounds, values), count
end
