//! A bank workload that checks cross-partition transactions. It makes transfers between accounts in different
//! partitions, audits that read all accounts, and commands on single accounts.
//!
//! An account's value is its version times [`VERSION`], plus its balance. The balances of a class add up to
//! 0.

use super::counters::key_in;
use super::inspect::{Waiter, encode, read};
use super::world::World;
use crate::check::serializability::{self, Observed};
use crate::violation::hold;
use quorate_catalog::{Class, Router};
use quorate_core::base::{GroupId, ReadMode, SortedMap};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::transactions::Coordination;
use quorate_resp::coordination::is_transactional;
use quorate_resp::{Op, batch};
use quorate_store::Store;

const ATOMIC: &str = "transactions are atomic";
const UNLOCKED: &str = "every lock is released";

const ACCOUNTS: usize = 4;
/// Every write adds this to an account's value, besides the change of its balance.
const VERSION: i64 = 1 << 24;
const SCRIPT: &str = "return{redis.call('INCRBY',KEYS[1],ARGV[1]),redis.call('INCRBY',KEYS[2],ARGV[2])}";

/// A command that awaits its reply.
pub(super) struct Call {
    class: GroupId,
    /// The indexes of the accounts that it touches.
    accounts: Vec<usize>,
    is_write: bool,
    began: u64,
}

struct Account {
    key: String,
    /// The number of writes that were sent and not refused.
    version_max: u64,
    /// When the last answered command began, and the balance that it saw.
    seen: (u64, i64),
}

#[derive(Default)]
pub(super) struct Bank {
    /// The accounts and the history of each class, by the class's original first group.
    classes: SortedMap<GroupId, (Vec<Account>, Vec<Observed>)>,
    pub transfers: usize,
}

/// Splits an account's value into its version and its balance.
fn split(value: &str) -> Option<(u64, i64)> {
    let value = if value == "nil" { 0 } else { value.parse().ok()? } + VERSION / 2;
    Some(((value / VERSION) as u64, value % VERSION - VERSION / 2))
}

impl Bank {
    /// Checks the result of a call, and adds it to the history.
    pub fn answer(&mut self, call: Call, result: Result<Vec<String>, Failure>, ended: u64) {
        // Each command of a pipeline can fail by itself.
        if let Ok(replies @ [_, _]) = result.as_deref()
            && replies.iter().any(|reply| split(reply).is_none())
        {
            for (account, reply) in call.accounts.iter().zip(replies) {
                self.answer(Call { accounts: vec![*account], ..call }, Ok(vec![reply.clone()]), ended);
            }
            return;
        }
        let (accounts, history) =
            self.classes.get_mut(&call.class).expect("the call has opened the accounts");
        let reply = result.as_ref().map_or_default(|replies| replies.join(" "));
        let Some(values) = reply.split(' ').map(split).collect::<Option<Vec<_>>>() else {
            hold!(
                ATOMIC,
                result.is_err() || reply.starts_with('-') && !reply.starts_with("-ERR"),
                "the reply is {reply}"
            );
            let is_unknown = matches!(result, Err(Failure::Indeterminate | Failure::Unverified))
                || reply.starts_with("-INDETERMINATE");
            return call
                .accounts
                .iter()
                .for_each(|at| accounts[*at].version_max -= u64::from(call.is_write && !is_unknown));
        };
        hold!(
            ATOMIC,
            values.len() < ACCOUNTS || values.iter().map(|it| it.1).sum::<i64>() == 0,
            "an audit sees {values:?}"
        );
        for (at, (version, balance)) in call.accounts.iter().zip(&values) {
            let Account { key, version_max, seen, .. } = &mut accounts[*at];
            hold!(
                ATOMIC,
                version <= version_max,
                "{key} has version {version} after at most {version_max} writes"
            );
            *seen = (call.began, *balance).max(*seen);
        }
        self.transfers += usize::from(values.len() == 2);
        let versions = call.accounts.into_iter().zip(values.iter().map(|it| it.0)).collect();
        history.push(Observed { began: call.began, ended, is_write: call.is_write, versions });
    }

    /// The sum of the balances that the group of `store` holds. A class with an account in one of the
    /// `missing` groups is left out.
    pub fn balance(&self, router: &Router, store: &mut Store, missing: &[GroupId]) -> i64 {
        let (group, group_of) = (store.group(), |account: &Account| router.group_of(account.key.as_bytes()));
        let whole = self
            .classes
            .values()
            .filter(|(accounts, _)| !accounts.iter().any(|it| missing.contains(&group_of(it))));
        let own = whole.flat_map(|(accounts, _)| accounts).filter(|account| group_of(account) == group);
        own.filter_map(|account| split(&read(store, &format!("GET {}", account.key)))).map(|it| it.1).sum()
    }
}

