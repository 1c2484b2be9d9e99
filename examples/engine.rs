//! Three engines in one process replicate a key: `cargo run --example engine`.

use quorate::engine::{ConsensusConfig, ConsensusEngine, Error, block_on};
use std::time::Duration;

pub(crate) fn main() -> Result<(), Error> {
    block_on(async {
        let ids = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];
        let config = ConsensusConfig { cluster_size: 3, forward_proposals: true, ..Default::default() };
        let mut engines = Vec::new();
        for id in ids {
            let engine = ConsensusEngine::new(config.clone())?;
            engine.start_node(id, &ids).await?;
            engines.push(engine);
        }
        let leader = engines[0].wait_for_leader(Duration::from_secs(30)).await?;
        let entry = engines[0].propose(r#"{"op": "set", "key": "model", "value": "v2"}"#, "client-1").await?;
        assert_eq!(engines[2].read("model").await?, r#""v2""#);
        println!("{leader} committed index {} in term {}", entry.index, entry.term);
        Ok(())
    })
}
