//! `placement.cores`: how many threads the data plane has, or which roles each of them plays.

use quorate_core::base::Arrange;
use quorate_core::limits::CORES_MAX;

/// A role, and the agent that plays it. In the order in which a burst passes through them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    /// Receives from peers.
    Rx,
    /// Checks and decodes what peers sent.
    Open,
    /// Receives from clients.
    Take,
    /// Hosts the protocol cores.
    Replica,
    /// Writes the log.
    Log,
    /// Applies what is decided.
    Store,
    /// Encodes and tags what goes to peers.
    Seal,
    /// Sends to peers.
    Tx,
    /// Answers clients.
    Reply,
}

/// They name the same sockets, so they share a thread.
const PAIRS: [[Role; 2]; 2] = [[Role::Rx, Role::Tx], [Role::Take, Role::Reply]];

/// Several threads can share the work of these: each takes some of the clients, or some of the peers.
const REPEATABLE: [Role; 4] = [Role::Take, Role::Reply, Role::Open, Role::Seal];

impl Role {
    /// All of them, in their order.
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

/// What a node is told of the threads of its data plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cores {
    /// So many; `node::placement` says which roles each plays.
    Number(usize),
    /// The roles of each. Those of a thread are in pipeline order, and only `take`, `reply`, `open` and `seal` may be on several.
    Roles(Vec<Vec<Role>>),
}

impl Cores {
    /// Reads `4`, or `rx take tx reply, open seal, replica store, log`: a comma between threads. Else what is wrong.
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

    /// How many threads that is.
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
    fn roles_are_parted_as_written_and_stand_in_their_order() {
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
    fn what_no_node_can_run_is_refused_with_the_reason() {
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
