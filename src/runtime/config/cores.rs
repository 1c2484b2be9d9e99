//! Parses `placement.cores`: either the number of data-plane threads, or the roles of each thread.

use quorate_core::base::Arrange;
use quorate_core::limits::CORES_MAX;

/// A stage of the data plane, which is the path of requests through a node. Each is implemented by one
/// *agent*. The variants are in the order in which data passes through them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// Receives from peers.
    Rx,
    /// Authenticates and decodes the frames from peers.
    Open,
    /// Receives from clients.
    Take,
    /// Runs the consensus protocols.
    Replica,
    /// Writes the log.
    Log,
    /// Applies decided entries.
    Store,
    /// Encodes and authenticates the frames for peers.
    Seal,
    /// Sends to peers.
    Tx,
    /// Answers clients.
    Reply,
}

/// Roles that use the same sockets, and so must share a thread.
const PAIRS: [[Role; 2]; 2] = [[Role::Rx, Role::Tx], [Role::Take, Role::Reply]];

/// Roles that several threads can share, each taking some of the clients or peers.
const REPEATABLE: [Role; 4] = [Role::Take, Role::Reply, Role::Open, Role::Seal];

impl Role {
    /// All roles, in pipeline order.
    pub const ALL: [Role; 9] = {
        use Role::*;
        [Rx, Open, Take, Replica, Log, Store, Seal, Tx, Reply]
    };

    /// The name of its agent.
    pub fn agent(self) -> &'static str {
        match self {
            Role::Rx => "rx",
            Role::Open => "open",
            Role::Take => "take",
            Role::Replica => "replica",
            Role::Log => "log",
            Role::Store => "store",
            Role::Seal => "seal",
            Role::Tx => "tx",
            Role::Reply => "reply",
        }
    }

    fn parse(name: &str) -> Result<Role, String> {
        let found = Role::ALL.into_iter().find(|role| role.agent().eq_ignore_ascii_case(name));
        found.ok_or_else(|| format!("`{name}` is neither a number nor a role"))
    }
}

/// The configured threads of a node's data plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cores {
    /// A number of threads. `node::placement` assigns their roles.
    Number(usize),
    /// The roles of each thread, in pipeline order. Only `take`, `reply`, `open` and `seal` may be on several
    /// threads.
    Roles(Vec<Vec<Role>>),
}

impl Cores {
    /// Parses `4`, or a list like `rx take tx reply, open seal, replica store, log` with a comma between
    /// threads. The error says what is wrong.
    pub fn parse(text: &str) -> Result<Cores, String> {
        if let Ok(number) = text.parse() {
            let is_within = (1..=CORES_MAX).contains(&number);
            return is_within
                .then_some(Cores::Number(number))
                .ok_or(format!("it must be from 1 to {CORES_MAX}"));
        }
        let thread = |roles: &str| roles.split_whitespace().map(Role::parse).collect();
        let mut threads = text.split(',').map(thread).collect::<Result<Vec<Vec<Role>>, String>>()?;
        if threads.iter().any(Vec::is_empty) {
            return Err("a thread has no role".into());
        }
        if CORES_MAX < threads.len() {
            return Err(format!("it lists {} threads, and the limit is {CORES_MAX}", threads.len()));
        }
        let named = threads.concat();
        for role in Role::ALL {
            let count = named.iter().filter(|named| **named == role).count();
            let threads_with_it = threads.iter().filter(|roles| roles.contains(&role)).count();
            if count == 0 {
                return Err(format!("`{}` is missing", role.agent()));
            }
            if 1 < count && !(REPEATABLE.contains(&role) && count == threads_with_it) {
                return Err(format!("`{}` appears more than once", role.agent()));
            }
        }
        for [one, other] in PAIRS {
            if threads.iter().any(|roles| roles.contains(&one) != roles.contains(&other)) {
                let (one, other) = (one.agent(), other.agent());
                return Err(format!(
                    "`{one}` and `{other}` use the same sockets, so they must share a thread"
                ));
            }
        }
        threads.iter_mut().for_each(|roles| roles.arrange());
        Ok(Cores::Roles(threads))
    }

    /// The number of threads.
    pub fn count(&self) -> usize {
        match self {
            Cores::Number(number) => *number,
            Cores::Roles(threads) => threads.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_split_as_written_and_sorted_in_pipeline_order() {
        use Role::*;
        assert_eq!(Cores::parse("7"), Ok(Cores::Number(7)));
        let chosen = Cores::parse("log, seal,reply  take store, open, tx replica rx").unwrap();
        let threads =
            vec![vec![Log], vec![Seal], vec![Take, Store, Reply], vec![Open], vec![Rx, Replica, Tx]];
        assert_eq!((chosen.count(), chosen), (5, Cores::Roles(threads)));
        let repeated = Cores::parse("rx tx replica log store, take reply open seal, take reply open, seal");
        assert_eq!(repeated.map(|cores| cores.count()), Ok(4));
    }

    #[test]
    fn an_impossible_layout_is_refused_with_the_reason() {
        for (text, why) in [
            ("0", "from 1 to 64"),
            ("65", "from 1 to 64"),
            ("", "a thread has no role"),
            ("rx tx open take reply replica log store seal,", "a thread has no role"),
            ("rx tx open take reply, replica log judge", "`judge` is neither"),
            ("rx tx open take reply, replica log store", "`seal` is missing"),
            ("rx tx open take reply seal seal, replica log store", "`seal` appears more than once"),
            ("rx tx open take reply seal store, replica log store", "`store` appears more than once"),
            (
                "rx tx open take reply seal, replica log store, take",
                "`take` and `reply` use the same sockets",
            ),
            ("rx open take reply seal, tx replica log store", "`rx` and `tx` use the same sockets"),
            ("rx tx open take seal, reply replica log store", "`take` and `reply` use the same sockets"),
        ] {
            let said = Cores::parse(text).unwrap_err();
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}
