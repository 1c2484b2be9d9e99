//! Tests of the log on an in-memory disk, which find bugs between a write and stable storage. Each panics if
//! the log reports data as durable that the disk does not hold, or accepts data that was only partly written.

use bytes::Bytes;
use quorate_core::base::{Body, GROUP_ONE, NodeId, Slot, Ticket};
use quorate_core::wire::hop::{Meta, RecordKind, Stored};
use quorate_runtime::io::driver::ALIGN;
use quorate_runtime::io::memory::{Disk, MemoryDriver, Order, Survival};
use quorate_runtime::io::{Completion, Driver};
use quorate_runtime::log::{Identity, Log, LogError, Options, segment};
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

/// The size of each entry's body, in bytes.
const BODY: usize = 3800;

/// A node's disk and its log.
struct Fixture {
    disk: Rc<RefCell<Disk>>,
    driver: MemoryDriver,
    log: Log,
    written: u64,
}

impl Fixture {
    /// A log with three durable entries.
    fn with_three() -> Fixture {
        let disk = Disk::shared();
        let mut driver = MemoryDriver::new(disk.clone());
        let mut log = Log::recover(&mut driver, options(1), &mut |_| panic!("nothing is stored")).unwrap();
        log.start(9, &mut driver).unwrap();
        let mut fixture = Fixture { disk, driver, log, written: 0 };
        for _ in 0..3 {
            fixture.append();
            fixture.reap();
        }
        assert_eq!(fixture.log.durable(), Ticket(3));
        fixture
    }
    /// Appends the next entry.
    fn append(&mut self) {
        self.written += 1;
        let mut next = Some(entry(self.written));
        self.log.append(&mut self.driver, &mut || next.take());
    }
    /// Passes the finished disk operations to the log.
    fn reap(&mut self) {
        let mut completions: Vec<Completion> = Vec::new();
        self.driver.reap(&mut completions);
        completions.into_iter().for_each(|c| self.log.complete(c, &mut self.driver));
    }
    /// Reopens the log as a restarted node would, and returns the positions of its entries.
    fn restart(self) -> Result<Vec<u64>, LogError> {
        let mut driver = MemoryDriver::new(self.disk);
        let mut found = Vec::new();
        Log::recover(&mut driver, options(2), &mut |stored| {
            assert_eq!(stored.body, entry(stored.place.0).body, "what was recovered was never written");
            found.push(stored.place.0);
        })?;
        Ok(found)
    }
}

fn options(generation: u64) -> Options {
    let identity = Identity { cluster: [7; 16], node: NodeId(3) };
    Options {
        segment_bytes: 256 << 10,
        batch_bytes: 16 << 10,
        body_max: 16 << 10,
        ..Options::usual("wal".into(), identity, generation, 1 < generation)
    }
}
fn entry(place: u64) -> Stored {
    Stored {
        ticket: Ticket(place),
        group: GROUP_ONE,
        kind: RecordKind::Entry,
        place: Slot(place),
        meta: Meta::new(&place.to_le_bytes()),
        body: Body::new(Bytes::from(vec![place as u8; BODY])),
    }
}

/// Power is lost just after three entries were reported as durable. Every unsynced sector reverts to its old
/// content (`Survival::Old`), and all three entries must still be there.
pub fn what_is_called_durable_outlives_the_power() {
    let fixture = Fixture::with_three();
    fixture.disk.borrow_mut().lose_power(&mut |_| Survival::Old);
    assert_eq!(fixture.restart().unwrap(), [1, 2, 3]);
}

/// A device reports a write error once, and works again afterwards. Every entry that the log reports as
/// durable must survive a loss of power.
pub fn a_write_that_failed_is_not_durable() {
    let mut fixture = Fixture::with_three();
    fixture.disk.borrow_mut().fail_next_write(5);
    fixture.append();
    fixture.reap();
    fixture.append();
    fixture.reap();
    let durable = fixture.log.durable().0;
    fixture.disk.borrow_mut().lose_power(&mut |_| Survival::Old);
    let found = fixture.restart().unwrap().len() as u64;
    assert!(durable <= found, "{durable} entries were called durable, {found} are there");
}

/// Power is lost during a write. Its first four sectors are stored, and the others hold garbage. Recovery
/// must drop that entry and keep the earlier ones.
pub fn a_torn_write_is_cut() {
    let mut fixture = Fixture::with_three();
    fixture.driver.set_order(Order::Held);
    fixture.append();
    let fate = |index: usize| if index < 4 { Survival::New } else { Survival::Garbage };
    fixture.disk.borrow_mut().lose_power(&mut |sector| fate(sector.index));
    assert_eq!(fixture.restart().unwrap(), [1, 2, 3]);
}

/// A bit flips before the end of the log. Recovery must fail rather than drop the entry, because a majority
/// may have committed it by counting this copy.
pub fn damage_below_the_end_refuses_the_start() {
    let fixture = Fixture::with_three();
    let body = entry(2).body;
    let rot = |content: &mut Vec<u8>| {
        let at = content.windows(BODY).position(|bytes| bytes == body.bytes()).expect("entry 2 is there");
        // The entry's batch is one block, which starts with the header.
        content[at / ALIGN * ALIGN + 100] ^= 1;
    };
    fixture.disk.borrow_mut().tamper(&segment::path(Path::new("wal"), 1), &mut |content| rot(content));
    let found = fixture.restart();
    assert!(matches!(found, Err(LogError::Damaged { .. })), "a damaged log started with {found:?}");
}
