"""The families of commands. Each fills the servers with `survey.size` elements, and lists its items."""

import hashlib
import json
import random
import struct
from functools import partial

from ..clients import Command
from .method import Line, Server, Survey, batches

LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n"


def _whole_key(survey: Survey, key: str) -> None:
    survey.items(
        """
        RENAME there and back: RENAME K moved; RENAME moved K
        COPY + DEL: COPY K copy; DEL copy
        EXPIRE + PERSIST: EXPIRE K 9999; PERSIST K
        MEMORY USAGE: MEMORY USAGE K
        DUMP K
        RESTORE copy 0 DUMPED; DEL copy
        """,
        K=key,
        DUMPED=survey.servers[-1].client.call("DUMP", key),
    )


def strings(survey: Survey) -> None:
    text = random.Random(1).randbytes(5 * survey.size).hex()
    survey.fill([("SET", "s", text), ("SET", "log", text)])
    survey.items(
        """
        GET s
        SET t TEXT
        STRLEN s
        GETRANGE s {i} {j}
        SETRANGE s {i} abcdefgh
        APPEND log abcdefgh
        SETNX s x
        """,
        TEXT=text,
    )
    _whole_key(survey, "s")


def _repeat(server: Server, count: int, *command: str) -> None:
    for _ in range(count):
        server.client.call(*command)


def _scan(server: Server, database: int) -> None:
    server.client.call("SELECT", database)
    cursor = b"0"
    while (cursor := server.client.call("SCAN", cursor, "MATCH", "none*", "COUNT", 1000)[0]) != b"0":
        pass
    server.client.call("SELECT", 0)


def keys(survey: Survey) -> None:
    survey.fill([*batches("MSET", survey.size, lambda at: (f"k:{at}", at)), "SELECT 1", "MSET a 1 b 2", "SELECT 0"])
    survey.items(
        """
        INCR k:{i}
        INCRBYFLOAT f:{i} 0.25
        MGET k:{i} k:{j} k:1 k:2 k:3 k:4 k:5 k:6
        MSET k:{i} 1 k:{j} 2 k:1 3 k:2 4
        GETEX k:{i} EX 9999
        GETDEL k:{i}; SET k:{i} 1
        EXISTS k:{i}
        TYPE k:{i}
        TTL k:{i}
        EXPIRE k:{i} 9999; PERSIST k:{i}
        RENAME k:{i} moved; RENAME moved k:{i}
        MOVE there and back: MOVE k:{i} 2; SELECT 2; MOVE k:{i} 0; SELECT 0
        MULTI of two: MULTI; INCR k:{i}; INCR k:{j}; EXEC
        WATCH + MULTI: WATCH k:{i}; MULTI; INCR k:{i}; EXEC
        DBSIZE
        RANDOMKEY
        SCAN COUNT 100: SCAN 0 COUNT 100
        SCAN MATCH: SCAN 0 MATCH *:77* COUNT 1000
        SCAN TYPE: SCAN 0 TYPE hash COUNT 1000
        KEYS of a prefix: KEYS k:77*
        KEYS of all: KEYS *
        KEYS in a database of two: SELECT 1; KEYS *; SELECT 0
        RANDOMKEY in a database of two: SELECT 1; RANDOMKEY; SELECT 0
        FLUSHDB of one key: SELECT 3; SET a 1; FLUSHDB; SELECT 0
        PING
        INFO
        CLIENT SETNAME: CLIENT SETNAME a
        CONFIG GET: CONFIG GET maxmemory
        COMMAND
        """,
    )
    for server in survey.servers:
        survey.time("a whole SCAN", server, partial(_scan, server, 0))
        survey.time("a whole SCAN of a database of two", server, partial(_scan, server, 1))
        survey.time("one GET at a time", server, partial(_repeat, server, 100, "GET", "k:1"), 100)
        survey.time("one SET at a time", server, partial(_repeat, server, 50, "SET", "k:1", "1"), 50)


