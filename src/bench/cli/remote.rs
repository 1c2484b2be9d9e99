//! The flags of `bench` for a cluster that is already running, and for several load generators. An *agent* is
//! a `quorate bench agent` process that generates load on another host.

use super::BenchArgs;
use crate::error::LoadError;
use crate::nodes;
use crate::team::{THREADS_MAX, Team};
use crate::units::grouped;
use crate::upkeep::Upkeep;
use clap::Args;
use quorate_runtime::config::address;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::{Token, TokenError};
use quorate_runtime::tls::Trust;
use std::path::{Path, PathBuf};

/// The flags that work only with one generator.
const SINGLE_GENERATOR_FLAGS: [&str; 5] = ["verify", "native", "kill_leader_at", "schedule", "check"];

#[derive(Args, Clone, Debug)]
pub(super) struct Remote {
    /// Load the running cluster of this configuration file, which gives its addresses, TLS and password
    #[arg(long, value_name = "FILE", conflicts_with_all = ["protocol", "nodes", "durability", "spin", "set", "kill_leader_at"])]
    config: Option<PathBuf>,
    /// Log in as this user, with --password
    #[arg(long, requires = "remote", value_name = "NAME")]
    pub user: Option<String>,
    /// Use only keys that begin with this and then `bench:`. The prefix of a class loads that class [default with --config or --clean: none before `bench:`]
    #[arg(long, requires = "remote", value_name = "TEXT", value_parser = quorate_runtime::config::groups::prefix)]
    prefix: Option<String>,
    /// Afterwards, also after Ctrl-C, delete all keys and indexes under that prefix
    #[arg(long, requires = "remote")]
    clean: bool,
    /// Generator threads, here or on each agent. They share --connections and --rate
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=THREADS_MAX as i64), conflicts_with_all = SINGLE_GENERATOR_FLAGS)]
    threads: u32,
    /// Generate the load on these hosts, which run `quorate bench agent`
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT", requires = "remote", conflicts_with_all = SINGLE_GENERATOR_FLAGS)]
    agents: Vec<String>,
    /// The secret of the agents [default: agent.token beside --config]
    #[arg(long, env = "QUORATE_AGENT_TOKEN", value_name = "FILE")]
    agent_token: Option<PathBuf>,
    #[arg(skip)]
    trust: Option<Trust>,
    #[arg(skip = Access::plain())]
    pub access: Access,
}

pub(super) fn agent_token(path: &Path) -> Result<Token, LoadError> {
    Token::read(path).map_err(|error| {
        let why = match error {
            TokenError::Io { error, .. } => error.to_string(),
            TokenError::Open { .. } => "other users can read it".into(),
            TokenError::Malformed { .. } => "it is not one word of 32 to 512 characters".into(),
        };
        LoadError::Usage(format!(
            "--agent-token {}: {why}; make one with `(umask 077; openssl rand -hex 32 > FILE)`",
            path.display()
        ))
    })
}

impl Remote {
    /// What all keys begin with, if the run keeps to a prefix.
    pub fn namespace(&self) -> Option<String> {
        (self.config.is_some() || self.prefix.is_some() || self.clean)
            .then(|| format!("{}bench:", self.prefix.as_deref().unwrap_or_default()))
    }

    /// Returns the generator threads and agents that share the load.
    pub fn team(&self) -> Result<Team, LoadError> {
        let with_port = |typed: &String| {
            if typed.trim().is_empty() || typed.contains(':') {
                typed.clone()
            } else {
                format!("{}:7300", typed.trim())
            }
        };
        let agents = address::endpoints("--agents", &Vec::from_iter(self.agents.iter().map(with_port)))
            .map_err(LoadError::Usage)?;
        let file = self
            .agent_token
            .clone()
            .unwrap_or_else(|| self.config.clone().unwrap_or_default().with_file_name("agent.token"));
        Ok(Team {
            threads: self.threads as usize,
            token: agents.first().map(|_| agent_token(&file)).transpose()?,
            agents,
            trust: self.trust.clone(),
        })
    }
}

impl BenchArgs {
    /// The path in `--config`.
    pub fn config(&self) -> Option<&Path> {
        self.remote.config.as_deref()
    }

    /// Sets the TLS settings and the read token for all connections to servers. Without it, they are plain.
    pub fn set_access(&mut self, access: Access) {
        self.remote.access = access;
    }

    /// Uses a running cluster's admin addresses, password and TLS trust wherever the flags give none. Without
    /// `--endpoints`, the load goes to the client ports of the nodes that answer.
    pub fn aim_at(
        &mut self,
        admins: Vec<String>,
        password: Option<String>,
        trust: Option<Trust>,
    ) -> Result<(), LoadError> {
        self.admins = if self.admins.is_empty() {
            admins
        } else {
            address::admin_endpoints("--admins", &self.admins).map_err(LoadError::Usage)?
        };
        self.password = self
            .password
            .take()
            .or(password.filter(|_| self.remote.user.as_ref().is_none_or(|user| user == "default")));
        self.remote.trust = trust;
        if !self.endpoints.is_empty() {
            return Ok(());
        }
        let answers = nodes::describe(&self.admins, &self.remote.access);
        self.endpoints =
            answers.iter().flatten().filter_map(|node| node["client"].as_str().map(String::from)).collect();
        let why = answers
            .into_iter()
            .find_map(Result::err)
            .unwrap_or("the configuration has no admin address; pass --endpoints".into());
        if self.endpoints.is_empty() {
            Err(LoadError::Native { why: format!("found no running node: {why}"), exit: 3 })
        } else {
            Ok(())
        }
    }

    /// Performs `--clean`, and returns a message about the result.
    pub fn clean(&self) -> Result<Option<String>, LoadError> {
        let Some(prefix) = self.remote.namespace().filter(|_| self.remote.clean) else { return Ok(None) };
        let (plan, bar) = (
            self.plan(),
            indicatif::ProgressBar::new_spinner().with_finish(indicatif::ProgressFinish::AndClear),
        );
        let text = |keys| format!("Deleted {} keys that begin with {prefix:?}.", grouped(keys as f64));
        Ok(Some(text(
            Upkeep::open(&self.endpoints, self.remote.user.as_deref(), &plan, &self.remote.access)?
                .clean(&prefix, &|keys| bar.set_message(text(keys)))?,
        )))
    }
}
