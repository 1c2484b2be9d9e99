//! Draws the commands of a load and encodes them. Each command is a copy of a template with the key filled
//! in.
//!
//! A key's name is a prefix, an *infix* that selects its group, and its number. A value begins with *fresh*
//! bytes, which encode the number of the write and so make it unique.

pub(crate) mod choice;
pub(crate) mod keys;
pub(crate) mod mix;
pub(crate) mod script;
mod sizes;

use super::plan::Plan;
use bytes::{BufMut, BytesMut};
use keys::Keys;
use mix::{BULK_KEYS, Kind, Mix, Mixer, REGIONS};
use quorate_core::base::Prng;
use script::{Script, Values};
use sizes::Sizes;

/// The default key prefix.
pub const KEY_PREFIX: &str = "key:";
/// The number of digits after a key's prefix.
const KEY_DIGITS: usize = 12;
/// The number of bytes in a value that differ between writes.
pub const FRESH_BYTES: usize = 8;
/// Where the key's length begins in a template.
const ARGUMENTS_AT: usize = b"*3\r\n$3\r\nSET\r\n".len();

/// Describes a command well enough to check its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Asked {
    /// The number of the key.
    pub key: u64,
    /// The number of the write, which its value carries; none for a read.
    pub write: Option<u64>,
}

/// What the generator must know of a command when its reply comes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// The reply ends an operation of this kind.
    Last(Kind),
    /// The read of a read-modify-write. The write of this key follows the reply.
    ReadBeforeWrite(u64),
    /// The insert of this key, which may be read after the reply.
    Insert(u64),
}

impl Step {
    pub fn kind(self) -> Kind {
        match self {
            Step::Last(kind) => kind,
            Step::ReadBeforeWrite(_) => Kind::ReadModifyWrite,
            Step::Insert(_) => Kind::Insert,
        }
    }

    /// The step of a plain read or write.
    pub fn of(asked: Asked) -> Step {
        Step::Last(if asked.write.is_some() { Kind::Write } else { Kind::Read })
    }
}

/// Draws and encodes commands.
pub struct Workload {
    key_prefix: String,
    /// Key number `n` belongs to group `n % infixes.len()`, and has that group's infix before its digits.
    infixes: Vec<String>,
    random: Prng,
    keys: Keys,
    read_percent: u64,
    set: Template,
    get: Template,
    /// The number of commands generated so far, which also numbers the writes.
    count: u64,
    /// Draws the commands of a named workload, in place of `keys` and `read_percent`.
    mixer: Option<Mixer>,
    /// Writes the commands in place of `set` and `get`. Its values are the beginning of that of `set`.
    script: Option<Scripted>,
}

struct Scripted {
    script: Script,
    /// The keys and the sizes of values of each operation.
    draws: Vec<(Keys, Sizes)>,
    preload_sizes: Sizes,
    buffer: Vec<u8>,
}

/// An encoded `SET` or `GET`, which `fill` updates in place.
struct Template {
    bytes: Vec<u8>,
    /// The offset of the key's digits.
    key_at: usize,
    /// The offset of the value.
    fresh_at: usize,
    /// The number of bytes at the start of the value that differ between writes.
    fresh: usize,
}

impl Workload {
    /// Creates the workload of a plan. Generators with a different `stream` draw different commands.
    pub fn new(plan: &Plan, stream: u64) -> Workload {
        Workload::over_groups(plan, stream, &[])
    }

    /// The same, with keys that are spread over one group per infix.
    pub(super) fn over_groups(plan: &Plan, stream: u64, infixes: &[String]) -> Workload {
        let infixes = if infixes.is_empty() { vec![String::new()] } else { infixes.to_vec() };
        let mut random = Prng::from_seed(plan.seed.wrapping_add(stream));
        let value: Vec<u8> = (0..plan.value_bytes).map(|_| b'a' + random.below(26) as u8).collect();
        let keys = Keys::new(plan.keys, plan.skew);
        let prefix = &(plan.key_prefix.clone() + &infixes[0]);
        Workload {
            key_prefix: plan.key_prefix.clone(),
            infixes,
            random,
            keys,
            read_percent: u64::from(plan.read_percent),
            set: Template::set(prefix, &value),
            get: Template::get(prefix),
            count: 0,
            mixer: None,
            script: None,
        }
    }

