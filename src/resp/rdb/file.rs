//! [`File`]: reads the keys of an RDB file in order.

use super::input::Decoded;
use super::value::module_name;
use super::{Damage, Input, Sink, VALKEY_VERSION, code, is_known_version};
use crate::read::number;

#[derive(Clone, PartialEq, Debug)]
pub struct Key {
    pub database: u64,
    pub name: Vec<u8>,
    /// In milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
}

pub enum Next {
    /// The caller must call `File::value` next.
    Key(Key),
    /// A description of skipped data that is not a key.
    Omitted(String),
    /// A name and a value that describe the file, such as `aof-base`. A node of a cluster writes `slot-info` for each slot with keys.
    Property(Vec<u8>, Vec<u8>),
    End,
}

pub struct File<'a> {
    pub input: Input<'a>,
    version: u16,
    database: u64,
    /// The type of the last key.
    kind: u8,
}

impl<'a> File<'a> {
    pub fn open(source: &'a mut dyn std::io::Read) -> Decoded<File<'a>> {
        let mut input = Input::new(source, u64::MAX);
        let header = input.array::<9>()?;
        let what = match header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY")).and_then(number) {
            Some(version) if is_known_version(version, input.level) => {
                return Ok(File { input, version, database: 0, kind: code::END });
            }
            Some(version) => {
                format!("RDB version {version} is newer than those of Redis 8.10 and Valkey 9.1")
            }
            None => "this is not the beginning of an RDB file".into(),
        };
        Err(Damage { offset: 0, what })
    }

    /// Reads up to the next key, property or omitted record, or to the end of the file.
    pub fn advance(&mut self) -> Decoded<Next> {
        let (input, mut deadline) = (&mut self.input, None);
        loop {
            match input.byte()? {
                code::END if self.version < 5 => return Ok(Next::End),
                code::END => return input.check().map(|()| Next::End),
                code::DATABASE => self.database = input.length()?,
                code::DEADLINE_MS => deadline = Some(input.time()?),
                code::DEADLINE_SECONDS => {
                    deadline = Some(1000 * u64::from(u32::from_le_bytes(input.array()?)))
                }
                code::PROPERTY => return Ok(Next::Property(input.string()?, input.string()?)),
                code::TEMPLATE => {
                    let (id, names) = (input.length()?, input.strings()?);
                    input.templates.insert(id, names);
                }
                code::KEY_METADATA if self.version == VALKEY_VERSION => {
                    return Err(input.damage("the file was saved while slots were moving to this server"));
                }
                code::FREQUENCY => _ = input.byte()?,
                code::IDLE => input.skip_lengths(1)?,
                code::SIZES => input.skip_lengths(2)?,
                code::SLOT => {
                    return input.skip_lengths(3).map(|()| Next::Property("slot-info".into(), Vec::new()));
                }
                code::FUNCTION => {
                    return input.string().map(|_| Next::Omitted("a library of functions".into()));
                }
                code::MODULE_STATE => match (module_name(input.length()?), input.module_fields()?) {
                    (_, None) => {}
                    (name, _) if name.starts_with("ft_index") => {
                        return Ok(Next::Omitted(
                            "search indexes, which only a running server can give".into(),
                        ));
                    }
                    (name, _) => return Ok(Next::Omitted(format!("the state of the module type {name}"))),
                },
                first => {
                    self.kind = input.kind_after(first)?;
                    return Ok(Next::Key(Key { database: self.database, name: input.string()?, deadline }));
                }
            }
        }
    }

    /// Reads the value of the last key.
    pub fn value(&mut self, sink: Sink<'_>) -> Decoded<()> {
        self.input.value(self.kind, sink)
    }
}
