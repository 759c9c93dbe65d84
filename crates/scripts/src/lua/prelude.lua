-- Builds the environment of scripts. Anything that is not listed here is unavailable to them.
local host, found, for_libraries = ...
local globals = _G
local error, getmetatable, ipairs, next, pairs = error, getmetatable, ipairs, next, pairs
local rawget, rawpcall, rawset, rawxpcall = rawget, pcall, rawset, xpcall
local gcinfo, select, setmetatable, tonumber = gcinfo, select, setmetatable, tonumber
local tostring, type, unpack = tostring, type, unpack
local concat, insert, remove, floor, modf = table.concat, table.insert, table.remove, math.floor, math.modf
local create, resume = coroutine.create, coroutine.resume

-- The number of values that fit on the stack of a C function (LUAI_MAXCSTACK).
local MAX_RESULTS = 8000
-- C functions convert indices to int, and add to them without checking for overflow.
local MAX_INDEX = 2 ^ 30
-- Moving fewer list elements than this is not counted as steps.
local FREE_MOVES = 256

-- The tables shared between scripts. They are read-only, so that no script can affect the next.
-- Each is an empty proxy, mapped here to its contents.
local closed = { [globals] = {} }
local READONLY = 'Attempt to modify a readonly table'

-- Raises an argument error in the caller of the library function, unless `value` has that type.
local function expect(value, expected, position, name, level)
  if type(value) == expected then return end
  local detail = expected .. ' expected, got ' .. type(value)
  error('bad argument #' .. position .. " to '" .. name .. "' (" .. detail .. ')', level or 3)
end

-- Returns an argument as an integer, with the coercions of Lua's C functions.
local function integer(value, position, name)
  local number = value ~= nil and tonumber(value)
  if not number then expect(value, 'number', position, name, 4) end
  return (modf(number))
end

-- Converts errors of host functions to strings before a script sees them.
local function caught(ok, ...)
  if ok then return ok, ... end
  host.check((...))
  local reason = host.text((...))
  if type(reason) == 'table' and reason.err then reason = reason.err end
  return ok, reason
end

local base = {}
for _, name in ipairs({
  'assert', 'error', 'getmetatable', 'ipairs', 'next', 'rawequal', 'rawget', 'select', 'tonumber', 'os',
  'tostring', 'type', 'coroutine', 'math', 'string', 'table', 'gcinfo', 'cjson', 'cmsgpack', 'bit', 'struct', 'redis',
}) do
  base[name] = globals[name] or found[name]
end
base._G, base._VERSION = globals, _VERSION

function base.pcall(run, ...)
  return caught(rawpcall(run, ...))
end

-- The handler runs after the stack has unwound. While the error is raised, nothing could interrupt
-- it.
local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return ok, handler(...)
end

function base.xpcall(run, handler)
  return handled(handler, base.pcall(run))
end

base.loadstring = host.loadstring

