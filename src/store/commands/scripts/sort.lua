-- `table.sort` from feature level 6 on. The meter counts the comparison of strings, so the hook need only count the calls.
local sort = ...
local general = table.sort
local function ascending(a, b) return a < b end

function table.sort(list, less)
  if less then return general(list, less) end
  return sort(list, ascending)
end
