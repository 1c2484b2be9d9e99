//! [`Statistics`]: the commands that a server has run, and those of them that Quorate lacks.

use super::info::Info;
use quorate_resp::acl::categories;
use quorate_resp::command::Flags;
use quorate_resp::table;
use std::collections::BTreeMap;

/// Operators, replicas and the import send these. An application does not depend on them.
const ADMINISTRATIVE: &str = "acl asking bgrewriteaof bgsave client cluster command commandlog config debug failover function|list \
    function|stats hotkeys lastsave latency lolwut memory migrate module monitor object psync replconf replicaof restore-asking save \
    shutdown slaveof slowlog sync";

/// The calls of each command, by a name such as `get` or `client|list`.
pub struct Statistics(BTreeMap<String, u64>);

impl Statistics {
    pub(crate) fn of(info: &Info) -> Statistics {
        let calls = info.0.iter().filter_map(|(name, value)| {
            let calls = value.strip_prefix("calls=")?.split(',').next()?.parse().ok()?;
            Some((name.strip_prefix("cmdstat_")?.to_ascii_lowercase(), calls))
        });
        Statistics(calls.filter(|(_, calls)| 0 < *calls).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The commands that Quorate lacks, with their calls: those of applications, and the administrative ones.
    pub fn missing(&self) -> (Vec<String>, Vec<String>) {
        let (mut used, mut administrative) = (Vec::new(), Vec::new());
        for (name, calls) in self.0.iter().filter(|(name, _)| flags(name).is_none()) {
            let list = if is_administrative(name) { &mut administrative } else { &mut used };
            list.push(format!("{} ({calls})", name.replace('|', " ").to_ascii_uppercase()));
        }
        (used, administrative)
    }

    /// The calls that may have written. A replica runs a deletion for everything that expires on its master, so those do not count.
    pub(crate) fn writes(&self, is_replica: bool) -> u64 {
        let may_write = |name: &str| match name {
            "del" | "unlink" | "hdel" => !is_replica,
            _ => flags(name).map_or(!is_administrative(name), |flags| flags.has(Flags::WRITE)),
        };
        self.0.iter().filter(|(name, _)| may_write(name)).fold(0, |sum, (_, calls)| sum.wrapping_add(*calls))
    }
}

/// `None` if Quorate lacks the command.
fn flags(name: &str) -> Option<Flags> {
    let mut parts = name.splitn(2, '|');
    let command = table::find(parts.next()?.as_bytes())?;
    parts.all(|part| categories::subcommand(command.name, part.as_bytes()).is_some()).then_some(command.flags)
}

fn is_administrative(name: &str) -> bool {
    // Redis modules name their internal commands like this.
    name.starts_with('_')
        || name.contains("._")
        || ADMINISTRATIVE.split(' ').any(|it| it == name || Some(it) == name.split('|').next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp_client::Reply;

    #[test]
    fn classifies_missing_commands_and_writes() {
        let calls = "get:1 set:2 del:4 vadd:8 sort:0 xgroup|create:16 function|load:32 function|list:64 JSON.GET:128 psync:256";
        let lines = calls.split(' ').map(|it| format!("cmdstat_{},usec=1\r\n", it.replace(':', ":calls=")));
        let statistics = Statistics::of(&Info::parse(&Reply::Text(String::from_iter(lines).into())));
        let (used, administrative) = statistics.missing();
        assert_eq!(used, ["FUNCTION LOAD (32)", "VADD (8)"]);
        assert_eq!(administrative, ["FUNCTION LIST (64)", "PSYNC (256)"]);
        assert_eq!([false, true].map(|is_replica| statistics.writes(is_replica)), [62, 58]);
    }
}
