"""The Lua scripts of the Redis clients. A conditional script returns 0 if it has changed nothing."""

ANY_COMMAND = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
CAS = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1"
DELETE_IF_EQUAL = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('DEL', KEYS[1])"
ACQUIRE_REENTRANT = """
if redis.call('HLEN', KEYS[1]) > redis.call('HEXISTS', KEYS[1], ARGV[1]) then return 0 end
return redis.call('HINCRBY', KEYS[1], ARGV[1], 1)
"""
RELEASE_REENTRANT = """
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end
if redis.call('HINCRBY', KEYS[1], ARGV[1], -1) == 0 then redis.call('DEL', KEYS[1]) end
return 1
"""
ACQUIRE_FENCED = """
if redis.call('HSETNX', KEYS[1], 'holder', ARGV[1]) == 0 then return 0 end
return redis.call('HINCRBY', KEYS[1], 'token', 1)
"""
RELEASE_FENCED = """
if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then return 0 end
return redis.call('HDEL', KEYS[1], 'holder')
"""
