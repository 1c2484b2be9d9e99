//! `quorate ctl reset-default-user`: restores access by giving the user `default` all permissions and a new
//! random password.

use super::audit::from_any;
use super::exit::Failure;
use super::output::Output;
use quorate_core::base::hex::to_hex;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_runtime::io::entropy::random_bytes;
use serde_json::json;

pub(super) fn reset_default(addresses: &[String], access: &Access, output: Output) -> Result<(), Failure> {
    let password = to_hex(&random_bytes());
    from_any(addresses, |address| {
        let client = Client::new(address, 2 * HTTP_TIMEOUT, access);
        Ok(client.post_body("/users/reset-default", password.as_bytes())?)
    })?;
    output.print(
        || format!("the user `default` has all permissions, and only this password:\n{password}"),
        || json!({ "user": "default", "password": password }),
    );
    Ok(())
}