def _hash(survey: Survey, more: list[Line]) -> None:
    survey.fill([*batches("HSET h", survey.size, lambda at: (f"f{at}", f"value-{at}")), *more])
    survey.items(
        """
        HGET h f{i}
        HSET h new 1; HDEL h new
        HINCRBY h count 1
        HMGET h f{i} f{j} f1 f2
        HLEN h
        HRANDFIELD h
        HRANDFIELD 10: HRANDFIELD h 10 WITHVALUES
        HSCAN h 0 COUNT 100
        HKEYS h
        HGETALL h
        """,
    )


def hashes(survey: Survey) -> None:
    _hash(survey, [])
    survey.items("HSET h f{i} value-{j}")
    _whole_key(survey, "h")


def expiring_fields(survey: Survey) -> None:
    _hash(survey, [f"HEXPIRE h {9000 + at // 500} FIELDS 1 f{at}" for at in range(survey.size)])
    survey.items(
        """
        HSETEX h EX 9999 FIELDS 1 f{i} value-{j}
        HEXPIRE h 9999 FIELDS 1 f{i}
        HTTL h FIELDS 1 f{i}
        HGETEX h EX 9999 FIELDS 1 f{i}
        HPERSIST h FIELDS 1 f{i}; HEXPIRE h 9999 FIELDS 1 f{i}
        RENAME there and back: RENAME h moved; RENAME moved h
        COPY h copy; DEL copy
        """,
    )


def lists(survey: Survey) -> None:
    survey.fill([command for key in "lq" for command in batches(f"RPUSH {key}", survey.size, lambda at: (f"element-{at}",))])
    survey.items(
        """
        LPUSH q element; RPOP q
        LPUSH q element; LTRIM q 0 {last}
        LMOVE q q LEFT RIGHT
        RPUSH q a b c d; LMPOP 1 q LEFT COUNT 4
        RPUSH q a; BLPOP q 1
        LLEN l
        LINDEX l {i}
        LSET q {i} element
        LRANGE of the last ten: LRANGE l -10 -1
        LRANGE of ten inside: LRANGE l {i} {j}
        LRANGE of all: LRANGE l 0 -1
        LPOS near the head: LPOS l element-3
        LPOS near the tail: LPOS l element-{last} RANK -1
        LPOS of none: LPOS l none
        LPUSH + LREM at the head: LPUSH l job; LREM l 1 job
        RPUSH + LREM at the tail: RPUSH l job; LREM l -1 job
        LINSERT + LREM near the head: LINSERT l BEFORE element-3 job; LREM l 1 job
        LPUSH + LREM of all equal: LPUSH l job; LREM l 0 job
        """,
    )
    survey.items(
        """
        SORT_RO of the first ten: SORT_RO l ALPHA LIMIT 0 10
        SORT with STORE: SORT l ALPHA DESC STORE out
        SORT_RO of a range: SORT_RO l BY nosort LIMIT {i} 10
        """,
    )
    _whole_key(survey, "l")


def _members(head: str, count: int, first: int = 0) -> list[Line]:
    return batches(head, count, lambda at: (at, f"m{first + at}") if head.startswith("Z") else (f"m{first + at}",))


