//! The metrics of a replica of an eventual group.

use quorate_runtime::meter::Report;
use quorate_store::CrdtStatistics;

pub(super) fn report(statistics: &CrdtStatistics, labels: &[(&'static str, &str)], to: &mut dyn Report) {
    let CrdtStatistics { updates, repairs, repair_bytes, tombstones } = *statistics;
    let help = "Updates of other replicas that were merged without a repair.";
    to.counter("quorate_eventual_updates_total", help, labels, updates);
    to.counter("quorate_eventual_repairs_total", "Merkle-tree repairs of this replica.", labels, repairs);
    let help = "Bytes of the requests and answers of repairs that this replica has received.";
    to.counter("quorate_eventual_repair_bytes_total", help, labels, repair_bytes);
    to.gauge("quorate_eventual_tombstones", "Tombstones that await collection.", labels, tombstones as f64);
}
