//! [`Guard`] protects the admin endpoint before a request reaches a route. It checks TLS, tokens, and the
//! `Host` and `Origin` headers.

use super::routes::table::{self, Handler, Right};
use super::site::Site;
use quorate_catalog::organisations::Organisations;
use quorate_control::organisations::agent::delegate;
use quorate_core::crypto::VerifyingKey;
use quorate_replica::context::Context;
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::http::token::{self, Token, TokenFiles, is_signed_for};
use quorate_runtime::tls::{Credentials, TlsError};
use serde_json::json;

/// Returns the public half of a new TLS key.
pub const TLS_KEY_PATH: &str = "/tls/key";
/// Takes the certificate for that key.
pub const TLS_CERTIFICATE_PATH: &str = "/tls/certificate";

/// The protection of one admin endpoint. The default is none.
#[derive(Clone, Default)]
pub struct Guard {
    /// The TLS credentials, if the endpoint uses TLS.
    pub tls: Option<Credentials>,
    /// Whether reads need a token.
    reads_need_token: bool,
    /// The read-only token and the admin token, if they exist.
    tokens: Vec<Token>,
    /// The read-only token alone.
    read_only: Option<Token>,
    site: Option<Site>,
}

impl Guard {
    /// Reads the tokens. An unreadable token grants no access, and an unreadable read-only token is reported
    /// to `warn`.
    pub fn new(
        config: &Resolved,
        tls: Option<Credentials>,
        files: &mut TokenFiles,
        mut warn: impl FnMut(String),
    ) -> Guard {
        let read_only = config.admin.read_token_file.as_deref().map(|path| files.follow(path));
        let read_only =
            read_only.and_then(|token| token.inspect_err(|error| warn(token::about_read_token(error))).ok());
        let tokens =
            read_only.clone().into_iter().chain(files.follow(&config.admin.token_file).ok()).collect();
        Guard {
            tls,
            reads_need_token: !config.admin.open_reads,
            tokens,
            read_only,
            site: Some(Site::of(config)),
        }
    }

    /// The weakest token that lets this node read from other nodes, if they ask for one.
    pub(crate) fn read_token(&self) -> Option<Token> {
        self.tokens.first().cloned()
    }

    /// Whether a request carries one of the tokens.
    pub(super) fn knows(&self, request: &Request) -> bool {
        request.bearer.as_ref().is_some_and(|shown| self.tokens.iter().any(|token| token.matches(shown)))
    }

    /// Refuses a request that lacks read access.
    pub fn check(&self, request: &Request) -> Result<(), Response> {
        if table::find(request).is_ok_and(|route| route.right == Right::Anyone) {
            return Ok(());
        }
        let has_token = self.knows(request);
        self.check_site(request, has_token)?;
        if !self.reads_need_token || has_token {
            return Ok(());
        }
        Err(Response::text(
            401,
            match request.bearer {
                Some(_) => "wrong token\n",
                None => {
                    "this endpoint needs a token: pass --token-file to quorate, send Authorization: Bearer, or enter it as the password in a browser\n"
                }
            },
        ))
    }

    fn check_site(&self, request: &Request, has_token: bool) -> Result<(), Response> {
        let Some(site) = &self.site else { return Ok(()) };
        site.check_origin(request)?;
        // Scrapers and tools with a token may use any host name, because a page of another site cannot have
        // their token.
        let is_console = request.path.starts_with("/ui") || request.path == "/data";
        if is_console || !(has_token || self.reads_need_token) {
            site.check_host(request, self.tls.as_ref())?;
        }
        Ok(())
    }