    /// The same for a named workload.
    pub(super) fn named(mix: Mix, plan: &Plan, infixes: &[String]) -> Workload {
        let mut infixes = if infixes.is_empty() { vec![String::new()] } else { infixes.to_vec() };
        let mixer = Some(Mixer::new(mix, plan.keys, infixes.len()));
        if mix.has_regions() {
            let of_region = |region| infixes.iter().map(move |group| format!("{group}region-{region:02}:"));
            infixes = (0..REGIONS).flat_map(of_region).collect();
        }
        Workload { mixer, ..Workload::over_groups(plan, 0, &infixes) }
    }

    pub(super) fn scripted(script: &Script, plan: &Plan) -> Workload {
        let sizes = |own: Option<&script::Operation>| script.sizes_of(own, plan.value_bytes);
        let of_operation =
            |it: &script::Operation| (Keys::new(plan.keys, it.skew.unwrap_or(plan.skew)), sizes(Some(it)));
        let (draws, preload_sizes) =
            (Vec::from_iter(script.operations.iter().map(of_operation)), sizes(None));
        let value_bytes =
            draws.iter().map(|(_, sizes)| sizes.largest()).fold(preload_sizes.largest(), usize::max);
        let script = Some(Scripted { script: script.clone(), draws, preload_sizes, buffer: Vec::new() });
        Workload { script, ..Workload::new(&Plan { value_bytes, ..plan.clone() }, 0) }
    }

    /// Appends the script's preload of a key, or else its next operation.
    #[inline(never)]
    fn write_scripted(&mut self, preloaded: Option<u64>, out: &mut BytesMut) -> (Asked, Step) {
        let Scripted { script, draws, preload_sizes, buffer } =
            self.script.as_mut().expect("the caller checked for a script");
        let at = script.draw(&mut self.random);
        let (key, command, sizes) = match preloaded.zip(script.preload.as_ref()) {
            Some((key, command)) => (key, command, &*preload_sizes),
            None => (draws[at].0.draw(&mut self.random), &script.operations[at].command, &draws[at].1),
        };
        self.count += 1;
        self.set.fill(&self.infixes, key, self.count);
        buffer.clear();
        let (value, random) = (&self.set.value()[..sizes.draw(&mut self.random)], self.random.next_u64());
        script.write(command, Values { prefix: &self.key_prefix, key, value, random }, buffer);
        out.put_slice(buffer);
        (Asked { key, write: None }, Step::Last(Kind::Scripted(at as u8)))
    }

    /// Appends the first command of the next operation. `connection` is the connection's index if it uses
    /// only one group's keys.
    pub(super) fn begin(&mut self, connection: Option<usize>, out: &mut BytesMut) -> (Asked, Step) {
        if self.script.is_some() {
            return self.write_scripted(None, out);
        }
        let Some(mixer) = &mut self.mixer else {
            let asked = match connection {
                None => self.write(out),
                Some(index) => self.write_within_group(index, out),
            };
            return (asked, Step::of(asked));
        };
        let (kind, key) = mixer.draw(&mut self.random, connection);
        let asked = match kind {
            Kind::Read | Kind::ReadModifyWrite => self.encode(key, true, out),
            Kind::Write | Kind::Insert | Kind::Scripted(_) => self.encode(key, false, out),
            Kind::BulkRead | Kind::BulkWrite => self.encode_bulk(key, kind == Kind::BulkRead, out),
        };
        let step = match kind {
            Kind::ReadModifyWrite => Step::ReadBeforeWrite(key),
            Kind::Insert => Step::Insert(key),
            _ => Step::Last(kind),
        };
        (asked, step)
    }

    /// The command of this step was answered or given up.
    pub(super) fn end(&mut self, step: Step) {
        if let (Step::Insert(key), Some(mixer)) = (step, &mut self.mixer) {
            mixer.end_insert(key);
        }
    }

    /// Appends an `MGET` or `MSET`, and returns the description for its first key.
    fn encode_bulk(&mut self, first: u64, read: bool, out: &mut BytesMut) -> Asked {
        const _: () = assert!(BULK_KEYS == 16, "the array headers below assume 16 keys");
        let mixer = self.mixer.as_ref().expect("only named workloads have bulk operations");
        self.count += 1;
        let template = if read { &mut self.get } else { &mut self.set };
        out.put_slice(if read { b"*17\r\n$4\r\nMGET\r\n" } else { b"*33\r\n$4\r\nMSET\r\n" });
        let mut key = first;
        for _ in 0..BULK_KEYS {
            template.fill(&self.infixes, key, self.count);
            out.put_slice(&template.bytes[ARGUMENTS_AT..]);
            key = mixer.next_in_bulk(key, &mut self.random);
        }
        Asked { key: first, write: (!read).then_some(self.count) }
    }

