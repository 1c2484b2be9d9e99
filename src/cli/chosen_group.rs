//! `ctl --group`: finds the groups that a name, a partition or an id means in a running cluster.

use super::exit::Failure;
use quorate_catalog::DEFAULT_CLASS;
use quorate_catalog::change::check_name;
use quorate_core::base::GroupId;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use serde::Deserialize;
use std::ops::Range;

/// One group, or all groups of a class.
#[derive(Clone, Debug)]
pub(super) struct ChosenGroup {
    /// The group that was named, or the first group of the class.
    pub first: Listed,
    /// The ids of all chosen groups.
    ids: Range<u32>,
}

/// A group as `GET /groups` lists it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Listed {
    pub name: String,
    pub protocol: String,
    pub members: Vec<u8>,
    #[serde(default)]
    pub learners: Vec<u8>,
    #[serde(default)]
    pub witnesses: Vec<u8>,
    id: u32,
    partitions: u32,
}

#[derive(Deserialize)]
struct List {
    groups: Vec<Listed>,
}

impl ChosenGroup {
    /// Reads `NAME`, `NAME/PARTITION` or `ID`, and asks the nodes in turn. A node that is behind may not know the group yet.
    pub fn find(addresses: &[String], typed: &str, access: &Access) -> Result<ChosenGroup, Failure> {
        let typed = typed.trim();
        let (name, partition) =
            typed.split_once('/').map_or((typed, None), |(name, rest)| (name, Some(rest)));
        let is_id = typed.parse::<u32>().is_ok();
        let mut failure = Failure::usage(format!(
            "--group is {typed:?}, but there is no such class or group; `quorate ctl groups list` shows the names and ids"
        ));
        // Other text would not be safe in a URL.
        if !is_id && name != DEFAULT_CLASS && check_name(name).is_err() {
            return Err(failure);
        }
        let mut is_absent = false;
        for address in addresses {
            match first_group(address, name, access) {
                Ok(Some(first)) if is_id => return Ok(ChosenGroup { ids: first.id..first.id + 1, first }),
                Ok(Some(first)) => return ChosenGroup::of_class(first, partition, typed),
                Ok(None) => is_absent = true,
                Err(error) if !is_absent && Some(address) == addresses.last() => failure = error.into(),
                Err(_) => {}
            }
        }
        Err(failure)
    }

    fn of_class(first: Listed, partition: Option<&str>, typed: &str) -> Result<ChosenGroup, Failure> {
        let all = first.id..first.id.saturating_add(first.partitions);
        let Some(partition) = partition else { return Ok(ChosenGroup { first, ids: all }) };
        match partition.parse().ok().and_then(|partition| all.clone().nth(partition)) {
            Some(id) => Ok(ChosenGroup { first, ids: id..id + 1 }),
            None => Err(which_partition(&first, typed)),
        }
    }

    /// The id, for commands that need exactly one group.
    pub fn id(&self) -> Result<GroupId, Failure> {
        match self.ids.len() {
            1 => Ok(GroupId(self.ids.start)),
            _ => Err(which_partition(&self.first, &self.first.name)),
        }
    }

    /// Whether `group` is among the chosen groups.
    pub fn includes(&self, group: GroupId) -> bool {
        self.ids.contains(&group.0)
    }
}

fn first_group(address: &str, name_or_id: &str, access: &Access) -> Result<Option<Listed>, ClientError> {
    let reply = match Client::reader(address, HTTP_TIMEOUT, access)
        .get(&format!("/groups?group={name_or_id}&limit=1"))
    {
        Err(ClientError::Refused { status: 404, .. }) => return Ok(None),
        other => other?,
    };
    let foreign =
        |error| ClientError::Foreign { address: address.to_owned(), why: format!("/groups: {error}") };
    let list: List = serde_json::from_str(&reply.body).map_err(foreign)?;
    Ok(list.groups.into_iter().next().filter(|group| group.id < u32::MAX))
}

fn which_partition(Listed { name, partitions, .. }: &Listed, typed: &str) -> Failure {
    let message = match partitions {
        0 | 1 => format!("--group is {typed}, but {name} has one partition; write {name}"),
        _ => format!(
            "--group is {typed}, but {name} has {partitions} partitions; name one of {name}/0 to {name}/{}",
            partitions - 1
        ),
    };
    Failure::usage(message)
}
