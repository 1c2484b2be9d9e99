//! The command table: one line for each command. `define` derives [`Op`], [`Local`] and [`COMMANDS`] from it.
//!
//! ```text
//! data       variant = opcode, name, arity, flags, key layout, key access flags, first Redis version, summary
//! internal   variant = opcode, name, arity, flags
//! local      variant, name, arity, flags, group, first Redis version, summary
//! ```
//! The arity counts the name; a negative one is a minimum. The key layouts are in `keys`. Key access flags
//! are those of Redis's key specifications, one set for each of the first keys; the last set also covers the
//! remaining keys.
//!
//! Opcodes are stored in logs, so never reuse one. `Op::level` gives the feature level of each. Opcode 237
//! belongs to `coordination`, 240 to 243 to `system::catalog`, 244 to 249 to the audit trail, and 254 and 255
//! to `transaction`. The commands with numbers above 255 share opcode 234 (`batch::Code`).

use super::define::{commands, lowercase};
use super::keys::{self, KeyLayout};
use super::{Command, Flags, Group, Kind};

commands! {
    data String {
        Get = 1 "GET" 2 [READONLY FAST] ONE "RO access" "1.0.0" "Returns the string value of a key.";
        Set = 2 "SET" -3 [WRITE DENYOOM] ONE "RW access update variable_flags" "1.0.0" "Sets the string value of a key, whatever it held before.";
        Append = 3 "APPEND" 3 [WRITE DENYOOM FAST] ONE "RW insert" "2.0.0" "Appends a string to the value of a key.";
        Strlen = 4 "STRLEN" 2 [READONLY FAST] ONE "RO" "2.2.0" "Returns the length of a string value.";
        Getrange = 5 "GETRANGE" 4 [READONLY] ONE "RO access" "2.4.0" "Returns a part of a string value.";
        Setrange = 6 "SETRANGE" 4 [WRITE DENYOOM] ONE "RW update" "2.2.0" "Overwrites a part of a string value from an offset on.";
        Getdel = 7 "GETDEL" 2 [WRITE FAST] ONE "RW access delete" "6.2.0" "Returns the string value of a key and deletes the key.";
        Getex = 8 "GETEX" -2 [WRITE FAST] ONE "RW access update" "6.2.0" "Returns the string value of a key and sets its expiry.";
        Mget = 9 "MGET" -2 [READONLY FAST] ALL "RO access" "1.0.0" "Returns the string values of keys.";
        Mset = 10 "MSET" -3 [WRITE DENYOOM] PAIRS "OW update" "1.0.1" "Sets the string values of keys.";
        Msetnx = 11 "MSETNX" -3 [WRITE DENYOOM] PAIRS "OW insert" "1.0.1" "Sets the string values of keys if none of them exists.";
        Incr = 12 "INCR" 2 [WRITE DENYOOM FAST] ONE "RW access update" "1.0.0" "Adds one to the integer value of a key.";
        Incrby = 13 "INCRBY" 3 [WRITE DENYOOM FAST] ONE "RW access update" "1.0.0" "Adds a number to the integer value of a key.";
        Decr = 14 "DECR" 2 [WRITE DENYOOM FAST] ONE "RW access update" "1.0.0" "Subtracts one from the integer value of a key.";
        Decrby = 15 "DECRBY" 3 [WRITE DENYOOM FAST] ONE "RW access update" "1.0.0" "Subtracts a number from the integer value of a key.";
        Setex = 66 "SETEX" 4 [WRITE DENYOOM] ONE "OW update" "2.0.0" "Sets the string value of a key and its expiry in seconds.";
        Psetex = 67 "PSETEX" 4 [WRITE DENYOOM] ONE "OW update" "2.6.0" "Sets the string value of a key and its expiry in milliseconds.";
        Setnx = 68 "SETNX" 3 [WRITE DENYOOM FAST] ONE "OW insert" "1.0.0" "Sets the string value of a key if the key does not exist.";
        Getset = 69 "GETSET" 3 [WRITE DENYOOM FAST] ONE "RW access update" "1.0.0" "Sets the string value of a key and returns the previous one.";
        Incrbyfloat = 70 "INCRBYFLOAT" 3 [WRITE DENYOOM FAST] ONE "RW access update" "2.6.0" "Adds a number to the floating-point value of a key.";
        ConflictList = 232 "CONFLICT.LIST" 2 [READONLY FAST NOSCRIPT] ONE "RO access" "1.0.0" "Returns a token and the concurrent values of a string.";
        ConflictResolve = 233 "CONFLICT.RESOLVE" 4 [WRITE DENYOOM NOSCRIPT] ONE "OW update" "1.0.0" "Replaces the values that a token covers.";
    }
    data Generic {
        Del = 20 "DEL" -2 [WRITE] ALL "RM delete" "1.0.0" "Deletes keys.";
        Unlink = 21 "UNLINK" -2 [WRITE FAST] ALL "RM delete" "4.0.0" "Deletes keys.";
        Exists = 22 "EXISTS" -2 [READONLY FAST] ALL "RO" "1.0.0" "Returns how many of the keys exist.";
        Type = 23 "TYPE" 2 [READONLY FAST] ONE "RO" "1.0.0" "Returns the type of the value of a key.";
        Expire = 24 "EXPIRE" -3 [WRITE FAST] ONE "RW update" "1.0.0" "Sets the expiry of a key in seconds from now.";
        Pexpire = 25 "PEXPIRE" -3 [WRITE FAST] ONE "RW update" "2.6.0" "Sets the expiry of a key in milliseconds from now.";
        Expireat = 26 "EXPIREAT" -3 [WRITE FAST] ONE "RW update" "1.2.0" "Sets the expiry of a key as a Unix time in seconds.";
        Ttl = 27 "TTL" 2 [READONLY FAST] ONE "RO access" "1.0.0" "Returns the seconds until a key expires.";
        Pttl = 28 "PTTL" 2 [READONLY FAST] ONE "RO access" "2.6.0" "Returns the milliseconds until a key expires.";
        Persist = 29 "PERSIST" 2 [WRITE FAST] ONE "RW update" "2.2.0" "Removes the expiry of a key.";
        Scan = 30 "SCAN" -2 [READONLY] EVERY "" "2.8.0" "Iterates over the keys.";
        Randomkey = 31 "RANDOMKEY" 1 [READONLY] EVERY "" "1.0.0" "Returns a random key.";
        Keys = 72 "KEYS" 2 [READONLY] EVERY "" "1.0.0" "Returns all keys that match a pattern.";
        Pexpireat = 73 "PEXPIREAT" -3 [WRITE FAST] ONE "RW update" "2.6.0" "Sets the expiry of a key as a Unix time in milliseconds.";
        Expiretime = 74 "EXPIRETIME" 2 [READONLY FAST] ONE "RO access" "7.0.0" "Returns the expiry of a key as a Unix time in seconds.";
        Pexpiretime = 75 "PEXPIRETIME" 2 [READONLY FAST] ONE "RO access" "7.0.0" "Returns the expiry of a key as a Unix time in milliseconds.";
        Rename = 76 "RENAME" 3 [WRITE] TWO "RW access delete, OW update" "1.0.0" "Renames a key and overwrites the destination.";
        Renamenx = 77 "RENAMENX" 3 [WRITE FAST] TWO "RW access delete, OW insert" "1.0.0" "Renames a key if the destination does not exist.";
        Copy = 78 "COPY" -3 [WRITE DENYOOM] TWO "RO access, OW update" "6.2.0" "Copies the value and expiry of a key to another key.";
        Touch = 79 "TOUCH" -2 [READONLY FAST] ALL "RO" "3.2.1" "Returns how many of the keys exist.";
        Keyversion = 236 "KEYVERSION" 2 [READONLY] ONE "RO access" "1.0.0" "Returns the version of a key, for IFVERSION.";
        Dump = 34 "DUMP" 2 [READONLY] ONE "RO access" "2.6.0" "Returns the value of a key in Redis's serialization format.";
        Restore = 35 "RESTORE" -4 [WRITE DENYOOM] ONE "OW update" "2.6.0" "Creates a key from the reply to DUMP.";
        Move = 36 "MOVE" 3 [WRITE FAST] ONE "RW access update" "1.0.0" "Moves a key to another database.";
        Sort = 276 "SORT" -2 [WRITE DENYOOM] STORE_FROM_2 "RO access, OW update" "1.0.0" "Returns or stores the sorted elements of a list, set or sorted set.";
        SortRo = 277 "SORT_RO" -2 [READONLY] ONE "RO access" "7.0.0" "Returns the sorted elements of a list, set or sorted set.";
    }
    data Server {
        Dbsize = 32 "DBSIZE" 1 [READONLY FAST] EVERY "" "1.0.0" "Returns the number of keys.";
        Flushall = 33 "FLUSHALL" -1 [WRITE] EVERY "" "1.0.0" "Removes all keys.";
        Flushdb = 71 "FLUSHDB" -1 [WRITE] EVERY "" "1.0.0" "Removes the keys of the selected database.";
        Memory = 37 "MEMORY" -2 [READONLY] SECOND "RO" "4.0.0" "Returns the memory that a key takes.";
    }
    data Hash {
        Hset = 40 "HSET" -4 [WRITE DENYOOM FAST] ONE "RW update" "2.0.0" "Sets fields of a hash.";
        Hsetnx = 41 "HSETNX" 4 [WRITE DENYOOM FAST] ONE "RW insert" "2.0.0" "Sets a field of a hash if it does not exist.";
        Hget = 42 "HGET" 3 [READONLY FAST] ONE "RO access" "2.0.0" "Returns the value of a field of a hash.";
        Hmget = 43 "HMGET" -3 [READONLY FAST] ONE "RO access" "2.0.0" "Returns the values of fields of a hash.";
        Hgetall = 44 "HGETALL" 2 [READONLY] ONE "RO access" "2.0.0" "Returns all fields of a hash with their values.";
        Hdel = 45 "HDEL" -3 [WRITE FAST] ONE "RW delete" "2.0.0" "Deletes fields of a hash.";
        Hexists = 46 "HEXISTS" 3 [READONLY FAST] ONE "RO" "2.0.0" "Returns whether a field of a hash exists.";
        Hkeys = 47 "HKEYS" 2 [READONLY] ONE "RO access" "2.0.0" "Returns all fields of a hash.";
        Hvals = 48 "HVALS" 2 [READONLY] ONE "RO access" "2.0.0" "Returns all values of a hash.";
        Hlen = 49 "HLEN" 2 [READONLY FAST] ONE "RO" "2.0.0" "Returns the number of fields of a hash.";
        Hincrby = 50 "HINCRBY" 4 [WRITE DENYOOM FAST] ONE "RW access update" "2.0.0" "Adds a number to the integer value of a field of a hash.";
        Hscan = 51 "HSCAN" -3 [READONLY] ONE "RO access" "2.8.0" "Iterates over the fields of a hash.";
        Hmset = 80 "HMSET" -4 [WRITE DENYOOM FAST] ONE "RW update" "2.0.0" "Sets fields of a hash.";
        Hstrlen = 81 "HSTRLEN" 3 [READONLY FAST] ONE "RO" "3.2.0" "Returns the length of the value of a field of a hash.";
        Hincrbyfloat = 82 "HINCRBYFLOAT" 4 [WRITE DENYOOM FAST] ONE "RW access update" "2.6.0" "Adds a number to the floating-point value of a field of a hash.";
        Hrandfield = 88 "HRANDFIELD" -2 [READONLY] ONE "RO access" "6.2.0" "Returns random fields of a hash.";
        Hexpire = 105 "HEXPIRE" -6 [WRITE FAST] ONE "RW update" "7.4.0" "Sets the expiry of fields in seconds from now.";
        Hpexpire = 106 "HPEXPIRE" -6 [WRITE FAST] ONE "RW update" "7.4.0" "Sets the expiry of fields in milliseconds from now.";
        Hexpireat = 107 "HEXPIREAT" -6 [WRITE FAST] ONE "RW update" "7.4.0" "Sets the expiry of fields as a Unix time in seconds.";
        Hpexpireat = 108 "HPEXPIREAT" -6 [WRITE FAST] ONE "RW update" "7.4.0" "Sets the expiry of fields as a Unix time in milliseconds.";
        Hpersist = 109 "HPERSIST" -5 [WRITE FAST] ONE "RW update" "7.4.0" "Removes the expiry of fields.";
        Httl = 16 "HTTL" -5 [READONLY FAST] ONE "RO access" "7.4.0" "Returns the seconds until fields expire.";
        Hpttl = 17 "HPTTL" -5 [READONLY FAST] ONE "RO access" "7.4.0" "Returns the milliseconds until fields expire.";
        Hexpiretime = 18 "HEXPIRETIME" -5 [READONLY FAST] ONE "RO access" "7.4.0" "Returns the expiry of fields as a Unix time in seconds.";
        Hpexpiretime = 19 "HPEXPIRETIME" -5 [READONLY FAST] ONE "RO access" "7.4.0" "Returns the expiry of fields as a Unix time in milliseconds.";
        Hsetex = 38 "HSETEX" -6 [WRITE DENYOOM FAST] ONE "RW update" "8.0.0" "Sets fields of a hash and their expiry.";
        Hgetex = 39 "HGETEX" -5 [WRITE FAST] ONE "RW access update" "8.0.0" "Returns the values of fields and sets their expiry.";
        Hgetdel = 62 "HGETDEL" -5 [WRITE FAST] ONE "RW access delete" "8.0.0" "Returns the values of fields and deletes the fields.";
    }
    data Transactions {
        Exec = 65 "EXEC" 1 [NOSCRIPT] NONE "" "1.2.0" "Runs all commands of a transaction atomically.";
        Watch = 64 "WATCH" -2 [FAST NOSCRIPT] ALL "RO" "2.2.0" "Makes the next transaction fail if one of the keys changes.";
        Once = 83 "ONCE" -4 [WRITE NOSCRIPT] NONE "" "7.0.0" "Runs a command at most once for a client id and sequence, and repeats its reply to retries.";
    }
    data Model {
        ModelCreate = 100 "MODEL.CREATE" -2 [WRITE DENYOOM NOSCRIPT] ONE "RW insert" "1.0.0" "Creates a model that aggregates vectors.";
        ModelPush = 101 "MODEL.PUSH" 5 [WRITE DENYOOM NOSCRIPT] ONE "RW insert" "1.0.0" "Adds a worker's vector to a round.";
        ModelClose = 96 "MODEL.CLOSE" -3 [WRITE NOSCRIPT] ONE "RW update" "1.0.0" "Closes or abandons a round that lacks workers.";
        ModelAggregate = 102 "MODEL.AGGREGATE" -3 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Returns a round's aggregate.";
        ModelParams = 103 "MODEL.PARAMS" -2 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Returns a version of the parameters.";
        ModelInfo = 104 "MODEL.INFO" -2 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Describes a model or one of its rounds.";
        VersionPublish = 110 "VERSION.PUBLISH" -4 [WRITE DENYOOM NOSCRIPT] ONE "RW insert" "1.0.0" "Adds a version to a history.";
        VersionMerge = 111 "VERSION.MERGE" -4 [WRITE DENYOOM NOSCRIPT] ONE "RW insert" "1.0.0" "Adds a version whose parents are all heads.";
        VersionCompare = 112 "VERSION.COMPARE" 4 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Tells the causal order of two versions.";
        VersionHeads = 113 "VERSION.HEADS" 2 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Returns the versions without children.";
        VersionGet = 114 "VERSION.GET" 3 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Describes a version.";
        VersionList = 115 "VERSION.LIST" -2 [READONLY NOSCRIPT] ONE "RO access" "1.0.0" "Returns the versions, parents first.";
    }
    data List {
        Lpush = 116 "LPUSH" -3 [WRITE DENYOOM FAST] ONE "RW insert" "1.0.0" "Prepends elements to a list.";
        Rpush = 117 "RPUSH" -3 [WRITE DENYOOM FAST] ONE "RW insert" "1.0.0" "Appends elements to a list.";
        Lpushx = 118 "LPUSHX" -3 [WRITE DENYOOM FAST] ONE "RW insert" "2.2.0" "Prepends elements to a list if it exists.";
        Rpushx = 119 "RPUSHX" -3 [WRITE DENYOOM FAST] ONE "RW insert" "2.2.0" "Appends elements to a list if it exists.";
        Lpop = 120 "LPOP" -2 [WRITE FAST] ONE "RW access delete" "1.0.0" "Removes and returns the first elements of a list.";
        Rpop = 121 "RPOP" -2 [WRITE FAST] ONE "RW access delete" "1.0.0" "Removes and returns the last elements of a list.";
        Llen = 122 "LLEN" 2 [READONLY FAST] ONE "RO" "1.0.0" "Returns the length of a list.";
        Lrange = 123 "LRANGE" 4 [READONLY] ONE "RO access" "1.0.0" "Returns a range of a list.";
        Lindex = 124 "LINDEX" 3 [READONLY] ONE "RO access" "1.0.0" "Returns the element at an index of a list.";
        Lset = 125 "LSET" 4 [WRITE DENYOOM] ONE "RW update" "1.0.0" "Replaces the element at an index of a list.";
        Linsert = 126 "LINSERT" 5 [WRITE DENYOOM] ONE "RW insert" "2.2.0" "Inserts an element before or after another.";
        Lrem = 127 "LREM" 4 [WRITE] ONE "RW delete" "1.0.0" "Removes elements from a list by value.";
        Ltrim = 128 "LTRIM" 4 [WRITE] ONE "RW delete" "1.0.0" "Keeps only a range of a list.";
        Lpos = 129 "LPOS" -3 [READONLY] ONE "RO access" "6.0.6" "Returns the indexes of matching elements.";
        Lmove = 130 "LMOVE" 5 [WRITE DENYOOM] TWO "RW access delete, RW insert" "6.2.0" "Moves an element between lists.";
        Rpoplpush = 131 "RPOPLPUSH" 3 [WRITE DENYOOM] TWO "RW access delete, RW insert" "1.2.0" "Moves a list's last element to the front of another.";
        Lmpop = 132 "LMPOP" -4 [WRITE] COUNTED "RW access delete" "7.0.0" "Pops elements from the first list that has any.";
        Blpop = 133 "BLPOP" -3 [WRITE BLOCKING] ALL_BUT_LAST "RW access delete" "2.0.0" "Like LPOP, but waits for an element.";
        Brpop = 134 "BRPOP" -3 [WRITE BLOCKING] ALL_BUT_LAST "RW access delete" "2.0.0" "Like RPOP, but waits for an element.";
        Blmove = 135 "BLMOVE" 6 [WRITE DENYOOM BLOCKING] TWO "RW access delete, RW insert" "6.2.0" "Like LMOVE, but waits for an element.";
        Brpoplpush = 136 "BRPOPLPUSH" 4 [WRITE DENYOOM BLOCKING] TWO "RW access delete, RW insert" "2.2.0" "Like RPOPLPUSH, but waits for an element.";
        Blmpop = 137 "BLMPOP" -5 [WRITE BLOCKING] COUNTED_SECOND "RW access delete" "7.0.0" "Like LMPOP, but waits for an element.";
    }
    data Set {
        Sadd = 138 "SADD" -3 [WRITE DENYOOM FAST] ONE "RW insert" "1.0.0" "Adds members to a set.";
        Srem = 139 "SREM" -3 [WRITE FAST] ONE "RW delete" "1.0.0" "Removes members from a set.";
        Scard = 140 "SCARD" 2 [READONLY FAST] ONE "RO" "1.0.0" "Returns the number of members of a set.";
        Sismember = 141 "SISMEMBER" 3 [READONLY FAST] ONE "RO" "1.0.0" "Returns whether a set has a member.";
        Smismember = 142 "SMISMEMBER" -3 [READONLY FAST] ONE "RO access" "6.2.0" "Returns which of the members a set has.";
        Smembers = 143 "SMEMBERS" 2 [READONLY] ONE "RO access" "1.0.0" "Returns all members of a set.";
        Spop = 144 "SPOP" -2 [WRITE FAST] ONE "RW access delete" "1.0.0" "Removes and returns random members of a set.";
        Srandmember = 145 "SRANDMEMBER" -2 [READONLY] ONE "RO access" "1.0.0" "Returns random members of a set.";
        Smove = 146 "SMOVE" 4 [WRITE FAST] TWO "RW access delete, RW insert" "1.0.0" "Moves a member between sets.";
        Sinter = 147 "SINTER" -2 [READONLY] ALL "RO access" "1.0.0" "Returns the intersection of sets.";
        Sintercard = 148 "SINTERCARD" -3 [READONLY] COUNTED "RO access" "7.0.0" "Returns the size of the intersection of sets.";
        Sinterstore = 149 "SINTERSTORE" -3 [WRITE DENYOOM] ALL "OW update, RO access" "1.0.0" "Stores the intersection of sets.";
        Sunion = 150 "SUNION" -2 [READONLY] ALL "RO access" "1.0.0" "Returns the union of sets.";
        Sunionstore = 151 "SUNIONSTORE" -3 [WRITE DENYOOM] ALL "OW update, RO access" "1.0.0" "Stores the union of sets.";
        Sdiff = 152 "SDIFF" -2 [READONLY] ALL "RO access" "1.0.0" "Returns the difference of sets.";
        Sdiffstore = 153 "SDIFFSTORE" -3 [WRITE DENYOOM] ALL "OW update, RO access" "1.0.0" "Stores the difference of sets.";
        Sscan = 154 "SSCAN" -3 [READONLY] ONE "RO access" "2.8.0" "Iterates over the members of a set.";
    }
    data SortedSet {
        Zadd = 155 "ZADD" -4 [WRITE DENYOOM FAST] ONE "RW update" "1.2.0" "Adds members to a sorted set, or changes their scores.";
        Zincrby = 156 "ZINCRBY" 4 [WRITE DENYOOM FAST] ONE "RW access update" "1.2.0" "Adds a number to the score of a member.";
        Zrem = 157 "ZREM" -3 [WRITE FAST] ONE "RW delete" "1.2.0" "Removes members from a sorted set.";
        Zcard = 158 "ZCARD" 2 [READONLY FAST] ONE "RO" "1.2.0" "Returns the number of members of a sorted set.";
        Zscore = 159 "ZSCORE" 3 [READONLY FAST] ONE "RO access" "1.2.0" "Returns the score of a member.";
        Zmscore = 160 "ZMSCORE" -3 [READONLY FAST] ONE "RO access" "6.2.0" "Returns the scores of members.";
        Zcount = 161 "ZCOUNT" 4 [READONLY FAST] ONE "RO access" "2.0.0" "Counts the members in a range of scores.";
        Zlexcount = 162 "ZLEXCOUNT" 4 [READONLY FAST] ONE "RO access" "2.8.9" "Counts the members in a lexicographic range.";
        Zrank = 163 "ZRANK" -3 [READONLY FAST] ONE "RO access" "2.0.0" "Returns the rank of a member, from the lowest score.";
        Zrevrank = 164 "ZREVRANK" -3 [READONLY FAST] ONE "RO access" "2.0.0" "Returns the rank of a member, from the highest score.";
        Zrange = 165 "ZRANGE" -4 [READONLY] ONE "RO access" "1.2.0" "Returns a range of a sorted set.";
        Zrangestore = 166 "ZRANGESTORE" -5 [WRITE DENYOOM] TWO "OW update, RO access" "6.2.0" "Stores a range of a sorted set.";
        Zrevrange = 167 "ZREVRANGE" -4 [READONLY] ONE "RO access" "1.2.0" "Returns a range of ranks, in reverse.";
        Zrangebyscore = 168 "ZRANGEBYSCORE" -4 [READONLY] ONE "RO access" "1.0.5" "Returns a range of scores.";
        Zrevrangebyscore = 169 "ZREVRANGEBYSCORE" -4 [READONLY] ONE "RO access" "2.2.0" "Returns a range of scores, in reverse.";
        Zrangebylex = 170 "ZRANGEBYLEX" -4 [READONLY] ONE "RO access" "2.8.9" "Returns a lexicographic range.";
        Zrevrangebylex = 171 "ZREVRANGEBYLEX" -4 [READONLY] ONE "RO access" "2.8.9" "Returns a lexicographic range, in reverse.";
        Zremrangebyrank = 172 "ZREMRANGEBYRANK" 4 [WRITE] ONE "RW delete" "2.0.0" "Removes a range of ranks.";
        Zremrangebyscore = 173 "ZREMRANGEBYSCORE" 4 [WRITE] ONE "RW delete" "1.2.0" "Removes a range of scores.";
        Zremrangebylex = 174 "ZREMRANGEBYLEX" 4 [WRITE] ONE "RW delete" "2.8.9" "Removes a lexicographic range.";
        Zpopmin = 175 "ZPOPMIN" -2 [WRITE FAST] ONE "RW access delete" "5.0.0" "Pops the members with the lowest scores.";
        Zpopmax = 176 "ZPOPMAX" -2 [WRITE FAST] ONE "RW access delete" "5.0.0" "Pops the members with the highest scores.";
        Zmpop = 177 "ZMPOP" -4 [WRITE] COUNTED "RW access delete" "7.0.0" "Pops members from the first sorted set that has any.";
        Bzpopmin = 178 "BZPOPMIN" -3 [WRITE FAST BLOCKING] ALL_BUT_LAST "RW access delete" "5.0.0" "Like ZPOPMIN, but waits for a member.";
        Bzpopmax = 179 "BZPOPMAX" -3 [WRITE FAST BLOCKING] ALL_BUT_LAST "RW access delete" "5.0.0" "Like ZPOPMAX, but waits for a member.";
        Bzmpop = 180 "BZMPOP" -5 [WRITE BLOCKING] COUNTED_SECOND "RW access delete" "7.0.0" "Like ZMPOP, but waits for a member.";
        Zrandmember = 181 "ZRANDMEMBER" -2 [READONLY] ONE "RO access" "6.2.0" "Returns random members of a sorted set.";
        Zunion = 182 "ZUNION" -3 [READONLY] COUNTED "RO access" "6.2.0" "Returns the union of sorted sets.";
        Zunionstore = 183 "ZUNIONSTORE" -4 [WRITE DENYOOM] STORED "OW update, RO access" "2.0.0" "Stores the union of sorted sets.";
        Zinter = 184 "ZINTER" -3 [READONLY] COUNTED "RO access" "6.2.0" "Returns the intersection of sorted sets.";
        Zinterstore = 185 "ZINTERSTORE" -4 [WRITE DENYOOM] STORED "OW update, RO access" "2.0.0" "Stores the intersection of sorted sets.";
        Zintercard = 186 "ZINTERCARD" -3 [READONLY] COUNTED "RO access" "7.0.0" "Returns the size of the intersection of sorted sets.";
        Zdiff = 187 "ZDIFF" -3 [READONLY] COUNTED "RO access" "6.2.0" "Returns the difference of sorted sets.";
        Zdiffstore = 188 "ZDIFFSTORE" -4 [WRITE DENYOOM] STORED "OW update, RO access" "6.2.0" "Stores the difference of sorted sets.";
        Zscan = 189 "ZSCAN" -3 [READONLY] ONE "RO access" "2.8.0" "Iterates over the members of a sorted set.";
    }
    data Bitmap {
        Setbit = 256 "SETBIT" 4 [WRITE DENYOOM] ONE "RW access update" "2.2.0" "Sets a bit of a string, and returns its old value.";
        Getbit = 257 "GETBIT" 3 [READONLY FAST] ONE "RO access" "2.2.0" "Returns a bit of a string.";
        Bitcount = 258 "BITCOUNT" -2 [READONLY] ONE "RO access" "2.6.0" "Counts the set bits of a string.";
        Bitpos = 259 "BITPOS" -3 [READONLY] ONE "RO access" "2.8.7" "Returns the position of the first set or clear bit.";
        Bitop = 260 "BITOP" -4 [WRITE DENYOOM] ALL_BUT_FIRST "OW update, RO access" "2.6.0" "Stores a bitwise combination of strings.";
        Bitfield = 261 "BITFIELD" -2 [WRITE DENYOOM] ONE "RW access update" "3.2.0" "Reads, sets and increments integers within a string.";
        BitfieldRo = 262 "BITFIELD_RO" -2 [READONLY FAST] ONE "RO access" "6.0.0" "Reads integers within a string.";
    }
    data HyperLogLog {
        Pfadd = 263 "PFADD" -2 [WRITE DENYOOM FAST] ONE "RW insert" "2.8.9" "Adds elements to a HyperLogLog.";
        Pfcount = 264 "PFCOUNT" -2 [READONLY] ALL "RO access" "2.8.9" "Estimates the number of distinct elements of HyperLogLogs.";
        Pfmerge = 265 "PFMERGE" -2 [WRITE DENYOOM] ALL "RW access insert, RO access" "2.8.9" "Merges HyperLogLogs into the first.";
    }
    data Geo {
        Geoadd = 266 "GEOADD" -5 [WRITE DENYOOM] ONE "RW update" "3.2.0" "Adds members with their positions to a sorted set.";
        Geopos = 267 "GEOPOS" -2 [READONLY] ONE "RO access" "3.2.0" "Returns the positions of members.";
        Geodist = 268 "GEODIST" -4 [READONLY] ONE "RO access" "3.2.0" "Returns the distance between two members.";
        Geohash = 269 "GEOHASH" -2 [READONLY] ONE "RO access" "3.2.0" "Returns the positions of members as geohash strings.";
        Geosearch = 270 "GEOSEARCH" -7 [READONLY] ONE "RO access" "6.2.0" "Returns the members within a circle or a box.";
        Geosearchstore = 271 "GEOSEARCHSTORE" -8 [WRITE DENYOOM] TWO "OW update, RO access" "6.2.0" "Stores the members within a circle or a box.";
        Georadius = 272 "GEORADIUS" -6 [WRITE DENYOOM] STORE_FROM_6 "RO access, OW update" "3.2.0" "Returns or stores the members near a position.";
        GeoradiusRo = 273 "GEORADIUS_RO" -6 [READONLY] ONE "RO access" "3.2.10" "Returns the members near a position.";
        Georadiusbymember = 274 "GEORADIUSBYMEMBER" -5 [WRITE DENYOOM] STORE_FROM_5 "RO access, OW update" "3.2.0" "Returns or stores the members near a member.";
        GeoradiusbymemberRo = 275 "GEORADIUSBYMEMBER_RO" -5 [READONLY] ONE "RO access" "3.2.10" "Returns the members near a member.";
    }
    data Stream {
        Xadd = 190 "XADD" -5 [WRITE DENYOOM FAST] ONE "RW update" "5.0.0" "Appends an entry to a stream.";
        Xlen = 191 "XLEN" 2 [READONLY FAST] ONE "RO" "5.0.0" "Returns the number of entries of a stream.";
        Xrange = 192 "XRANGE" -4 [READONLY] ONE "RO access" "5.0.0" "Returns a range of entries.";
        Xrevrange = 193 "XREVRANGE" -4 [READONLY] ONE "RO access" "5.0.0" "Returns a range of entries, in reverse.";
        Xdel = 194 "XDEL" -3 [WRITE FAST] ONE "RW delete" "5.0.0" "Deletes entries.";
        Xtrim = 195 "XTRIM" -4 [WRITE] ONE "RW delete" "5.0.0" "Deletes the oldest entries.";
        Xread = 196 "XREAD" -4 [READONLY BLOCKING] STREAMS "RO access" "5.0.0" "Returns the entries after given ids, or waits for them.";
        Xreadgroup = 197 "XREADGROUP" -7 [WRITE BLOCKING] STREAMS "RO access" "5.0.0" "Delivers entries to a consumer of a group.";
        Xgroup = 198 "XGROUP" -2 [WRITE DENYOOM] SECOND "RW update" "5.0.0" "Manages consumer groups and their consumers.";
        Xack = 199 "XACK" -4 [WRITE FAST] ONE "RW update" "5.0.0" "Acknowledges entries for a consumer group.";
        Xpending = 200 "XPENDING" -3 [READONLY] ONE "RO access" "5.0.0" "Returns the unacknowledged entries of a consumer group.";
        Xclaim = 201 "XCLAIM" -6 [WRITE FAST] ONE "RW update" "5.0.0" "Transfers pending entries to a consumer.";
        Xautoclaim = 202 "XAUTOCLAIM" -6 [WRITE FAST] ONE "RW delete" "6.2.0" "Transfers idle pending entries to a consumer.";
        Xinfo = 203 "XINFO" -2 [READONLY] SECOND "RO access" "5.0.0" "Describes a stream, its groups or their consumers.";
        Xsetid = 204 "XSETID" -3 [WRITE DENYOOM FAST] ONE "RW update" "5.0.0" "Sets the last id of a stream.";
    }
    data Pubsub {
        Publish = 205 "PUBLISH" 3 [PUBSUB FAST] NONE "" "2.0.0" "Sends a message to a channel.";
        Spublish = 206 "SPUBLISH" 3 [PUBSUB FAST] NONE "" "7.0.0" "Sends a message to a shard channel.";
    }
    data Scripting {
        Eval = 207 "EVAL" -3 [DENYOOM NOSCRIPT] COUNTED_SECOND "RW access update" "2.6.0" "Runs a Lua script.";
        Evalsha = 208 "EVALSHA" -3 [DENYOOM NOSCRIPT] COUNTED_SECOND "RW access update" "2.6.0" "Runs a loaded Lua script.";
        EvalRo = 209 "EVAL_RO" -3 [READONLY NOSCRIPT] COUNTED_SECOND "RO access" "7.0.0" "Runs a Lua script that only reads.";
        EvalshaRo = 210 "EVALSHA_RO" -3 [READONLY NOSCRIPT] COUNTED_SECOND "RO access" "7.0.0" "Runs a loaded Lua script that only reads.";
        Script = 211 "SCRIPT" -2 [NOSCRIPT] EVERY "" "2.6.0" "Loads, looks up or removes Lua scripts.";
    }
    data Json {
        JsonSet = 212 "JSON.SET" -4 [WRITE DENYOOM] ONE "RW update" "1.0.0" "Sets the JSON value at a path.";
        JsonGet = 213 "JSON.GET" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the JSON values at paths.";
        JsonMget = 214 "JSON.MGET" -3 [READONLY] ALL_BUT_LAST "RO access" "1.0.0" "Returns the values at a path of several documents.";
        JsonMset = 215 "JSON.MSET" -4 [WRITE DENYOOM] TRIPLES "RW update" "2.6.0" "Sets JSON values in several documents.";
        JsonDel = 216 "JSON.DEL" -2 [WRITE] ONE "RW delete" "1.0.0" "Deletes the JSON values at a path.";
        JsonMerge = 217 "JSON.MERGE" 4 [WRITE DENYOOM] ONE "RW update" "2.6.0" "Applies a merge patch to the values at a path.";
        JsonType = 218 "JSON.TYPE" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the types of the values at a path.";
        JsonNumincrby = 219 "JSON.NUMINCRBY" 4 [WRITE DENYOOM] ONE "RW access update" "1.0.0" "Adds a number to the numbers at a path.";
        JsonArrappend = 220 "JSON.ARRAPPEND" -4 [WRITE DENYOOM] ONE "RW insert" "1.0.0" "Appends values to the arrays at a path.";
        JsonArrlen = 221 "JSON.ARRLEN" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the lengths of the arrays at a path.";
        JsonObjkeys = 222 "JSON.OBJKEYS" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the member names of the objects at a path.";
        JsonForget = 52 "JSON.FORGET" -2 [WRITE] ONE "RW delete" "1.0.0" "Deletes the JSON values at a path.";
        JsonClear = 53 "JSON.CLEAR" -2 [WRITE] ONE "RW delete" "2.0.0" "Empties the containers and zeroes the numbers at a path.";
        JsonToggle = 54 "JSON.TOGGLE" 3 [WRITE] ONE "RW access update" "2.0.0" "Negates the booleans at a path.";
        JsonArrpop = 55 "JSON.ARRPOP" -2 [WRITE] ONE "RW access delete" "1.0.0" "Removes and returns an element of the arrays at a path.";
        JsonArrinsert = 56 "JSON.ARRINSERT" -5 [WRITE DENYOOM] ONE "RW insert" "1.0.0" "Inserts values into the arrays at a path.";
        JsonArrtrim = 57 "JSON.ARRTRIM" 5 [WRITE] ONE "RW delete" "1.0.0" "Keeps only a range of the arrays at a path.";
        JsonStrappend = 58 "JSON.STRAPPEND" -3 [WRITE DENYOOM] ONE "RW insert" "1.0.0" "Appends to the strings at a path.";
        JsonArrindex = 59 "JSON.ARRINDEX" -4 [READONLY] ONE "RO access" "1.0.0" "Returns the index of a value in the arrays at a path.";
        JsonObjlen = 60 "JSON.OBJLEN" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the sizes of the objects at a path.";
        JsonStrlen = 61 "JSON.STRLEN" -2 [READONLY] ONE "RO access" "1.0.0" "Returns the lengths of the strings at a path.";
    }
    data Search {
        FtCreate = 223 "FT.CREATE" -5 [WRITE DENYOOM NOSCRIPT] ONE "" "1.0.0" "Creates an index over hashes or JSON documents.";
        FtSearch = 224 "FT.SEARCH" -3 [READONLY NOSCRIPT] ONE "" "1.0.0" "Searches an index.";
        FtAggregate = 225 "FT.AGGREGATE" -3 [READONLY NOSCRIPT] ONE "" "1.1.0" "Searches an index and transforms the results.";
        FtInfo = 226 "FT.INFO" 2 [READONLY NOSCRIPT] ONE "" "1.0.0" "Describes an index.";
        FtDropindex = 227 "FT.DROPINDEX" -2 [WRITE NOSCRIPT] ONE "" "2.0.0" "Deletes an index.";
        FtList = 228 "FT._LIST" 1 [READONLY NOSCRIPT] EVERY "" "2.0.0" "Returns the names of all indexes.";
        FtAlter = 89 "FT.ALTER" -6 [WRITE DENYOOM NOSCRIPT] ONE "" "1.0.0" "Adds fields to an index.";
        FtAliasadd = 90 "FT.ALIASADD" -3 [WRITE DENYOOM NOSCRIPT] ONE "" "1.0.0" "Gives an index another name.";
        FtAliasupdate = 91 "FT.ALIASUPDATE" -3 [WRITE DENYOOM NOSCRIPT] ONE "" "1.0.0" "Creates an alias, or points it to another index.";
        FtAliasdel = 92 "FT.ALIASDEL" 2 [WRITE NOSCRIPT] ONE "" "1.0.0" "Deletes an alias.";
        FtCursor = 93 "FT.CURSOR" -4 [READONLY NOSCRIPT] ONE "" "1.1.0" "Returns further rows of an aggregation, or ends it.";
        FtHybrid = 94 "FT.HYBRID" -7 [READONLY NOSCRIPT] ONE "" "8.4.0" "Combines a text search with a vector search.";
        FtExplain = 63 "FT.EXPLAIN" -3 [READONLY NOSCRIPT] ONE "" "1.0.0" "Shows how a query is read, and how it would be searched.";
        FtProfile = 97 "FT.PROFILE" -5 [READONLY NOSCRIPT] ONE "" "2.2.0" "Runs a query, and counts its work.";
        FtAliaslist = 95 "FT.ALIASLIST" 2 [READONLY NOSCRIPT] EVERY "" "8.10.0" "Returns the aliases of an index.";
    }
    internal {
        Stage = 84 "STAGE" 4 [];
        Staged = 85 "STAGED" 4 [];
        Fetch = 86 "FETCH" 2 [READONLY];
        Hold = 87 "HOLD" 2 [];
        Peek = 98 "PEEK" -3 [READONLY];
        Relay = 99 "RELAY" 3 [];
        Deferred = 238 "DEFERRED" 3 [];
        Scope = 229 "SCOPE" 2 [READONLY];
        Users = 230 "USERS" -1 [READONLY];
        SetAcl = 231 "SETACL" -3 [];
    }
    local {
        Multi "multi" 1 [LOADING FAST] Transactions "1.2.0" "Starts a transaction.";
        Discard "discard" 1 [LOADING FAST] Transactions "2.0.0" "Discards a transaction.";
        Unwatch "unwatch" 1 [LOADING FAST] Transactions "2.2.0" "Stops watching all keys.";
        Acl "acl" -2 [LOADING ADMIN] Server "6.0.0" "Manages users, their rules and quotas.";
        Auth "auth" -2 [LOADING NO_AUTH FAST] Connection "1.0.0" "Authenticates the connection.";
        Client "client" -2 [LOADING] Connection "2.4.0" "Lists connections and sets the name and reply mode of this one.";
        Cluster "cluster" -2 [LOADING] Cluster "3.0.0" "Describes the nodes and hash slots.";
        Command "command" -1 [LOADING] Server "2.8.13" "Describes the supported commands.";
        Config "config" -2 [LOADING ADMIN] Server "2.0.0" "Returns settings under their Redis names.";
        Echo "echo" 2 [LOADING FAST] Connection "1.0.0" "Returns its argument.";
        Hello "hello" -1 [LOADING NO_AUTH FAST] Connection "6.0.0" "Selects the protocol version, authenticates and names the connection.";
        Ifversion "ifversion" -4 [LOADING WRITE] Generic "1.0.0" "Queues a write that runs only if its key has this version.";
        Info "info" -1 [LOADING] Server "1.0.0" "Returns information and statistics about the server.";
        Latency "latency" -2 [LOADING ADMIN] Server "2.8.13" "Returns or resets latency reports.";
        Module "module" -2 [LOADING ADMIN] Server "4.0.0" "Lists the modules whose commands are built in.";
        Ping "ping" -1 [FAST] Connection "1.0.0" "Returns PONG, or its argument.";
        Quit "quit" -1 [LOADING NO_AUTH FAST] Connection "1.0.0" "Closes the connection after all pending replies.";
        Readonly "readonly" 1 [LOADING FAST] Cluster "3.0.0" "On the cluster port, stops the redirection of reads. They stay linearizable.";
        Readwrite "readwrite" 1 [LOADING FAST] Cluster "3.0.0" "Undoes READONLY.";
        Receipt "receipt" 2 [LOADING FAST] Connection "1.0.0" "Returns the result of a queued write.";
        Reset "reset" 1 [LOADING NO_AUTH FAST] Connection "6.2.0" "Resets the connection to its initial state.";
        Role "role" 1 [LOADING FAST] Server "2.8.12" "Returns the replication role of this node.";
        Select "select" 2 [LOADING FAST] Connection "1.0.0" "Selects the database of the connection.";
        Slowlog "slowlog" -2 [LOADING ADMIN] Server "2.2.12" "Returns or resets the log of slow commands.";
        Time "time" 1 [LOADING FAST] Server "2.6.0" "Returns the wall-clock time of this node.";
        Wait "wait" 3 [] Generic "3.0.0" "Returns how many other nodes have made the connection's earlier writes durable.";
        Subscribe "subscribe" -2 [PUBSUB LOADING] Pubsub "2.0.0" "Subscribes to channels.";
        Unsubscribe "unsubscribe" -1 [PUBSUB LOADING] Pubsub "2.0.0" "Unsubscribes from channels.";
        Psubscribe "psubscribe" -2 [PUBSUB LOADING] Pubsub "2.0.0" "Subscribes to the channels that match patterns.";
        Punsubscribe "punsubscribe" -1 [PUBSUB LOADING] Pubsub "2.0.0" "Unsubscribes from patterns.";
        Ssubscribe "ssubscribe" -2 [PUBSUB LOADING] Pubsub "7.0.0" "Subscribes to shard channels.";
        Sunsubscribe "sunsubscribe" -1 [PUBSUB LOADING] Pubsub "7.0.0" "Unsubscribes from shard channels.";
        Pubsub "pubsub" -2 [PUBSUB LOADING] Pubsub "2.8.0" "Describes the subscriptions of this node.";
        Sentinel "sentinel" -2 [LOADING] Connection "2.8.4" "Tells Sentinel clients which node to use.";
    }
}