    /// Appends the next command, and returns its description.
    pub fn write(&mut self, out: &mut BytesMut) -> Asked {
        let key = self.keys.draw(&mut self.random);
        self.command(key, out)
    }

    /// Appends the next command of a connection that uses only one group's keys. The plan has at least one
    /// key per group.
    pub(super) fn write_within_group(&mut self, connection: usize, out: &mut BytesMut) -> Asked {
        let (drawn, groups) = (self.keys.draw(&mut self.random), self.infixes.len() as u64);
        let key = drawn - drawn % groups + connection as u64 % groups;
        self.command(if key < self.keys.count() { key } else { key - groups }, out)
    }

    fn command(&mut self, key: u64, out: &mut BytesMut) -> Asked {
        let read = 0 < self.read_percent && self.random.below(100) < self.read_percent;
        self.encode(key, read, out)
    }

    /// Appends a `GET` or `SET`.
    pub(super) fn encode(&mut self, key: u64, read: bool, out: &mut BytesMut) -> Asked {
        self.count += 1;
        let template = if read { &mut self.get } else { &mut self.set };
        template.fill(&self.infixes, key, self.count);
        out.put_slice(&template.bytes);
        Asked { key, write: (!read).then_some(self.count) }
    }

    /// Whether the keys are in the namespace of `bench`, where no application has data.
    pub(super) fn has_own_keys(&self) -> bool {
        self.key_prefix.contains("bench:")
    }

    /// Appends a write of `key`. With `only_if_absent` it is a `SET NX`, which leaves an existing value alone.
    pub(super) fn preload(&mut self, key: u64, only_if_absent: bool, out: &mut BytesMut) -> Asked {
        if self.script.is_some() {
            return self.write_scripted(Some(key), out).0;
        }
        self.count += 1;
        self.set.fill(&self.infixes, key, self.count);
        if only_if_absent {
            out.put_slice(b"*4");
            out.put_slice(&self.set.bytes[b"*3".len()..]);
            out.put_slice(b"$2\r\nNX\r\n");
        } else {
            out.put_slice(&self.set.bytes);
        }
        Asked { key, write: Some(self.count) }
    }

    /// Draws the next write and passes its key and value to `write`, for protocols other than RESP.
    pub fn put(&mut self, write: impl FnOnce(&[u8], &[u8])) -> Asked {
        let key = self.keys.draw(&mut self.random);
        self.count += 1;
        self.set.fill(&self.infixes, key, self.count);
        write(self.set.key(self.key_bytes() - KEY_DIGITS), self.set.value());
        Asked { key, write: Some(self.count) }
    }

    /// Returns the size of a key in bytes.
    pub fn key_bytes(&self) -> usize {
        self.key_prefix.len() + self.infixes[0].len() + KEY_DIGITS
    }

    /// The name of a key.
    pub fn key_name(&self, key: u64) -> String {
        format!("{}{}{key:0KEY_DIGITS$}", self.key_prefix, infix(&self.infixes, key))
    }

    /// Appends a read of that key.
    pub fn read(&mut self, key: u64, out: &mut BytesMut) {
        self.get.fill(&self.infixes, key, 0);
        out.put_slice(&self.get.bytes);
    }

    /// Returns the bytes that make one write's value unique.
    pub fn fresh(write: u64) -> [u8; FRESH_BYTES] {
        // One letter for each of the eight lowest nibbles.
        let halves = write & 0xffff | (write & 0xffff_0000) << 16;
        let bytes = (halves | halves << 8) & 0x00ff_00ff_00ff_00ff;
        (((bytes | bytes << 4) & 0x0f0f_0f0f_0f0f_0f0f) + u64::from_le_bytes([b'a'; 8])).to_le_bytes()
    }

    /// Returns the part of a value that identifies its write. That is the unique bytes if the rest is intact.
    /// Otherwise it is the whole value, which matches no write of this load.
    pub fn recorded_value<'a>(&self, value: &'a [u8]) -> &'a [u8] {
        let written = self.set.value();
        let is_ours =
            value.len() == written.len() && value.get(self.set.fresh..) == written.get(self.set.fresh..);
        if is_ours { &value[..self.set.fresh] } else { value }
    }

    /// Returns the encoded size of a write in bytes.
    pub fn write_bytes(&self) -> usize {
        self.set.bytes.len()
    }
}

fn infix(infixes: &[String], key: u64) -> &str {
    &infixes[(key % infixes.len() as u64) as usize]
}

