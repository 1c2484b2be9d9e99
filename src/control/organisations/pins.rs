//! Tells a command which CA to trust at each admin address. The list is in the catalog, which any node may supply
//! because it is signed.

use crate::members::nodes::ask_all;
use quorate_catalog::Catalog;
use quorate_core::base::hex::from_hex;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::key_in;
use serde_json::Value;
use std::sync::Arc;

/// The admin addresses of the organisations' nodes.
pub fn addresses(catalog: &Catalog) -> Vec<String> {
    let nodes = catalog.organisations().into_iter().flat_map(|it| &it.all).flat_map(|it| &it.nodes);
    nodes.map(|(_, admin)| admin.clone()).collect()
}

/// Returns the newest catalog that it finds, and the access with that catalog's CAs. `known` is a catalog from a file.
pub async fn pinned(config: &Resolved, access: &Access, known: Option<Catalog>) -> (Access, Catalog) {
    let own = access.token_for_reads().and_then(key_in).map_or_default(|key| key.public());
    let is_valid = |it: &Catalog| {
        it.cluster == config.cluster.id && config.cluster.operator.is_some_and(|key| it.is_signed_by(key))
    };
    let decode = |(_, answer): (String, Value)| Catalog::decode(&from_hex(answer["catalog"].as_str()?)?);
    let with_cas_of = |catalog: &Catalog| {
        let catalog = catalog.clone();
        access.with_authorities(Arc::new(move |address| catalog.foreign_ca(address, own)))
    };
    let mut best = known.filter(is_valid).unwrap_or_else(|| config.catalog());
    // The own node is asked first, because a host that has left would cost a timeout.
    let (mut asked, mut next) = (Vec::new(), Vec::from_iter(config.own_member().admin.clone()));
    while !next.is_empty() {
        let answers = ask_all(&next, "/members?catalog", config, &with_cas_of(&best)).await;
        let is_own_answer =
            answers.iter().any(|(address, _)| Some(address) == config.own_member().admin.as_ref());
        best = answers
            .into_iter()
            .filter_map(decode)
            .filter(is_valid)
            .fold(best, |a, b| std::cmp::max_by_key(a, b, |it| it.version));
        if is_own_answer && next.iter().all(|address| best.foreign_ca(address, own).is_none()) {
            break;
        }
        asked.append(&mut next);
        next = addresses(&best).into_iter().filter(|address| !asked.contains(address)).collect();
    }
    (with_cas_of(&best), best)
}