def sets(survey: Survey) -> None:
    size = survey.size
    survey.fill(_members("SADD a", size) + _members("SADD b", size, size // 2) + _members("SADD p", size) + _members("SADD ten", 10))
    survey.items(
        """
        SADD a new; SREM a new
        SISMEMBER a m{i}
        SMISMEMBER a m{i} m{j} x y
        SCARD a
        SADD p new{u}; SPOP p
        SADD + SPOP 3: SADD p a{u} b{u} c{u}; SPOP p 3
        SRANDMEMBER a
        SRANDMEMBER 10: SRANDMEMBER a 10
        SMOVE there and back: SMOVE a other m{i}; SMOVE other a m{i}
        SSCAN a 0 COUNT 100
        SMEMBERS a
        SINTER with ten: SINTER a ten
        SDIFF of ten: SDIFF ten a
        SINTERSTORE with ten: SINTERSTORE out a ten
        SINTERCARD LIMIT 10: SINTERCARD 2 a b LIMIT 10
        SINTERCARD 2 a b
        SINTER a b
        SUNION a b
        SDIFF a b
        SUNIONSTORE out a b
        """,
    )
    _whole_key(survey, "a")


def sorted_sets(survey: Survey) -> None:
    size = survey.size
    survey.fill(_members("ZADD z", size) + _members("ZADD q", size) + _members("ZADD y", size, size // 2) + _members("ZADD ten", 10))
    survey.fill(batches("ZADD lex", size, lambda at: (0, f"m{at}")))
    survey.items(
        """
        ZADD q {j}.5 m{i}
        ZINCRBY q 1.25 m{i}
        ZADD z {i} new; ZREM z new
        ZSCORE z m{i}
        ZMSCORE z m{i} m{j} m1 m2
        ZRANK z m{i}
        ZCARD z
        ZCOUNT z {i} +inf
        ZLEXCOUNT lex [m{i} +
        ZRANGE of ten: ZRANGE z {i} {j} WITHSCORES
        ZREVRANGE of the top ten: ZREVRANGE q 0 9 WITHSCORES
        ZRANGEBYSCORE LIMIT: ZRANGEBYSCORE z {i} +inf LIMIT 0 10
        ZRANGEBYSCORE far offset: ZRANGEBYSCORE z -inf +inf LIMIT {m} 10
        ZREVRANGEBYSCORE LIMIT: ZREVRANGEBYSCORE z {j} -inf LIMIT 0 10
        ZRANGEBYLEX LIMIT: ZRANGEBYLEX lex [m{i} + LIMIT 0 10
        ZRANGE of all: ZRANGE z 0 -1 WITHSCORES
        ZRANGESTORE of ten: ZRANGESTORE out z {i} {j}
        ZADD z -1 new; ZPOPMIN z
        ZADD z -1 new; ZREMRANGEBYSCORE z -inf -1
        ZADD z -1 new; ZREMRANGEBYRANK z 0 0
        ZADD lex 0 a; ZREMRANGEBYLEX lex - [a
        ZRANDMEMBER z
        ZRANDMEMBER 10: ZRANDMEMBER z 10
        ZSCAN z 0 COUNT 100
        ZINTER with ten: ZINTER 2 z ten
        ZINTERSTORE with ten: ZINTERSTORE out 2 z ten
        ZDIFF of ten: ZDIFF 2 ten z
        ZINTERCARD LIMIT 10: ZINTERCARD 2 z y LIMIT 10
        ZINTERSTORE out 2 z y
        ZUNIONSTORE out 2 z y
        ZUNION 2 z y
        """,
    )
    _whole_key(survey, "z")


def streams(survey: Survey) -> None:
    size, many = survey.size, range(max(survey.size // 100, 2))
    survey.fill([f"XADD {key} {at + 1}-0 text value-{at}" for key in "xq" for at in range(size)])
    survey.fill(["XGROUP CREATE x g 0", f"XGROUP CREATE x behind {size // 2}"])
    survey.fill(["XREADGROUP GROUP g big COUNT 1000 STREAMS x >"] * (size // 1000 + 1) + [f"XCLAIM x g few 0 {size}-0"])
    survey.fill(["XADD c 1-0 a b", "XGROUP CREATE c g $", *(f"XGROUP CREATECONSUMER c g c{at}" for at in many)])
    survey.fill(["XADD gs 1-0 a b", *(f"XGROUP CREATE gs g{at} $" for at in many)])
    survey.items(
        """
        XLEN x
        XRANGE of ten: XRANGE x {i} + COUNT 10
        XREVRANGE of the last ten: XREVRANGE x + - COUNT 10
        XREAD of ten: XREAD COUNT 10 STREAMS x {i}
        XRANGE of all: XRANGE x - +
        XADD MAXLEN: XADD q MAXLEN {n} * text value
        XADD MAXLEN ~: XADD q MAXLEN ~ {n} * text value
        XADD + XTRIM MINID: XADD q * text value; XTRIM q MINID {u}
        XPENDING summary: XPENDING x g
        XPENDING of ten: XPENDING x g {i} + 10
        XPENDING of one consumer: XPENDING x g - + 10 few
        XPENDING IDLE: XPENDING x g IDLE 9999999 - + 10
        XREADGROUP of its history: XREADGROUP GROUP g few COUNT 10 STREAMS x 0
        XREADGROUP of nothing: XREADGROUP GROUP g few COUNT 10 STREAMS x >
        XCLAIM x g big 0 {i}-0
        XAUTOCLAIM x g big 0 {i} COUNT 10
        XAUTOCLAIM of nothing: XAUTOCLAIM x g big 9999999 0 COUNT 10
        XINFO STREAM: XINFO STREAM x
        XINFO GROUPS: XINFO GROUPS x
        XINFO CONSUMERS: XINFO CONSUMERS x g
        XGROUP CREATE + DESTROY: XGROUP CREATE x new $; XGROUP DESTROY x new
        XGROUP CREATECONSUMER + DELCONSUMER: XGROUP CREATECONSUMER x g new; XGROUP DELCONSUMER x g new
        XADD + XREADGROUP + XACK + XDEL: XADD x 9{n}-{u} text value; XREADGROUP GROUP g w COUNT 1 STREAMS x >; XACK x g 9{n}-{u}; XDEL x 9{n}-{u}
        the same among n/100 consumers: XADD c 2-{u} a b; XREADGROUP GROUP g c1 COUNT 1 STREAMS c >; XACK c g 2-{u}; XDEL c 2-{u}
        the same among n/100 groups: XADD gs 2-{u} a b; XREADGROUP GROUP g0 c1 COUNT 1 STREAMS gs >; XACK gs g0 2-{u}; XDEL gs 2-{u}
        """,
    )
    _whole_key(survey, "q")


def bitmaps(survey: Survey) -> None:
    """The strings have 20 bytes for each element, so the larger ones are stored in chunks."""
    survey.fill([("SET", key, random.Random(key).randbytes(20 * survey.size)) for key in "ab"] + [f"SETBIT sparse {159 * survey.size} 1"])
    survey.items(
        """
        SETBIT a {i}00 1
        GETBIT a {i}00
        BITFIELD a OVERFLOW SAT INCRBY u16 #{i}0 1
        BITFIELD_RO a GET u16 #{i}0
        BITCOUNT of a range: BITCOUNT a {i} {j}
        BITCOUNT of all: BITCOUNT a
        BITPOS near the start: BITPOS a 1
        BITPOS at the end: BITPOS sparse 1
        BITOP AND: BITOP AND out a b
        BITOP NOT: BITOP NOT out a
        """,
    )


def hyperloglogs(survey: Survey) -> None:
    survey.fill(_members("PFADD a", survey.size) + _members("PFADD b", survey.size, survey.size // 2))
    survey.items(
        """
        PFADD of a known element: PFADD a m{i}
        PFADD of a new element: PFADD b new{u}
        PFADD + PFCOUNT: PFADD b other{u}; PFCOUNT b
        PFCOUNT a
        PFCOUNT of two: PFCOUNT a b
        PFMERGE out a b
        """,
    )


def positions(survey: Survey) -> None:
    """About one member for each square kilometre."""
    draw, degrees = random.Random(1), survey.size**0.5 / 111
    survey.fill(batches("GEOADD g", survey.size, lambda at: (str(draw.uniform(0, degrees)), str(draw.uniform(0, degrees)), f"m{at}")))
    survey.items(
        """
        GEOADD g 0.{i} 0.{j} new; ZREM g new
        GEOPOS g m{i}
        GEODIST g m{i} m{j}
        GEOHASH g m{i}
        GEOSEARCH of a circle: GEOSEARCH g FROMMEMBER m{i} BYRADIUS 2 km WITHDIST
        GEOSEARCH of the nearest in a box: GEOSEARCH g FROMMEMBER m{i} BYBOX 9 9 km ASC COUNT 10
        GEOSEARCHSTORE out g FROMMEMBER m{i} BYRADIUS 2 km
        """,
    )


def documents(survey: Survey) -> None:
    """A document with a long array, and one with many members. An index covers the title of `i:d`."""
    count = max(survey.size // 10, 12)
    turns = [{"role": "user", "text": "y" * 40, "n": at} for at in range(count)]
    text = json.dumps({"title": "a", "count": 0, "on": True, "turns": turns, "last": 0})
    survey.fill([("JSON.SET", "d", "$", text), ("JSON.SET", "o", "$", json.dumps({f"f{at}": at for at in range(count)}))])
    survey.fill(["FT.CREATE j ON JSON PREFIX 1 i: SCHEMA $.title AS title TAG", ("JSON.SET", "i:d", "$", text)])
    survey.items(
        """
        JSON.GET of the first member: JSON.GET d $.title
        JSON.GET of the last member: JSON.GET d $.last
        JSON.GET of the last turn: JSON.GET d $.turns[-1]
        JSON.GET of a slice: JSON.GET d $.turns[-5:]
        JSON.GET of two paths: JSON.GET d $.title $.count
        JSON.GET among many members: JSON.GET o $.f7
        JSON.MGET d o $.title
        JSON.TYPE d $.title
        JSON.STRLEN d $.title
        JSON.ARRLEN d $.turns
        JSON.OBJLEN d $
        JSON.OBJKEYS d $
        JSON.ARRINDEX of the first: JSON.ARRINDEX d $.turns FIRST
        JSON.SET of a member: JSON.SET d $.count {i}
        JSON.SET in a turn: JSON.SET d $.turns[7].n {i}
        JSON.SET among many members: JSON.SET o $.f7 {i}
        JSON.SET + DEL: JSON.SET d $.new 1; JSON.DEL d $.new
        JSON.NUMINCRBY d $.count 1
        JSON.TOGGLE d $.on
        JSON.STRAPPEND d $.title "b"
        JSON.MERGE d $ {{"count":{i}}}
        JSON.MSET d $.count {i}
        JSON.ARRAPPEND + ARRPOP: JSON.ARRAPPEND d $.turns 1; JSON.ARRPOP d $.turns
        JSON.ARRAPPEND d $.turns 1
        JSON.SET of a member, indexed: JSON.SET i:d $.count {i}
        """,
        FIRST=json.dumps(turns[0]),
    )
    survey.fill(["FT.DROPINDEX j"])


def search(survey: Survey) -> None:
    """Every query needs about ten documents, or only a count that the index keeps."""
    draw = random.Random(1)

    def vector() -> bytes:
        return struct.pack("8f", *(draw.random() for _ in range(8)))

    def fields(at: int) -> Command:
        return ("user", f"u{at // 10}", "kind", f"k{at % 5}", "at", at, "text", f"common w{at // 10}x rare{at} end", "v", vector())

    schema = "user TAG kind TAG at NUMERIC SORTABLE text TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2"
    survey.fill([f"FT.CREATE i PREFIX 1 m: SCHEMA {schema}", *(("HSET", f"m:{at}", *fields(at)) for at in range(max(survey.size // 5, 40)))])
    survey.items(
        """
        a tag: FT.SEARCH i @user:{{u3}}
        a rare and a common tag: FT.SEARCH i TAGS
        a word: FT.SEARCH i w3x
        a rare and a common word: FT.SEARCH i WORDS
        a phrase: FT.SEARCH i PHRASE
        a prefix: FT.SEARCH i w3x*
        two words: FT.SEARCH i w3x|w2x WITHSCORES
        a prefix of a tag: FT.SEARCH i @user:{{zz*}}
        a range: FT.SEARCH i RANGE
        a tag and a wide range: FT.SEARCH i WIDE
        a tag without another: FT.SEARCH i WITHOUT
        a tag, sorted: FT.SEARCH i @user:{{u3}} SORTBY at DESC
        the count of all: FT.SEARCH i * LIMIT 0 0
        nearest within a tag: FT.SEARCH i NEAREST PARAMS 2 q VECTOR NOCONTENT DIALECT 2
        FT.AGGREGATE of a tag: FT.AGGREGATE i @user:{{u3}} GROUPBY 1 @kind REDUCE COUNT 0
        FT.AGGREGATE of the first ten: FT.AGGREGATE i @kind:{{k1}} LOAD 1 @at LIMIT 0 10
        FT.INFO i
        HSET of an indexed field: HSET m:7 at {i}
        HSET of another field: HSET m:7 seen {i}
        """,
        TAGS="@kind:{k1} @user:{u3}",
        WORDS="common w3x",
        PHRASE='"common w3x"',
        RANGE="@at:[20 29]",
        WIDE="@user:{u3} @at:[0 +inf]",
        WITHOUT="@user:{u3} -@kind:{k1}",
        NEAREST="@user:{u3}=>[KNN 3 @v $q]",
        VECTOR=vector(),
    )
    survey.fill(["FT.DROPINDEX i"])


SCRIPTS = {
    "EMPTY": "return 1",
    "LIMITER": LIMITER,
    "CALLS": "for i = 1, 100 do redis.call('HSET', KEYS[1], i, i) end",
    "LOOP": "local x = 0 for i = 1, 10000 do x = x + i % 7 end return x",
    "TABLE": "local t = {} for i = 1, 500 do t[i] = tostring(i * 7919 % 500) end table.sort(t) return #table.concat(t)",
    "CJSON": "return #cjson.encode(cjson.decode(ARGV[1]))",
    "PACK": "return #cmsgpack.unpack(cmsgpack.pack(cjson.decode(ARGV[1])))",
    "MATCH": "return select(2, string.gsub(ARGV[1], '%a+', string.upper))",
    "RANGE": "return #redis.call('ZRANGE', KEYS[1], 0, 99, 'WITHSCORES')",
    "LONG": "".join(f"local function f{at}(a) return a + {at} end\n" for at in range(150)) + "return f7(1)",
}


def scripts(survey: Survey) -> None:
    """A hundredth of the size is the number of further cached scripts."""
    others = (f"return {at}" for at in range(survey.size // 100))
    survey.fill([*(("SCRIPT", "LOAD", source) for source in (*others, *SCRIPTS.values())), *_members("ZADD z", survey.size)])
    survey.items(
        """
        empty: EVALSHA EMPTY 0
        read-only: EVALSHA_RO EMPTY 0
        a rate limiter: EVALSHA LIMITER 1 r:{i}
        the same by EVAL: EVAL SOURCE 1 r:{i}
        of 150 functions: EVALSHA LONG 0
        100 calls: EVALSHA CALLS 1 h
        a reply of 100 members: EVALSHA RANGE 1 z
        arithmetic: EVALSHA LOOP 0
        tables and strings: EVALSHA TABLE 0
        cjson: EVALSHA CJSON 0 DOCUMENT
        cmsgpack: EVALSHA PACK 0 DOCUMENT
        patterns: EVALSHA MATCH 0 DOCUMENT
        a new script each time: EVAL return({u}+{n}) 0
        SCRIPT EXISTS: SCRIPT EXISTS EMPTY
        """,
        SOURCE=LIMITER,
        DOCUMENT=json.dumps([{"role": "user", "n": at + 0.5} for at in range(30)]),
        **{name: hashlib.sha1(source.encode()).hexdigest() for name, source in SCRIPTS.items()},
    )