function base.load(read, name)
  local parts = {}
  while true do
    local part = read()
    if part == nil or part == '' then break end
    parts[#parts + 1] = part
  end
  return base.loadstring(concat(parts), name or '=(load)')
end

-- Lua's unpack overflows when it computes the size of the range (CVE-2025-46817).
function base.unpack(list, first, last)
  if type(list) ~= 'table' then expect(list, 'table', 1, 'unpack') end
  if first == nil and last == nil and #list < MAX_RESULTS then return unpack(list) end
  first = first == nil and 1 or integer(first, 2, 'unpack')
  last = last == nil and #list or integer(last, 3, 'unpack')
  if first > last then return end
  local count = last - first + 1
  -- Negated so that NaN is rejected too. The three arguments take stack slots as well.
  if not (count <= MAX_RESULTS - 3) then error('too many results to unpack', 2) end
  if -MAX_INDEX < first and last < MAX_INDEX then return unpack(list, first, last) end
  local values = {}
  for at = 1, count do values[at] = rawget(list, first + at - 1) end
  return unpack(values, 1, count)
end

-- Accounts for elements that a C function is about to move, since no limit is checked meanwhile.
-- A table with a few entries can have a length of 2^29.
local function moving(count)
  if count > host.max_list_length then error('too many elements to move', 3) end
  host.spend(count)
end

function table.insert(list, ...)
  if closed[list] then error(READONLY, 2) end
  if type(list) ~= 'table' then expect(list, 'table', 1, 'insert') end
  local count = select('#', ...)
  if count == 1 then return insert(list, ...) end
  if count ~= 2 then error("wrong number of arguments to 'insert'", 2) end
  local position, value = ...
  position = integer(position, 2, 'insert')
  if not (position >= 1) then error("bad argument #2 to 'insert' (position out of bounds)", 2) end
  local moves = #list - position + 1
  if moves <= 0 then
    rawset(list, position, value)
    return
  end
  if moves > FREE_MOVES then moving(moves) end
  insert(list, position, value)
end

function table.remove(list, position)
  if type(list) ~= 'table' then expect(list, 'table', 1, 'remove') end
  if position == nil then return remove(list) end
  position = integer(position, 2, 'remove')
  local moves = #list - position
  if not (position >= 1 and moves >= 0) then return end
  if moves > FREE_MOVES then moving(moves) end
  return remove(list, position)
end

-- In C, these two could call other C functions indefinitely without a check of the limits.
function table.foreach(list, visit)
  expect(list, 'table', 1, 'foreach')
  expect(visit, 'function', 2, 'foreach')
  for key, value in next, list do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(list, visit)
  expect(list, 'table', 1, 'foreachi')
  expect(visit, 'function', 2, 'foreachi')
  for at = 1, #list do
    local result = visit(at, rawget(list, at))
    if result ~= nil then return result end
  end
end

local function resumed(ok, ...)
  if not ok then host.check((...)) end
  return ok, ...
end

local function checked_resume(thread, ...)
  expect(thread, 'thread', 1, 'resume')
  -- Ensures that the coroutine's stack can grow for the arguments.
  host.check()
  return resumed(resume(thread, ...))
end
coroutine.resume = checked_resume

local function unwrapped(ok, ...)
  if ok then return ... end
  -- Level 2 is the tail call of this function.
  error((...), 3)
end

function coroutine.wrap(body)
  expect(body, 'function', 1, 'wrap')
  local thread = create(body)
  return function(...) return unwrapped(checked_resume(thread, ...)) end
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

function math.random(from, to, extra)
  local drawn = host.random()
  if from == nil then return drawn end
  if extra ~= nil then error('wrong number of arguments', 2) end
  local position = 2
  from = integer(from, 1, 'random')
  if to == nil then from, to, position = 1, from, 1 else to = integer(to, 2, 'random') end
  if from > to then error('bad argument #' .. position .. " to 'random' (interval is empty)", 2) end
  return floor(drawn * (to - from + 1)) + from
end
math.randomseed = host.seed

function base.collectgarbage(what)
  return what == 'count' and gcinfo() or 0
end

local function refuse()
  error(READONLY, 2)
end

local function readonly(contents)
  local proxy = setmetatable({}, { __index = contents, __newindex = refuse, __metatable = false })
  closed[proxy] = contents
  return proxy
end

-- Makes reading a missing name an error.
local function strict(names)
  return setmetatable(names, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
  })
end

for name, library in next, base do
  if type(library) == 'table' and library ~= globals then base[name] = readonly(library) end
end
-- Valkey's name for the same table.
base.server = base.redis

function base.rawset(into, key, value)
  if closed[into] then refuse() end
  return rawset(into, key, value)
end

function base.setmetatable(object, metatable)
  if closed[object] then error(READONLY, 2) end
  if type(object) ~= 'table' then expect(object, 'table', 1, 'setmetatable') end
  return setmetatable(object, metatable)
end

local function next_of_proxy(proxy, key)
  return next(closed[proxy], key)
end

function base.pairs(object)
  if closed[object] then return next_of_proxy, object, nil end
  if type(object) ~= 'table' then expect(object, 'table', 1, 'pairs') end
  return pairs(object)
end

getmetatable('').__metatable = readonly({ __index = base.string })
closed[globals] = strict(base)
-- The only globals of a library's top-level code.
local loading_api = readonly(strict(for_libraries))
local loading = strict({ redis = loading_api, server = loading_api })
for name in next, globals do rawset(globals, name, nil) end
-- Allocate these table slots now, before the memory limit applies.
globals.KEYS, globals.ARGV = {}, {}
local environment = { __newindex = refuse, __metatable = readonly({ __index = readonly(base) }) }
setmetatable(globals, environment)

local function raised(reason)
  local is_reply
  reason, is_reply = host.text(reason)
  if is_reply then
    reason = { err = reason }
  elseif type(reason) == 'table' then
    reason = { err = rawget(reason, 'err') }
  else
    reason = { err = 'ERR ' .. tostring(reason) }
  end
  reason.source, reason.line = host.place()
  return reason
end

-- Calls `body` with these globals. Returns whether it succeeded, and its result or error.
local function enter(body, names, keys, argv)
  environment.__index = names
  rawset(globals, 'KEYS', keys)
  rawset(globals, 'ARGV', argv)
  return rawxpcall(body, raised)
end

local function run_script(script, keys, argv)
  return enter(script, base, keys, argv)
end

local function call_function(callback, keys, argv)
  return enter(function() return callback(keys, argv) end, base)
end

local function load_library(chunk)
  return enter(chunk, loading)
end

return run_script, call_function, load_library
