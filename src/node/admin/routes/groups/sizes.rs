//! `GET /catalog/sizes?group=ID&partitions=N&from=BUCKET`: how many bytes of a group's keys each of N
//! partitions would get.
//!
//! The answer covers as many buckets of the store's hash table as the node could add up in a second. Unless
//! `next` is 0, the caller continues from that bucket.

use super::drive::send;
use super::{Answer, error};
use quorate_core::base::GroupId;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use quorate_store::routing::Call;
use std::time::Duration;

const STEP: Duration = Duration::from_secs(1);

/// The numbers in a reply of the store.
fn decode(reply: &[u8]) -> Option<Vec<u64>> {
    let rest = reply.strip_prefix(b"$")?;
    let bytes = rest.get(rest.iter().position(|byte| *byte == b'\n')? + 1..)?;
    Some(bytes.as_chunks().0.iter().map(|it| u64::from_le_bytes(*it)).collect())
}

pub(super) async fn answer(access: &GroupAccess, request: &Request) -> Answer {
    let [group, partitions, from] =
        ["group", "partitions", "from"].map(|name| request.parameter(name)?.parse::<u32>().ok());
    let (Some(group), Some(partitions), Some(mut next)) = (group, partitions, from) else {
        return Err(error(400, "give `group`, `partitions` and `from` as numbers"));
    };
    let (mut bytes, began) = (Vec::new(), env::now());
    while bytes.is_empty() || next != 0 && env::since(began) < STEP {
        let call = Call {
            group: GroupId(group),
            batch: quorate_store::measure_batch(partitions, next),
            is_write: false,
        };
        let numbers = send(access.caller.clone(), call, STEP).await.ok().and_then(|reply| decode(&reply));
        let Some([bucket, sums @ ..]) = numbers.as_deref().filter(|all| all.len() == 1 + partitions as usize)
        else {
            return Err(error(
                503,
                format!("group {group} does not tell its sizes; see `quorate ctl status`"),
            ));
        };
        bytes.resize(sums.len(), 0u64);
        bytes.iter_mut().zip(sums).for_each(|(total, sum)| *total = total.saturating_add(*sum));
        next = *bucket as u32;
    }
    let cluster = access.directory.config().cluster.id.to_string();
    Ok(Response::json(200, &serde_json::json!({ "cluster": cluster, "bytes": bytes, "next": next })))
}
