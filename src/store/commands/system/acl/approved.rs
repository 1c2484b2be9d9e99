//! Replaces the user table of a zero-trust cluster. The operator computes the whole table, and signs its
//! digest in the catalog.

use super::{author, edit, encoded, key, publish, sets_settings};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::table::record::Kind;
use quorate_core::base::Stamp;
use quorate_resp::acl::{REPLACE, SALT_FIELD, VERSION_FIELD, decode_list, digest, encode_list};
use quorate_resp::batch::Args;

const REFUSED: &str =
    "NOPERM in a zero-trust cluster only the operator changes users; run `quorate ctl trust acl SETUSER ...`";

const SETTINGS_REFUSED: &str = "NOPERM in a zero-trust cluster only the operator changes settings; run `quorate ctl trust acl CONFIG NAME VALUE`";

/// Executes `SETACL` in a zero-trust cluster. It accepts only the table whose digest is the newest in the
/// catalog.
pub(super) fn replace(state: &mut State, mut args: Args<'_>) -> Outcome {
    let newest = state.routing.catalog().and_then(|catalog| catalog.policy()).map(|policy| policy.users[1]);
    let refusal = if sets_settings(state, args.clone()) { SETTINGS_REFUSED } else { REFUSED };
    match (args.next(), args.next()) {
        (Some(REPLACE), Some(fields)) if Some(digest(fields)) == newest => {
            load(state, fields)?;
            state.measure(fields.len() as u64);
            publish(state);
            Ok(())
        }
        _ => author::refuse(state, refusal),
    }
}

fn load(state: &mut State, fields: &[u8]) -> Outcome {
    let mut list = decode_list(fields).ok_or(CommandError::Syntax)?;
    state.remove(&key());
    while let Some((name, value)) = list.next().zip(list.next()) {
        state.put_object_field(&key(), Kind::Users, name, value);
    }
    Ok(())
}

/// Applies the `SETACL` arguments `argv` to the encoded table `fields`, and returns the new table. `state`
/// must be empty, and serves only as scratch space. `keyspace::edit_users` calls this for the operator.
pub(crate) fn edited(
    state: &mut State,
    fields: &[u8],
    argv: &[Vec<u8>],
    now: Stamp,
    salt: [u8; 32],
) -> Result<Vec<u8>, CommandError> {
    (state.now, state.routing.writers) = (now, Some(Box::default()));
    load(state, fields)?;
    edit(state, decode_list(&encode_list(argv)).ok_or(CommandError::Syntax)?, &mut Reply::nowhere())?;
    state.put_object_field(&key(), Kind::Users, SALT_FIELD, &salt);
    // A native client fetches the table when its version differs.
    state.put_object_field(&key(), Kind::Users, VERSION_FIELD, &now.0.to_le_bytes());
    Ok(encoded(state))
}
