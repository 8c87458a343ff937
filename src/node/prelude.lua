-- Builds a new sandbox for each run of a script, so that no state passes from one script to the next. Called
-- once per interpreter with the native functions. Returns the function that runs a script.
local native = ...

-- The pure functions of the base library. Omitted are those that do I/O; loadstring, load, getfenv and
-- setfenv, which expose the real globals; and collectgarbage, coroutine and newproxy.
local base = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  rawequal = rawequal, rawget = rawget, rawset = rawset, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, _VERSION = _VERSION,
}
local pcall, xpcall, setfenv, setmetatable, error, type = pcall, xpcall, setfenv, setmetatable, error, type
local tostring, select, find, sub = tostring, select, string.find, string.sub
local libraries = {string = string, table = table, math = math}

string.dump = nil
math.random, math.randomseed = nil, nil  -- their numbers would differ from those of Redis
getmetatable('').__metatable = false                        -- otherwise it exposes the real string library

local function readonly()
  error('Attempt to modify a readonly table', 2)
end

local function absent(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 3)
end

local function shield(fields, missing)
  local index = fields
  if missing then
    index = function(self, name)
      local value = fields[name]
      if value == nil then missing(self, name) end
      return value
    end
  end
  return setmetatable({}, {__index = index, __newindex = readonly, __metatable = false})
end

-- A command's error is a Rust userdata value. As in Redis, `pcall` returns its text, and likewise the text of
-- a table with `err`. A handler of `xpcall` receives such a table.
local function told(ok, problem, ...)
  if ok then return ok, problem, ... end
  if type(problem) == 'userdata' then problem = native.told(problem) end
  if type(problem) == 'table' and type(problem.err) == 'string' then problem = problem.err end
  return false, problem
end

function base.pcall(f, ...)
  return told(pcall(f, ...))
end

function base.xpcall(f, handler)
  return xpcall(f, function(problem)
    if type(problem) == 'userdata' then problem = native.told(problem) end
    return handler(problem)
  end)
end

local function error_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then return {err = 'ERR wrong number or type of arguments'} end
  if sub(text, 1, 1) == '-' then text = sub(text, 2) end
  if not find(text, ' ', 1, true) then text = 'ERR ' .. text end
  return {err = text}
end

local function status_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then return {err = 'ERR wrong number or type of arguments'} end
  return {ok = text}
end

return function(script, call, protected_call, keys, argv)
  local redis = {
    call = call, pcall = protected_call, error_reply = error_reply, status_reply = status_reply,
  }
  local world = setmetatable({KEYS = keys, ARGV = argv, redis = shield(redis)}, {__index = base})
  for name, library in pairs(libraries) do world[name] = shield(library) end
  local globals = shield(world, absent)
  world._G = globals
  setfenv(script, globals)
  return xpcall(script, native.blame)
end