impl World {
    /// Sends one random command to the accounts of a class: a transfer as a transaction (kind 0), a pipeline
    /// of writes to two accounts (1), a transfer as a script (2), a write to one account (3), an audit (4), or a read of one account.
    pub(super) fn use_bank(&mut self, class: &Class) {
        let node = self.any_trusted();
        let Some(routes) = self.routes(node) else { return };
        let present = routes.router.class_of(class.prefix.as_bytes());
        if self.is_byzantine(node) || !is_transactional(present) {
            return;
        }
        let open = |(group, at)| Account {
            key: key_in(class, group, &format!("account{at}")),
            version_max: 0,
            seen: (0, 0),
        };
        let opened = || (class.ids().cycle().map(GroupId).zip(0..ACCOUNTS).map(open).collect(), Vec::new());
        let all = &mut self.bank.classes.entry(class.first_group).or_insert_with(opened).0;
        let (from, amount) = (self.prng.below(ACCOUNTS as u64) as usize, 1 + self.prng.below(99) as i64);
        let (pair, [debit, credit]) = ([from, (from + 1) % ACCOUNTS], [VERSION - amount, VERSION + amount]);
        let ([payer, payee], kind) = (pair.map(|at| &all[at].key), self.prng.below(8));
        let [batched, single] =
            [Coordination::Batched, Coordination::Single].map(|it| (present.first_group, Some(it)));
        let ((group, coordination), accounts, body) = match kind {
            0 => {
                let steps =
                    encode(&[&format!("INCRBY {payer} {debit}"), &format!("INCRBY {payee} {credit}")]);
                (batched, pair.into(), batch::encode(Op::Exec, &[b"", &steps]))
            }
            1 => (
                batched,
                pair.into(),
                encode(&[&format!("INCRBY {payer} {VERSION}"), &format!("INCRBY {payee} {VERSION}")]),
            ),
            2 => {
                (single, pair.into(), encode(&[&format!("EVAL {SCRIPT} 2 {payer} {payee} {debit} {credit}")]))
            }
            3 => (
                (routes.router.group_of(payer.as_bytes()), None),
                vec![from],
                encode(&[&format!("INCRBY {payer} {VERSION}")]),
            ),
            4 => (
                batched,
                Vec::from_iter(0..ACCOUNTS),
                batch::encode(Op::Mget, &Vec::from_iter(all.iter().map(|it| it.key.as_bytes()))),
            ),
            _ => return self.read_account(node, class.first_group, from),
        };
        let call = Call { class: class.first_group, accounts, is_write: kind < 4, began: self.now };
        call.accounts.iter().for_each(|at| all[*at].version_max += u64::from(call.is_write));
        self.say_of(node, format_args!("< group {group}: bank command {kind} on {:?}", call.accounts));
        match coordination {
            Some(coordination) => self.coordinate((node, group), coordination, body, Waiter::Bank(call)),
            None => self.submit_batch((node, group), body, None, Waiter::Bank(call)),
        }
    }

    fn read_account(&mut self, node: usize, class: GroupId, at: usize) {
        let key = &self.bank.classes[&class].0[at].key;
        let Some(group) = self.routes(node).map(|routes| routes.router.group_of(key.as_bytes())) else {
            return;
        };
        let call = Call { class, accounts: vec![at], is_write: false, began: self.now };
        self.submit(
            (node, group),
            &[&format!("GET {key}")],
            Some(ReadMode::Linearizable),
            Waiter::Bank(call),
        );
    }

    /// Checks after the faults that every account can be read, and that no money was made or lost.
    pub(super) fn check_bank(&mut self, node: usize) {
        for class in Vec::from_iter(self.bank.classes.keys().copied()) {
            // Transfers may still be in flight, so the reads are consistent only once two rounds agree.
            let mut before = None;
            for round in 0.. {
                hold!(
                    UNLOCKED,
                    round < 50,
                    "the accounts of group {class} cannot be read\n{}",
                    self.standing()
                );
                let since = self.now;
                (0..ACCOUNTS).for_each(|at| self.read_account(node, class, at));
                self.run_for(100 + 20 * round);
                let seen =
                    self.bank.classes[&class].0.iter().map(|it| (since <= it.seen.0).then_some(it.seen.1));
                match seen.collect::<Option<Vec<i64>>>() {
                    Some(balances) if before.as_ref() == Some(&balances) => {
                        hold!(
                            ATOMIC,
                            balances.iter().sum::<i64>() == 0,
                            "the last balances are {balances:?}"
                        );
                        break;
                    }
                    balances => before = balances,
                }
            }
            serializability::check(&self.bank.classes[&class].1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn made_money_and_unreadable_accounts_are_violations() {
        let (mut world, class) = (World::new(1, crate::full::directed::swarm(3, Vec::new())), GroupId(9));
        let account = |_| Account { key: "k".into(), version_max: 0, seen: (0, 0) };
        world.bank.classes.insert(class, ((0..ACCOUNTS).map(account).collect(), Vec::new()));
        let audit = Call { class, accounts: Vec::from_iter(0..ACCOUNTS), is_write: false, began: 0 };
        violates("transactions are atomic", || world.bank.answer(audit, Ok(vec!["5 -4 0 nil".into()]), 1));
        world.run_for(1);
        for peer in 1..world.nodes.len() {
            world.network.cut_between(0, peer);
        }
        violates("every lock is released", || world.check_bank(0));
    }
}
