//! [`Info`]: a server's parsed reply to `INFO`.

use super::resp_client::Reply;
use std::collections::BTreeMap;

/// The fields of a reply to `INFO`. A module has the field `module:NAME`.
#[derive(Default)]
pub struct Info(pub BTreeMap<String, String>);

impl Info {
    pub fn parse(reply: &Reply) -> Info {
        let text = String::from_utf8_lossy(reply.text());
        let fields = text.lines().filter_map(|line| match line.strip_prefix("module:name=") {
            Some(module) => Some((format!("module:{}", module.split(',').next()?), String::new())),
            None => line.split_once(':').map(|(name, value)| (name.into(), value.into())),
        });
        Info(fields.collect())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Empty if the field is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name).parse().ok()
    }

    /// Returns the server's replication offset.
    pub fn offset(&self) -> u64 {
        self.number("master_repl_offset").unwrap_or(0)
    }

    pub fn is_replica(&self) -> bool {
        matches!(self.text("role"), "slave" | "replica")
    }

    /// Why the server may lack data, and the remedy.
    pub fn defect(&self) -> Option<String> {
        if [self.text("redis_mode"), self.text("server_mode")].contains(&"sentinel") {
            let masters =
                self.0.values().flat_map(|it| it.split(',').find_map(|it| it.strip_prefix("address=")));
            let masters = String::from_iter(masters.map(|address| format!(" {address}")));
            Some(format!("it is a Sentinel, which has no keys; import from its master{masters}"))
        } else if [self.text("loading"), self.text("async_loading")].contains(&"1") {
            Some("it is still loading its data; wait until INFO shows loading:0".into())
        } else if self.is_replica()
            && (self.text("master_link_status") != "up" || self.text("master_sync_in_progress") == "1")
        {
            Some(format!(
                "it is a replica that is not in sync with its master {}:{}; wait for master_link_status:up, or import from the master",
                self.text("master_host"),
                self.text("master_port")
            ))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_may_lack_data_has_a_defect() {
        let defect = |text: &str| Info::parse(&Reply::Text(text.replace(' ', "\r\n").into())).defect();
        for (text, expected) in [
            ("redis_mode:sentinel master0:name=a,status=ok,address=db:1,slaves=0", "its master db:1"),
            ("server_mode:sentinel", "a Sentinel"),
            ("role:master loading:1", "loading"),
            ("role:slave master_link_status:up async_loading:1", "loading"),
            ("role:slave master_link_status:down master_host:db master_port:1", "its master db:1"),
            ("role:slave master_link_status:up master_sync_in_progress:1", "not in sync"),
        ] {
            assert!(defect(text).unwrap().contains(expected), "{text}");
        }
        for text in
            ["", "role:master loading:0", "role:slave master_link_status:up master_sync_in_progress:0"]
        {
            assert_eq!(defect(text), None);
        }
    }
}
