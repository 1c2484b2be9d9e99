//! [`Cost`]: how the work of each command is bounded. The match in `classify` has no wildcard, so each new command must be given a `Cost`.

use quorate_resp::Op;

/// Changing the `Cost` of a command needs a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cost {
    /// A command that takes time in proportion to its arguments, or to the data that it deletes. So repeating
    /// it cannot amplify the work.
    Proportional,
    /// A command that only runs other commands, or whose module has its own budget.
    Delegated,
    /// A read whose work can exceed the size of its reply. Only some replicas run it, so it counts against
    /// the limit of the batch's replies.
    Read,
    /// A write that reports its work through `State::measure`.
    Measured,
    /// Like `Measured`, but the write is also charged an estimate before it runs.
    Estimated,
    /// A write that adds to `EntryContext::work` itself, and calls `admit_metered`.
    Metered,
}

impl Cost {
    #[inline]
    pub fn of(op: Op) -> Cost {
        static COSTS: [Cost; Op::TABLE_LEN] = {
            let (mut costs, mut at) = ([Cost::Proportional; Op::TABLE_LEN], 0);
            while at < Op::ALL.len() {
                costs[Op::ALL[at] as usize] = classify(Op::ALL[at]);
                at += 1;
            }
            costs
        };
        COSTS[op as usize]
    }
}

const fn classify(op: Op) -> Cost {
    use Op::*;
    match op {
        Get | Mget | Strlen | Getrange | Set | Setex | Psetex | Setnx | Getset | Getdel | Mset | Msetnx
        | Incr | Incrby | Decr | Decrby | Del | Unlink | Exists | Touch | Type | Ttl | Pttl | Expiretime
        | Pexpiretime | Dbsize | Watch | Publish | Spublish => Cost::Proportional,
        Hget | Hmget | Hexists | Hlen | Hstrlen | Llen | Lindex | Scard | Sismember | Smismember | Zcard
        | Zscore | Zmscore | Zcount | Zlexcount | Zrank | Zrevrank | Xlen => Cost::Proportional,
        Getbit | Geopos | Geodist | Geohash => Cost::Proportional,
        Httl | Hpttl | Hexpiretime | Hpexpiretime => Cost::Proportional,
        // A history has at most 256 writers, and so at most as many heads and counters.
        VersionPublish | VersionMerge | VersionCompare => Cost::Proportional,
        Hold | Relay | ConflictResolve => Cost::Proportional,

        Exec | Once | Staged | Deferred | Scope => Cost::Delegated,
        EvalRo | EvalshaRo | JsonGet | JsonMget | JsonType | JsonArrlen | JsonObjkeys | JsonArrindex
        | JsonObjlen | JsonStrlen | FtSearch | FtAggregate | FtInfo | FtList | FtAliaslist | FtHybrid
        | FtCursor | FtExplain | FtProfile => Cost::Delegated,

        Scan | Keys | Randomkey | Keyversion | ConflictList | Fetch | Peek | Users | Dump | Memory => {
            Cost::Read
        }
        Hgetall | Hkeys | Hvals | Hscan | Hrandfield | Lrange | Lpos | Smembers | Srandmember | Sscan
        | Sinter | Sintercard | Sunion | Sdiff => Cost::Read,
        Zrange | Zrevrange | Zrangebyscore | Zrevrangebyscore | Zrangebylex | Zrevrangebylex
        | Zrandmember | Zscan | Zunion | Zinter | Zintercard | Zdiff => Cost::Read,
        Bitcount | Bitpos | BitfieldRo | Pfcount | Geosearch | GeoradiusRo | GeoradiusbymemberRo | SortRo => {
            Cost::Read
        }
        Xrange | Xrevrange | Xread | Xpending | Xinfo => Cost::Read,
        ModelAggregate | ModelParams | ModelInfo | VersionHeads | VersionGet | VersionList => Cost::Read,

        // These handle the whole list of a large value's chunks.
        Append | Getex | Expire | Pexpire | Expireat | Pexpireat | Persist | Stage | ModelCreate
        | ModelPush | ModelClose => Cost::Measured,
        // These read all definitions, and the documents of one index.
        FtCreate | FtDropindex | FtAlter | FtAliasadd | FtAliasupdate | FtAliasdel => Cost::Measured,
        // This publishes all users again.
        SetAcl => Cost::Measured,
        Move | Restore => Cost::Measured,
        Setbit | Bitfield | Bitop | Pfadd | Pfmerge | Sort => Cost::Measured,
        Geoadd | Geosearchstore | Georadius | Georadiusbymember => Cost::Measured,
        // Any change of a collection can move long keys or references to another page.
        Hset | Hmset | Hsetnx | Hdel | Hincrby | Sadd | Srem | Spop | Smove => Cost::Measured,
        Hexpire | Hpexpire | Hexpireat | Hpexpireat | Hpersist | Hsetex | Hgetex | Hgetdel => Cost::Measured,
        Lpush | Rpush | Lpushx | Rpushx | Lpop | Rpop | Lset | Linsert | Lrem | Ltrim | Lmove | Rpoplpush
        | Lmpop | Blpop | Brpop | Blmove | Brpoplpush | Blmpop => Cost::Measured,
        Zadd | Zincrby | Zrem | Zremrangebyrank | Zremrangebyscore | Zremrangebylex | Zpopmin | Zpopmax
        | Zmpop | Bzpopmin | Bzpopmax | Bzmpop => Cost::Measured,
        Xadd | Xdel | Xtrim | Xreadgroup | Xgroup | Xack | Xclaim | Xautoclaim | Xsetid => Cost::Measured,

        Copy | Rename | Renamenx | Incrbyfloat | Hincrbyfloat | Setrange | Flushall | Flushdb
        | Sunionstore | Sinterstore | Sdiffstore | Zunionstore | Zinterstore | Zdiffstore => Cost::Estimated,

        Zrangestore | Eval | Evalsha | Script | JsonSet | JsonMset | JsonDel | JsonMerge | JsonNumincrby
        | JsonArrappend | JsonForget | JsonClear | JsonToggle | JsonArrpop | JsonArrinsert | JsonArrtrim
        | JsonStrappend => Cost::Metered,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_read_is_charged_to_the_entry_and_no_write_to_its_replies() {
        for op in Op::ALL.iter().filter(|op| !matches!(Cost::of(**op), Cost::Proportional | Cost::Delegated))
        {
            assert_eq!(Cost::of(*op) == Cost::Read, op.is_read(), "{op:?}");
        }
    }
}
