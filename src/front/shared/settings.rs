//! [`Setting`]: what `CONFIG SET` can change. Group 1 stores the values in the table of users, and each node applies them when it gets a new table.

use super::hub::{Hub, Notifications};
use super::latencies::{ENTRIES_MAX, Latencies};
use quorate_resp::named::decimal;

pub(crate) const NOTIFICATIONS: &str = "notify-keyspace-events";
pub(crate) const SLOWER_THAN: &str = "slowlog-log-slower-than";
pub(crate) const SLOWLOG_LENGTH: &str = "slowlog-max-len";
pub(crate) const NAMES: [&str; 3] = [NOTIFICATIONS, SLOWER_THAN, SLOWLOG_LENGTH];

pub(crate) const FIXED: &str =
    "ERR settings cannot be changed at run time; edit the configuration file and restart the node";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Setting {
    Notifications(Notifications),
    /// In microseconds. A negative value turns the slow log off.
    SlowerThan(i64),
    SlowlogLength(u64),
}

impl Setting {
    /// Parses one setting. Fails with the error for the client.
    pub fn parse(name: &[u8], value: &[u8]) -> Result<Setting, String> {
        let name = String::from_utf8_lossy(&name[..name.len().min(64)]).to_ascii_lowercase();
        let refusal = |limits: String| {
            let value = value[..value.len().min(32)].escape_ascii();
            format!("ERR CONFIG SET failed: '{name}' must be {limits}, not '{value}'")
        };
        match &name[..] {
            NOTIFICATIONS => Notifications::parse(value).map(Setting::Notifications).map_err(|flag| {
                format!(
                    "ERR CONFIG SET failed (possibly related to argument '{name}') - the event class '{}' is not supported; use \
                     'Ag$lshzxetdKE'",
                    flag.escape_ascii()
                )
            }),
            SLOWER_THAN => quorate_resp::read::number(value)
                .map(Setting::SlowerThan)
                .ok_or_else(|| refusal("a number of microseconds, or -1 for no log".into())),
            SLOWLOG_LENGTH => decimal(value)
                .filter(|count| *count <= ENTRIES_MAX)
                .map(Setting::SlowlogLength)
                .ok_or_else(|| refusal(format!("between 0 and {ENTRIES_MAX}"))),
            "maxmemory" | "maxmemory-policy" => {
                Err("ERR this is a setting of a whole class; use `quorate ctl groups set-quota`".into())
            }
            _ => Err(FIXED.into()),
        }
    }

    /// Parses the names and values of a `CONFIG SET`.
    pub fn parse_all(argv: &[&[u8]]) -> Result<Vec<Setting>, String> {
        let (pairs @ [_, ..], []) = argv.as_chunks() else {
            return Err("ERR wrong number of arguments for 'config|set' command".into());
        };
        let mut settings: Vec<Setting> = Vec::new();
        for [name, value] in pairs {
            let setting = Setting::parse(name, value)?;
            if settings.iter().any(|earlier| earlier.name() == setting.name()) {
                let name = setting.name();
                return Err(format!(
                    "ERR CONFIG SET failed (possibly related to argument '{name}') - duplicate parameter"
                ));
            }
            settings.push(setting);
        }
        Ok(settings)
    }

    pub fn name(self) -> &'static str {
        match self {
            Setting::Notifications(_) => NOTIFICATIONS,
            Setting::SlowerThan(_) => SLOWER_THAN,
            Setting::SlowlogLength(_) => SLOWLOG_LENGTH,
        }
    }
    /// Its value, as it is stored.
    pub fn value(self) -> String {
        match self {
            Setting::Notifications(flags) => flags.text(),
            Setting::SlowerThan(micros) => micros.to_string(),
            Setting::SlowlogLength(count) => count.to_string(),
        }
    }

    /// Puts it into effect on this node.
    pub fn apply(self, hub: &Hub, latencies: &Latencies) {
        match self {
            Setting::Notifications(flags) => hub.change(|interests| interests.notifications = Some(flags)),
            Setting::SlowerThan(micros) => latencies.set_slower_than(micros),
            Setting::SlowlogLength(count) => latencies.set_entries_max(count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Vec<Setting>, String> {
        Setting::parse_all(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
    }

    #[test]
    fn stored_values_are_read_back_and_one_bad_pair_refuses_all() {
        let all = parse("NOTIFY-keyspace-events KEA slowlog-log-slower-than -1 slowlog-max-len 7").unwrap();
        assert_eq!(Vec::from_iter(all.iter().map(|setting| setting.value())), ["AKE", "-1", "7"]);
        for setting in all {
            assert_eq!(Setting::parse(setting.name().as_bytes(), setting.value().as_bytes()), Ok(setting));
        }
        for (line, error) in [
            ("slowlog-max-len 4097", "between 0 and 4096"),
            ("slowlog-max-len 1 slowlog-max-len 2", "duplicate"),
            ("slowlog-max-len 1 save x", "cannot be changed"),
            ("slowlog-max-len", "wrong number"),
        ] {
            assert!(parse(line).unwrap_err().contains(error), "{line}");
        }
    }
}
