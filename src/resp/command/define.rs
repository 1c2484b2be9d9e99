//! The macro that turns the command table in `rows` into types and lookup tables.

/// The bytes of `name` in lower case. `N` is its length.
pub const fn lowercase<const N: usize>(name: &str) -> [u8; N] {
    let mut bytes = *name.as_bytes().first_chunk::<N>().expect("N is the length");
    bytes.make_ascii_lowercase();
    bytes
}

macro_rules! commands {
    (
        $(data $group:ident {
            $($op:ident = $opcode:literal $name:literal $arity:literal [$($flag:ident)*] $keys:ident $access:literal
                $since:literal $summary:literal;)*
        })*
        internal {
            $($i_op:ident = $i_opcode:literal $i_name:literal $i_arity:literal [$($i_flag:ident)*];)*
        }
        local {
            $($local:ident $l_name:literal $l_arity:literal [$($l_flag:ident)*] $l_group:ident $l_since:literal
                $l_summary:literal;)*
        }
    ) => {
        /// A command that the store executes. The numbers are stored in logs, so never reuse one. A number
        /// above 255 is encoded in two bytes (`batch::Code`).
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        #[repr(u16)]
        pub enum Op { $($(#[doc = $summary] $op = $opcode,)*)* $($i_op = $i_opcode,)* }

        /// A command that the client's node answers itself, without the store.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Local { $(#[doc = $l_summary] $local,)* }

        impl Op {
            /// Every opcode, in order of declaration.
            pub const ALL: &'static [Op] = &[$($(Op::$op,)*)* $(Op::$i_op,)*];
            /// The length of a table that is indexed by `op as usize`.
            pub const TABLE_LEN: usize = {
                let (mut len, mut at) = (0, 0);
                while at < Op::ALL.len() {
                    if len <= Op::ALL[at] as usize {
                        len = Op::ALL[at] as usize + 1;
                    }
                    at += 1;
                }
                len
            };
            /// The command that has this opcode to itself, if there is one.
            #[inline]
            pub fn from_u8(opcode: u8) -> Option<Op> {
                Op::from_number(opcode.into())
            }
            #[inline]
            pub(crate) fn from_number(number: usize) -> Option<Op> {
                static OPS: [Option<Op>; Op::TABLE_LEN] = {
                    let mut ops = [None; Op::TABLE_LEN];
                    $($(ops[$opcode] = Some(Op::$op);)*)*
                    $(ops[$i_opcode] = Some(Op::$i_op);)*
                    ops
                };
                *OPS.get(number)?
            }
            /// The command's name, in capitals.
            pub fn name(self) -> &'static str {
                match self { $($(Op::$op => $name,)*)* $(Op::$i_op => $i_name,)* }
            }
            /// Whether only front ends send the command. Such a command is not among [`COMMANDS`].
            pub fn is_internal(self) -> bool {
                matches!(self, $(Op::$i_op)|*)
            }
            #[inline(always)]
            pub const fn flags(self) -> Flags {
                match self {
                    $($(Op::$op => const { Flags(0)$(.and(Flags::$flag))* },)*)*
                    $(Op::$i_op => const { Flags(0)$(.and(Flags::$i_flag))* },)*
                }
            }
            #[inline(always)]
            pub const fn arity(self) -> i8 {
                match self { $($(Op::$op => $arity,)*)* $(Op::$i_op => $i_arity,)* }
            }
            #[inline(always)]
            pub fn group(self) -> Group {
                match self { $($(Op::$op => Group::$group,)*)* $(Op::$i_op => Group::Server,)* }
            }
            #[inline]
            pub fn key_layout(self) -> KeyLayout {
                static LAYOUTS: [KeyLayout; Op::TABLE_LEN] = {
                    let mut layouts = [keys::NONE; Op::TABLE_LEN];
                    $($(layouts[$opcode] = keys::$keys;)*)*
                    layouts
                };
                LAYOUTS[self as usize]
            }
            /// The flags of its key specifications, separated by commas. Empty if it never has keys.
            pub fn key_access(self) -> &'static str {
                match self { $($(Op::$op => $access,)*)* $(Op::$i_op => "",)* }
            }
        }

        /// All commands that a client may send.
        pub static COMMANDS: &[Command] = &[
            $($(Command {
                name: {
                    const BYTES: &[u8] = &lowercase::<{ $name.len() }>($name);
                    match std::str::from_utf8(BYTES) {
                        Ok(name) => name,
                        Err(_) => panic!("names are ASCII"),
                    }
                },
                kind: Kind::Data(Op::$op),
                arity: $arity,
                flags: Op::$op.flags(),
                keys: keys::$keys.fixed(),
                group: Group::$group,
                since: $since,
                summary: $summary,
            },)*)*
            $(Command {
                name: $l_name,
                kind: Kind::Local(Local::$local),
                arity: $l_arity,
                flags: Flags(0)$(.and(Flags::$l_flag))*,
                keys: keys::NONE.fixed(),
                group: Group::$l_group,
                since: $l_since,
                summary: $l_summary,
            },)*
        ];
    };
}

pub(super) use commands;
