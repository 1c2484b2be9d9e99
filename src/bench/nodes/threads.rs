//! The CPU time of the nodes' data-plane threads. The busiest thread bounds the throughput, however many cores are idle.

use super::{Details, Node};
use serde_json::{Value, json};

/// One data-plane thread during the measured time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Thread {
    pub number: u64,
    pub shard: u64,
    pub roles: String,
    /// The share of a core that it has used.
    pub cores: f64,
}

/// Compares two replies to `GET /sample` that are `seconds` of load apart. Empty after a restart, and for a node of release 0.2.0.
pub(super) fn between(first: &Value, last: &Value, seconds: f64) -> Vec<Thread> {
    if first["boot"] != last["boot"] || seconds <= 0.0 {
        return Vec::new();
    }
    let thread = |now: &Value| {
        let before = first["threads"].as_array()?.iter().find(|it| it["thread"] == now["thread"])?;
        Some(Thread {
            number: now["thread"].as_u64()?,
            shard: now["shard"].as_u64()?,
            roles: now["roles"].as_str()?.replace(char::is_control, " "),
            cores: (now["cpu_seconds"].as_f64()? - before["cpu_seconds"].as_f64()?).max(0.0) / seconds,
        })
    };
    last["threads"].as_array().into_iter().flatten().filter_map(thread).collect()
}

impl Node {
    fn thread_cores(&self) -> f64 {
        self.threads.iter().map(|thread| thread.cores).sum()
    }

    /// Such as `thread 3 (open seal)`. The shard is named only if there are several.
    fn name_of(&self, thread: &Thread) -> String {
        let has_shards = self.threads.iter().any(|it| it.shard != 0);
        let shard = if has_shards { format!(" in shard {}", thread.shard) } else { String::new() };
        format!("thread {}{shard} ({})", thread.number, thread.roles)
    }
}

impl Details {
    /// Microseconds per command of the whole load. `None` if no command succeeded.
    fn us_per_command(&self, cores: f64) -> Option<f64> {
        (0.0 < self.commands_per_s).then(|| 1e6 * cores / self.commands_per_s)
    }

    /// The node whose data plane has used the most CPU time.
    pub fn busiest_node(&self) -> Option<&Node> {
        let nodes = self.nodes.iter().filter(|node| !node.threads.is_empty());
        nodes.max_by(|a, b| a.thread_cores().total_cmp(&b.thread_cores()))
    }

    fn busiest_thread(&self) -> Option<(&Node, &Thread)> {
        let all = self.nodes.iter().flat_map(|node| node.threads.iter().map(move |thread| (node, thread)));
        all.max_by(|a, b| a.1.cores.total_cmp(&b.1.cores))
    }

    /// The CPU time per command, and the share of a core.
    pub fn usage(&self, cores: f64) -> [String; 2] {
        let per_command = self.us_per_command(cores).map_or("-".into(), |us| format!("{us:.2} us"));
        [per_command, format!("{:.0} %", 100.0 * cores)]
    }

    pub(super) fn busiest_thread_row(&self) -> Option<(&'static str, String)> {
        let (node, thread) = self.busiest_thread()?;
        let ([per_command, share], name) = (self.usage(thread.cores), node.name_of(thread));
        Some((
            "busiest thread",
            format!("node {}, {name}: {per_command} per command, {share} of a core", node.id),
        ))
    }

    /// A row for each thread of the busiest node. A single thread is the busiest, and has a row already.
    pub fn thread_rows(&self) -> Vec<(&'static str, String)> {
        let Some(node) = self.busiest_node().filter(|node| 1 < node.threads.len()) else { return Vec::new() };
        let [per_command, share] = self.usage(node.thread_cores());
        let mut rows =
            vec![("busiest node", format!("node {}: {per_command} per command, {share} of a core", node.id))];
        rows.extend(node.threads.iter().map(|thread| {
            let [per_command, share] = self.usage(thread.cores);
            ("", format!("{per_command:>9} {share:>5}  {}", node.name_of(thread)))
        }));
        rows
    }

    pub(super) fn threads_to_json(&self, node: &Node) -> Value {
        node.threads.iter().map(|thread| self.thread_to_json(node, thread)).collect()
    }

    fn thread_to_json(&self, node: &Node, thread: &Thread) -> Value {
        json!({
            "node": node.id, "thread": thread.number, "shard": thread.shard, "roles": thread.roles,
            "cpu_cores": thread.cores, "cpu_us_per_op": self.us_per_command(thread.cores),
        })
    }

    pub(super) fn add_busiest(&self, report: &mut Value) {
        let node = |node: &Node| {
            let cpu_us_per_op = self.us_per_command(node.thread_cores());
            json!({"node": node.id, "cpu_us_per_op": cpu_us_per_op, "threads": self.threads_to_json(node)})
        };
        report["busiest_node"] = self.busiest_node().map(node).into();
        report["busiest_thread"] =
            self.busiest_thread().map(|(node, thread)| self.thread_to_json(node, thread)).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(incarnation: u64, seconds: [f64; 2]) -> Value {
        let thread =
            |at: usize, roles| json!({"thread": at, "shard": 0, "roles": roles, "cpu_seconds": seconds[at]});
        json!({"boot": incarnation, "threads": [thread(0, "take\nreply"), thread(1, "store")]})
    }

    fn details(commands_per_s: f64) -> Details {
        let node = |(id, seconds)| Node {
            id,
            threads: between(&sample(1, [1.0, 1.0]), &sample(1, seconds), 2.0),
            ..Node::default()
        };
        let nodes = [(1, [2.0, 2.0]), (2, [1.0, 2.5])].map(node).into();
        Details { nodes, commands_per_s, ..Details::default() }
    }

    #[test]
    fn the_busiest_thread_need_not_be_on_the_busiest_node() {
        let details = details(250_000.0);
        let text = crate::report::table(&[details.rows(false), details.thread_rows()].concat());
        let expected = "busiest thread node 2, thread 1 (store): 3.00 us per command, 75 % of a core\n\
                        busiest node   node 1: 4.00 us per command, 100 % of a core\n                 \
                        2.00 us  50 %  thread 0 (take reply)\n                 \
                        2.00 us  50 %  thread 1 (store)\n";
        assert_eq!(text, expected);
        let report = details.added_to(json!({}));
        assert_eq!(report["busiest_thread"], report["by_node"][1]["threads"][1]);
        assert_eq!(report["busiest_thread"]["cpu_us_per_op"], 3.0);
        assert_eq!(report["busiest_node"]["threads"], report["by_node"][0]["threads"]);
    }

    #[test]
    fn what_cannot_be_measured_has_no_figure() {
        assert_eq!(between(&sample(1, [0.0; 2]), &sample(2, [1.0; 2]), 1.0), [], "it has restarted");
        assert_eq!(between(&json!({"boot": 1}), &json!({"boot": 1}), 1.0), [], "it reports no threads");
        assert_eq!(details(0.0).added_to(json!({}))["busiest_thread"]["cpu_us_per_op"], Value::Null);
        assert_eq!(Details::default().added_to(json!({}))["busiest_thread"], Value::Null);
    }
}