impl Template {
    fn set(prefix: &str, value: &[u8]) -> Template {
        let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{prefix}", prefix.len() + KEY_DIGITS);
        let key_at = head.len();
        let middle = format!("{head}{}\r\n${}\r\n", "0".repeat(KEY_DIGITS), value.len());
        let fresh_at = middle.len();
        let bytes = [middle.as_bytes(), value, b"\r\n"].concat();
        Template { bytes, key_at, fresh_at, fresh: value.len().min(FRESH_BYTES) }
    }

    fn get(prefix: &str) -> Template {
        let head = format!("*2\r\n$3\r\nGET\r\n${}\r\n{prefix}", prefix.len() + KEY_DIGITS);
        let bytes = format!("{head}{}\r\n", "0".repeat(KEY_DIGITS)).into_bytes();
        Template { bytes, key_at: head.len(), fresh_at: 0, fresh: 0 }
    }

    fn fill(&mut self, infixes: &[String], key: u64, count: u64) {
        if 1 < infixes.len() {
            let infix = infix(infixes, key).as_bytes();
            self.bytes[self.key_at - infix.len()..self.key_at].copy_from_slice(infix);
        }
        let mut rest = key;
        for digit in self.bytes[self.key_at..self.key_at + KEY_DIGITS].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        let fresh = Workload::fresh(count);
        self.bytes[self.fresh_at..self.fresh_at + self.fresh].copy_from_slice(&fresh[..self.fresh]);
    }

    /// Returns the key, given the length of its prefix.
    fn key(&self, prefix: usize) -> &[u8] {
        &self.bytes[self.key_at - prefix..self.key_at + KEY_DIGITS]
    }

