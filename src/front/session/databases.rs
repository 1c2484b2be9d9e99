//! `SELECT`, and how a connection's database number is applied to its commands (`resp::database`).

use super::acl::guard::named;
use super::local::{NOT_AN_INTEGER, client, integer};
use super::{Session, SessionContext, Submission};
use crate::arguments::Args;
use quorate_resp::command::Kind;
use quorate_resp::parse::Parser;
use quorate_resp::{database, table};

/// Rewrites the keys of the parsed command to their stored form, which includes the database number. So
/// nothing after the parser needs to know of databases.
#[inline(never)]
pub(super) fn qualify_keys(parser: &mut Parser, bytes: &[u8], database: u8) {
    let Some(outer) = parser.args(bytes, 0).next().and_then(table::find) else { return };
    let (command, first) = named(outer, parser.args(bytes, 1));
    if let Kind::Data(op) = command.kind {
        let positions = database::key_positions(op, parser.args(bytes, first));
        parser.replace(bytes, positions.map(|at| first + at), database);
    }
}

/// Lowers the bound of the reply to `KEYS` to the size of its database, so that a small one beside a large one needs no batch of its own.
#[cold]
pub(super) fn bound_listing(context: &SessionContext, keys: &mut Submission, database: u8) {
    let group = &context.groups[keys.handle];
    if database != 0 && group.view.is_member {
        let [count, _] =
            context.front_ends.statistics().sizes(|id| id == group.id.group())[usize::from(database)];
        keys.cost.reply = keys.cost.reply.min(group.largest.listing(count));
    }
}

impl Session {
    /// The flags of the connection's commands in a batch: its RESP version and its database.
    #[inline]
    pub(super) fn flags(&self) -> u8 {
        self.settings.version.flags() | database::flags(self.settings.database)
    }

    pub(super) fn select(&mut self, context: &mut SessionContext, args: Args) {
        match integer(args.at(1)).map(database::of_number) {
            None => self.error(context, NOT_AN_INTEGER),
            Some(None) => self.error(context, database::OUT_OF_RANGE),
            Some(Some(database)) => {
                self.set_database(context, database);
                self.reply(context, |out| out.ok());
            }
        }
    }

    pub(super) fn set_database(&mut self, context: &mut SessionContext, database: u8) {
        self.settings.database = database;
        client::identity(self, context).into_iter().for_each(|identity| identity.database = database);
    }
}
