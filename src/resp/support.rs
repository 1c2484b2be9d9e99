//! Lists the Redis commands that this server does not support, with advice for the error message.

use quorate_core::base::level;

/// The commands that are absent at feature level 3, as pairs of advice and command names. Scripts and ACL
/// rules depend on this list, so it keeps the commands that later levels have added.
pub(crate) static ABSENT_AT_LEVEL_3: [(&str, &str); 10] = [
    (
        "geo commands are not supported",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore",
    ),
    ("bitmaps are not supported", "bitcount bitfield bitfield_ro bitop bitpos getbit setbit"),
    ("HyperLogLog is not supported; count with a set", "pfadd pfcount pfdebug pfmerge pfselftest"),
    ("functions are not supported; use EVAL", "fcall fcall_ro function"),
    (
        "vector sets are not supported; use FT.CREATE with a VECTOR field",
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
    ),
    ("there is only database 0; separate data by key prefix", "move swapdb"),
    (
        "fields cannot expire; use EXPIRE on the key",
        "hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl",
    ),
    (
        "use JSON.GET and JSON.SET, in a script if they must be atomic",
        "json.arrindex json.arrinsert json.arrpop json.arrtrim json.clear json.debug json.forget json.nummultby json.objlen \
         json.resp json.strappend json.strlen json.toggle",
    ),
    (
        "modules are not supported",
        "bf.add bf.exists bf.reserve cf.add cms.incrby tdigest.add topk.add ts.add ts.create ts.range",
    ),
    (
        "",
        "asking bgrewriteaof bgsave debug dump failover lastsave lcs memory migrate monitor object psync replicaof restore save \
         shutdown slaveof sort sort_ro substr sync waitaof",
    ),
];

/// Further absent commands and newer advice, from feature level 4 on. This list takes precedence over
/// `ABSENT_AT_LEVEL_3`.
pub(crate) static ABSENT: [(&str, &str); 8] = [
    ("move the keys with MOVE", "swapdb"),
    ("fields cannot expire; use EXPIRE on the key", "hgetex hsetex"),
    ("use MULTI or a script", "delex digest hgetdel increx msetex xackdel xdelex xnack"),
    (
        "arrays are not supported; use a list or a hash",
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring \
         arscan arseek arset",
    ),
    ("use ONCE", "xcfgset xidmprecord"),
    (
        "use `quorate ctl backup` or `quorate export`",
        "bgrewriteaof bgsave lastsave migrate psync replconf restore-asking save sync",
    ),
    (
        "",
        "ft.config ft.dictadd ft.dictdel ft.dictdump ft.explain ft.explaincli ft.mget ft.profile ft.spellcheck ft.sugadd ft.sugdel \
         ft.sugget ft.suglen ft.syndump ft.synupdate ft.tagvals",
    ),
    ("", "hotkeys lolwut trimslots"),
];

/// Newer advice from feature level 6 on, which takes precedence over both lists above.
pub(crate) static ABSENT_AT_LEVEL_6: [(&str, &str); 1] = [("", "pfdebug pfselftest")];

/// Whether the space-separated list `names` has `name`, ignoring case.
pub(crate) fn lists(names: &str, name: &[u8]) -> bool {
    names.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// The error for a command that is not available at this feature level, if Redis has it.
pub fn refusal(name: &[u8], level: u64) -> Option<String> {
    let latest = ABSENT_AT_LEVEL_6.iter().filter(|_| level::V6 <= level);
    let later = latest.chain(ABSENT.iter().filter(|_| level::V4 <= level));
    let (advice, _) = later.chain(&ABSENT_AT_LEVEL_3).find(|(_, names)| lists(names, name))?;
    let (name, colon) = (name.escape_ascii(), if advice.is_empty() { "" } else { ": " });
    Some(format!("ERR unknown command '{name}', this server does not support it{colon}{advice}"))
}