    /// Returns the handler of a request, if the request has the right that its route requires.
    pub(super) fn admit(&self, context: &Context, request: &Request) -> Result<Handler, Response> {
        let is_operator = shows_operator_token(context, request);
        if is_operator == Some(true) {
            self.check_site(request, true)?;
            return Ok(table::find(request)?.handler);
        }
        let catalog = context.probe.groups().map(|access| access.directory.latest().catalog.clone());
        if let Some(organisations) = catalog.as_ref().and_then(|catalog| catalog.organisations()) {
            return self.admit_among(organisations, context, request);
        }
        self.check(request)?;
        let route = table::find(request)?;
        if matches!(route.right, Right::Signed | Right::Peer | Right::Step | Right::Admin) {
            check_admin_token(context, request)?;
        }
        if matches!(route.right, Right::Peer | Right::Step | Right::Admin) && is_operator.is_some() {
            let why = "in a zero-trust cluster this needs the file operator.token, and the admin address that the node's configuration lists; \
                       pass --token-file, or see `quorate ctl trust token`\n";
            return Err(Response::text(403, why));
        }
        Ok(route.handler)
    }

    /// `admit` for a request that is not from this node's own organisation. The shared part of the admin token counts for
    /// nothing here, because every other organisation has been sent it.
    fn admit_among(
        &self,
        organisations: &Organisations,
        context: &Context,
        request: &Request,
    ) -> Result<Handler, Response> {
        let route = table::find(request)?;
        let is_member = organisations.all.iter().any(|it| is_signed_by(it.delegate, context, request));
        match route.right {
            Right::Reader | Right::Signed | Right::Step if is_member => self.check_site(request, true)?,
            Right::Anyone | Right::Reader => {
                Guard { tokens: Vec::from_iter(self.read_only.clone()), ..self.clone() }.check(request)?
            }
            _ if is_member => {
                return Err(Response::text(
                    403,
                    "only the organisation that runs this node may ask for this\n",
                ));
            }
            _ => {
                return Err(Response::text(
                    401,
                    "this needs the admin token of one of the cluster's organisations\n",
                ));
            }
        }
        Ok(route.handler)
    }

    /// Handles both steps of a certificate renewal: generating the key, and installing its certificate.
    pub(super) async fn renew(&self, request: &Request) -> Response {
        let Some(credentials) = self.tls.clone() else {
            return Response::text(409, "this node does not use TLS\n");
        };
        let (is_first, pem) =
            (request.path == TLS_KEY_PATH, String::from_utf8_lossy(&request.body).into_owned());
        let step = move || -> Result<_, TlsError> {
            if is_first {
                return Ok(json!({ "public_key": credentials.begin_renewal()? }));
            }
            credentials.finish_renewal(&pem)?;
            Ok(json!({ "expires": credentials.certificate().expiry_date() }))
        };
        match env::unblock(step).await {
            Ok(value) => Response::json(200, &value),
            Err(error) => Response::text(409, format!("{error}\n")),
        }
    }
}

pub(super) fn check_admin_token(context: &Context, request: &Request) -> Result<(), Response> {
    let Some(token) = context.admin_access.token() else {
        return Err(Response::text(401, "this node has no admin token, so it accepts no changes\n"));
    };
    match &request.bearer {
        Some(shown) if token.matches(shown) => Ok(()),
        Some(_) => Err(Response::text(401, "wrong token\n")),
        None => {
            Err(Response::text(401, "send the token that `quorate init` wrote as: Authorization: Bearer\n"))
        }
    }
}

/// Whether the request carries the operator's token, or that of this node's organisation. `None` unless zero trust is on.
pub(super) fn shows_operator_token(context: &Context, request: &Request) -> Option<bool> {
    let directory = &context.probe.groups()?.directory;
    let of_operator = directory.token_key()?;
    let key = match directory.latest().catalog.organisations() {
        Some(_) => delegate(context).map_or_default(|key| key.public()),
        None => of_operator,
    };
    Some(is_signed_by(key, context, request))
}

/// Whether the holder of `key` has made the request's token for this node.
fn is_signed_by(key: VerifyingKey, context: &Context, request: &Request) -> bool {
    let address =
        context.probe.groups().and_then(|access| access.directory.config().own_member().admin.as_ref());
    request.bearer.as_ref().zip(address).is_some_and(|(bearer, address)| is_signed_for(bearer, key, address))
}