    /// Returns the whole value of a write.
    fn value(&self) -> &[u8] {
        &self.bytes[self.fresh_at..self.bytes.len() - 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use std::time::Duration;

    fn plan(skew: f64, read_percent: u8) -> Plan {
        Plan {
            connections: 1,
            in_flight: 1,
            pipeline: 1,
            value_bytes: 16,
            keys: 1000,
            key_prefix: KEY_PREFIX.into(),
            skew,
            read_percent,
            rate: None,
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(1),
            seed: 7,
            password: None,
            etcd: false,
        }
    }

    fn draw(plan: &Plan, count: usize) -> Vec<String> {
        let mut workload = Workload::new(plan, 0);
        let mut commands = Vec::new();
        for _ in 0..count {
            let mut out = BytesMut::new();
            workload.write(&mut out);
            commands.push(String::from_utf8(out.to_vec()).unwrap());
        }
        commands
    }

    #[test]
    fn commands_are_resp_and_follow_from_the_seed() {
        let plan = plan(0.0, 0);
        let commands = draw(&plan, 2);
        let lines: Vec<&str> = commands[0].split("\r\n").collect();
        assert_eq!((lines[0], lines[1], lines[2], lines[3], lines[5]), ("*3", "$3", "SET", "$16", "$16"));
        assert!(lines[4].starts_with("key:") && lines[4].len() == 16 && lines[6].len() == 16);
        assert_eq!(commands, draw(&plan, 2));
        assert_ne!(commands, draw(&Plan { seed: 8, ..plan }, 2));
    }

    #[test]
    fn only_an_intact_value_identifies_its_write() {
        let plan = plan(0.0, 0);
        let mut workload = Workload::new(&plan, 0);
        let mut out = BytesMut::new();
        let asked = workload.write(&mut out);
        let command = String::from_utf8(out.to_vec()).unwrap();
        let mut lines = command.split("\r\n").skip(4).step_by(2);
        assert_eq!(lines.next(), Some(workload.key_name(asked.key).as_str()));
        let value = lines.next().unwrap();
        let write = asked.write.unwrap();
        assert_eq!(workload.recorded_value(value.as_bytes()), Workload::fresh(write));
        let cut = &value.as_bytes()[..value.len() - 1];
        assert_eq!(workload.recorded_value(cut), cut);
        let changed = value.replace(&value[8..], &"?".repeat(value.len() - 8));
        assert_eq!(workload.recorded_value(changed.as_bytes()), changed.as_bytes());
        assert_ne!(Workload::fresh(write), Workload::fresh(write + 1));
        workload.read(asked.key, &mut out);
        assert!(out.ends_with(format!("GET\r\n$16\r\n{}\r\n", workload.key_name(asked.key)).as_bytes()));
    }

    #[test]
    fn a_put_is_the_same_write_in_parts() {
        let plan = plan(0.0, 0);
        let mut parts = String::new();
        let asked = Workload::new(&plan, 0).put(|key, value| {
            parts = [key, b"\r\n$16\r\n", value, b"\r\n"].map(String::from_utf8_lossy).concat();
        });
        let mut out = BytesMut::new();
        assert_eq!(Workload::new(&plan, 0).write(&mut out), asked);
        assert!(String::from_utf8_lossy(&out).ends_with(&parts), "{parts}");
        assert_eq!(Workload::new(&plan, 0).key_bytes(), 16);
    }

    #[test]
    fn a_connection_that_keeps_to_a_group_uses_all_its_keys_and_no_others() {
        let plan = Plan { keys: 10, ..plan(0.0, 50) };
        let mut workload = Workload::over_groups(&plan, 0, &["a:", "b:", "c:"].map(String::from));
        for (connection, infix, keys) in [(0, "a:", &[0, 3, 6, 9][..]), (4, "b:", &[1, 4, 7])] {
            let mut seen = std::collections::BTreeSet::new();
            for _ in 0..100 {
                let mut out = BytesMut::new();
                let key = workload.write_within_group(connection, &mut out).key;
                let name = format!("key:{infix}{key:012}");
                assert_eq!(workload.key_name(key), name);
                assert!(String::from_utf8_lossy(&out).contains(&format!("$18\r\n{name}\r\n")));
                seen.insert(key);
            }
            assert_eq!(Vec::from_iter(seen), keys);
        }
    }

    #[test]
    fn a_bulk_operation_is_one_command_with_the_keys_of_one_region() {
        let mut workload = Workload::named(Mix::Context, &plan(0.0, 70), &[]);
        for (kind, name, arguments) in [(Kind::BulkRead, "MGET", 17), (Kind::BulkWrite, "MSET", 33)] {
            let mut out = BytesMut::new();
            while workload.begin(None, &mut out).1 != Step::Last(kind) {
                out.clear();
            }
            let mut rest = &out[..];
            assert_eq!((crate::tests::read_command(&mut rest).unwrap().as_str(), rest.len()), (name, 0));
            let text = String::from_utf8_lossy(&out);
            let keys: Vec<&str> = text.lines().filter(|line| line.starts_with("key:region-")).collect();
            assert!(text.starts_with(&format!("*{arguments}\r\n")) && keys.len() == 16, "{text}");
            assert!(keys.iter().all(|key| key[..14] == keys[0][..14]), "{keys:?}");
        }
    }

    #[test]
    fn each_operation_of_a_file_has_its_own_sizes_and_skew() {
        let file = "value_bytes = '2..3'\n[[operations]]\ncommand = 'SET ${key} ${value}'\n[[operations]]\n\
                    command = 'APPEND ${key} ${value}'\nskew = 10\nvalue_bytes = { 5 = 3, '1KiB' = '1%' }";
        let mut workload = Workload::scripted(&Script::parse(file).unwrap(), &plan(0.0, 0));
        let (mut sizes, mut hot) = (std::collections::BTreeMap::<_, u32>::new(), [0; 2]);
        for _ in 0..8000 {
            let mut out = BytesMut::new();
            let (asked, step) = workload.begin(None, &mut out);
            let bytes = String::from_utf8_lossy(&out).lines().last().unwrap().len();
            *sizes.entry((step.kind().index(), bytes)).or_default() += 1;
            hot[step.kind().index()] += u32::from(asked.key == 0);
        }
        let thousands = Vec::from_iter(sizes.into_iter().map(|(size, count)| (size, (count + 500) / 1000)));
        assert_eq!(thousands, [((0, 2), 2), ((0, 3), 2), ((1, 5), 3), ((1, 1024), 1)]);
        assert!(hot[0] < 20 && 3800 < hot[1], "{hot:?}");
    }

    #[test]
    fn the_mix_is_as_planned() {
        let commands = draw(&plan(0.0, 30), 10_000);
        let reads = commands.iter().filter(|command| command.contains("GET")).count();
        assert!((2_700..3_300).contains(&reads), "{reads}");
    }

    #[test]
    fn zipf_prefers_few_keys_and_uniform_none() {
        for (skew, least, most) in [(crate::plan::YCSB_SKEW, 1_000, 2_000), (0.0, 10, 60)] {
            let mut counts: HashMap<String, u32> = HashMap::new();
            for command in draw(&plan(skew, 100), 10_000) {
                *counts.entry(command).or_default() += 1;
            }
            let top = counts.values().max().copied().unwrap();
            assert!((least..most).contains(&top), "{skew}: {top}");
        }
    }
}
