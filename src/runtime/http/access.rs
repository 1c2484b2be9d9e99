//! [`Access`]: the TLS settings and tokens with which a node or a command calls a cluster's admin endpoints.

use super::token::Token;
use crate::tls::{Connector, Credentials, TlsError};
use std::sync::Arc;

/// What a client needs to be let in by a cluster's admin endpoints. It has no `Default`, because a caller that
/// made one up would fail in every cluster with TLS.
#[derive(Clone)]
pub struct Access {
    /// `None` for plain HTTP.
    tls: Option<Tls>,
    /// The token for reads, where they need one.
    read_token: Option<Token>,
    /// The token for changes.
    token: Option<Token>,
    authorities: Option<Authorities>,
}

/// Gives the CAs, as PEM, for the admin address of another organisation's node. Only they are trusted there, so that no
/// organisation can pose as another.
pub type Authorities = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

#[derive(Clone)]
enum Tls {
    Fixed(Connector),
    /// Each connection uses the certificate that was loaded last.
    Reloaded(Credentials),
}

impl Access {
    /// The access of a command. It allows no changes until [`Access::with_token`].
    pub fn new(tls: Option<Connector>, read_token: Option<Token>) -> Access {
        Access { tls: tls.map(Tls::Fixed), read_token, token: None, authorities: None }
    }

    /// The access of a node, which follows the reloads of its credentials.
    pub fn of_node(tls: Option<Credentials>, read_token: Option<Token>, token: Option<Token>) -> Access {
        Access { tls: tls.map(Tls::Reloaded), read_token, token, authorities: None }
    }

    /// For a cluster that is known to have no TLS and open reads.
    pub fn plain() -> Access {
        Access::new(None, None)
    }

    /// The same access, with this token for changes.
    pub fn with_token(&self, token: Token) -> Access {
        Access { token: Some(token), ..self.clone() }
    }

    /// The same access, with this token for reads.
    pub fn with_read_token(&self, token: Token) -> Access {
        Access { read_token: Some(token), ..self.clone() }
    }

    /// The same access, without the token for changes.
    pub fn without_token(&self) -> Access {
        Access { token: None, ..self.clone() }
    }

    pub fn with_authorities(&self, authorities: Authorities) -> Access {
        Access { authorities: Some(authorities), ..self.clone() }
    }

    /// The connector for the admin endpoint at `address`.
    pub(super) fn connector_for(&self, address: &str) -> Result<Option<Connector>, TlsError> {
        match self.authorities.as_ref().and_then(|find| find(address)).filter(|pem| !pem.is_empty()) {
            Some(pem) => Connector::trusting(&pem).map(Some),
            None => Ok(self.connector()),
        }
    }

    /// The connector for a new connection. `None` for plain HTTP.
    pub fn connector(&self) -> Option<Connector> {
        self.tls.as_ref().map(|tls| match tls {
            Tls::Fixed(connector) => connector.clone(),
            Tls::Reloaded(credentials) => credentials.connector(),
        })
    }

    /// The token for changes.
    pub fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    /// The weakest token that allows a read.
    pub fn token_for_reads(&self) -> Option<&Token> {
        self.read_token.as_ref().or(self.token())
    }
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("has_tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}
