-- Builds what scripts find. What is not named here they do not have.
local host, found = ...
local globals = _G
local error, getmetatable, ipairs, next = error, getmetatable, ipairs, next
local rawload, rawpcall, rawset, rawxpcall = loadstring, pcall, rawset, xpcall
local gcinfo, select, setmetatable, tostring, type = gcinfo, select, setmetatable, tostring, type
local concat, insert, floor = table.concat, table.insert, math.floor

-- Errors of functions that are not written in Lua are texts to scripts.
local function caught(ok, ...)
  if ok then return ok, ... end
  local reason = host.text((...))
  if type(reason) == 'table' and reason.err then reason = reason.err end
  return ok, reason
end

local base = {}
for _, name in ipairs({
  'assert', 'error', 'getmetatable', 'ipairs', 'next', 'pairs', 'rawequal', 'rawget', 'select', 'setmetatable', 'tonumber',
  'tostring', 'type', 'unpack', 'coroutine', 'math', 'string', 'table', 'gcinfo', 'cjson', 'cmsgpack', 'bit', 'struct', 'redis',
}) do
  base[name] = globals[name] or found[name]
end
base._G, base._VERSION = globals, _VERSION

function base.pcall(run, ...)
  return caught(rawpcall(run, ...))
end

-- The handler is called once the error has ended the function: before that nothing could interrupt it.
local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return ok, handler(...)
end

function base.xpcall(run, handler)
  return handled(handler, base.pcall(run))
end

-- Bytes that were compiled before could crash the machine.
function base.loadstring(text, name)
  if type(text) == 'string' and text:byte(1) == 27 then return nil, 'only texts are loaded' end
  return rawload(text, name)
end

function base.load(read, name)
  local parts = {}
  while true do
    local part = read()
    if part == nil or part == '' then break end
    parts[#parts + 1] = part
  end
  return base.loadstring(concat(parts), name or '=(load)')
end

-- These would go on for ever where nothing can interrupt them.
function table.insert(list, ...)
  if select('#', ...) == 2 then
    local place = ...
    if type(place) == 'number' and place < 1 then
      error("bad argument #2 to 'insert' (position out of bounds)", 2)
    end
  end
  return insert(list, ...)
end

local function sorted(list, from, to, is_before, room)
  if to - from < 8 then
    for at = from + 1, to do
      local item, place = list[at], at
      while place > from and is_before(item, list[place - 1]) do
        list[place] = list[place - 1]
        place = place - 1
      end
      list[place] = item
    end
    return
  end
  local middle = floor((from + to) / 2)
  sorted(list, from, middle, is_before, room)
  sorted(list, middle + 1, to, is_before, room)
  for at = from, middle do room[at] = list[at] end
  local left, right, place = from, middle + 1, from
  while left <= middle do
    if right <= to and is_before(list[right], room[left]) then
      list[place], right = list[right], right + 1
    else
      list[place], left = room[left], left + 1
    end
    place = place + 1
  end
end

function table.sort(list, is_before)
  sorted(list, 1, #list, is_before or function(one, other) return one < other end, {})
end

function math.random(from, to)
  local drawn = host.random()
  if from == nil then return drawn end
  if to == nil then from, to = 1, from end
  if from > to then error("bad argument #1 to 'random' (interval is empty)", 2) end
  return floor(drawn * (to - from + 1)) + from
end
math.randomseed = host.seed

function base.collectgarbage(what)
  return what == 'count' and gcinfo() or 0
end

-- A script may change nothing that the next one finds.
local function refuse()
  error('Attempt to modify a readonly table', 2)
end
local closed = setmetatable({ [globals] = true }, { __mode = 'k' })
for name, library in next, base do
  if type(library) == 'table' and library ~= globals then
    local shown = setmetatable({}, { __index = library, __newindex = refuse, __metatable = false })
    closed[shown] = true
    base[name] = shown
  end
end
function base.rawset(into, key, value)
  if closed[into] then refuse() end
  return rawset(into, key, value)
end
getmetatable('').__metatable = false
setmetatable(base, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
for name in next, globals do rawset(globals, name, nil) end
-- Their places are made here, where no limit of memory holds.
globals.KEYS, globals.ARGV = {}, {}
setmetatable(globals, { __index = base, __newindex = refuse, __metatable = false })

local function raised(reason)
  local is_reply
  reason, is_reply = host.text(reason)
  if is_reply then
    reason = { err = reason }
  elseif type(reason) ~= 'table' then
    reason = { err = 'ERR ' .. tostring(reason) }
  end
  reason.source, reason.line = host.place()
  return reason
end

-- Runs a script: whether it came to its end, and what it returned or raised.
return function(script, keys, argv)
  rawset(globals, 'KEYS', keys)
  rawset(globals, 'ARGV', argv)
  return rawxpcall(script, raised)
end
