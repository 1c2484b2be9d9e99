//! [`Credentials`] finds, caches and renews the keys that sign S3 requests. The `reqsign` crate knows the
//! sources of keys, and this file does the I/O for it.

use super::connection::{Connection, Route};
use super::{Cause, Error, Variables, printable};
use bytes::Bytes;
use futures_lite::future::block_on;
use quorate_core::base::lock;
use quorate_runtime::config::text_file::{self, CONFIG_BYTES_MAX};
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    Profile, ProfileCredentialProvider, SSOCredentialProvider, SharedConfig,
};
use reqsign_core::time::Timestamp;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, FileRead, HttpSend, ProvideCredentialDyn, SigningCredential,
    StaticEnv,
};
use reqsign_crypto_rustcrypto::RustCryptoProvider;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Keys without an expiry time are read again this often, so that they can be rotated.
const REREAD_AFTER: Duration = Duration::from_secs(60);
/// A failed renewal is repeated this often while the old keys last.
const RENEW_AFTER: Duration = Duration::from_secs(5);
const FILE_VARIABLE: &str = "AWS_SHARED_CREDENTIALS_FILE";

type Source = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

pub(super) struct Credentials {
    pub context: Context,
    /// The path that `--credentials-file` gave. No other source is used then.
    file: Option<PathBuf>,
    /// The current keys, with the time of the last attempt to load them.
    cached: Mutex<Option<(Credential, Instant)>>,
}

/// Reads files with the decoder of all other key files.
#[derive(Debug)]
struct Files {
    /// The path that `--credentials-file` gave.
    named: Option<PathBuf>,
    profile: String,
}

/// Sends the requests for temporary keys, and runs a profile's `credential_process`.
#[derive(Clone)]
struct Host {
    connection: Connection,
    sts_endpoint: Option<String>,
}

/// Returns a context without network access, which is enough for reqsign to read the profile.
pub(super) fn offline_context(variables: &Variables, file: Option<&Path>) -> Context {
    let mut envs = variables.clone();
    envs.extend(file.map(|path| (FILE_VARIABLE.into(), path.to_string_lossy().into())));
    // The default of today's SDKs. A private network often reaches only its region's endpoint.
    if envs.contains_key("AWS_REGION") {
        envs.entry("AWS_STS_REGIONAL_ENDPOINTS".into()).or_insert("regional".into());
    }
    let profile = variables.get("AWS_PROFILE").map_or("default", String::as_str).to_owned();
    Context::new()
        .with_env(StaticEnv { home_dir: variables.get("HOME").map(PathBuf::from), envs })
        .with_file_read(Files { named: file.map(Into::into), profile })
        .with_crypto(RustCryptoProvider::new())
}

pub(super) fn profile(context: &Context) -> Result<Profile, Error> {
    block_on(SharedConfig::new().load(context))
        .map_err(|why| Error::permanent(format!("{why}; check the AWS config and credentials files")))
}

impl Credentials {
    pub fn new(
        variables: &Variables,
        file: Option<&Path>,
        connection: &Connection,
        profile: &Profile,
    ) -> Credentials {
        let sts_endpoint =
            variables.get("AWS_ENDPOINT_URL_STS").map(String::as_str).or(profile.endpoint_url());
        let host = Host { connection: connection.clone(), sts_endpoint: sts_endpoint.map(Into::into) };
        let context =
            offline_context(variables, file).with_http_send(host.clone()).with_command_execute(host);
        Credentials { context, file: file.map(Into::into), cached: Mutex::new(None) }
    }

    pub fn get(&self) -> Result<Credential, Error> {
        let mut cached = lock(&self.cached);
        let usable = cached.take().filter(|(keys, _)| keys.is_valid_at(Timestamp::now() + 3 * RENEW_AFTER));
        let is_fresh = |(keys, at): &(Credential, Instant)| match keys.expires_in {
            Some(_) => keys.is_valid() || at.elapsed() < RENEW_AFTER,
            None => at.elapsed() < REREAD_AFTER,
        };
        let current = match usable {
            Some(fresh) if is_fresh(&fresh) => fresh,
            Some((old, _)) if old.expires_in.is_some() => (self.load().unwrap_or(old), Instant::now()),
            _ => (self.load()?, Instant::now()),
        };
        Ok(cached.insert(current).0.clone())
    }

    /// Reloads the keys after the store has rejected `refused`. Returns whether they have changed.
    pub fn replace(&self, refused: &Credential) -> bool {
        *lock(&self.cached) = None;
        let secrets = |it: &Credential| (it.secret_access_key.clone(), it.session_token.clone());
        self.get().is_ok_and(|keys| secrets(&keys) != secrets(refused))
    }

    fn load(&self) -> Result<Credential, Error> {
        let profile = profile(&self.context)?;
        let ask = |source: &Source| block_on(source.provide_credential_dyn(&self.context)).transpose();
        let (cause, why) = match self.sources(&profile).iter().find_map(ask) {
            Some(Ok(keys)) if keys.is_valid_at(Timestamp::now()) => return Ok(keys),
            Some(Ok(_)) => {
                return Err(Error::permanent("the credentials are empty or have expired; renew them"));
            }
            Some(Err(why)) => {
                (if why.is_retryable() { Cause::Transient } else { Cause::Permanent }, Some(causes(&why)))
            }
            None => (Cause::Permanent, None),
        };
        // reqsign treats an unreadable file as an empty one, so look for that cause here.
        let named = [FILE_VARIABLE, "AWS_CONFIG_FILE"].map(|name| self.context.env_var(name));
        let unreadable = named.iter().flatten().find_map(|path| block_on(self.context.file_read(path)).err());
        let causes = String::from_iter(
            unreadable.iter().map(ToString::to_string).chain(why).map(|it| format!("; {it}")),
        );
        let name = profile.name();
        let cure = match &self.file {
            Some(path) => format!(
                "{} needs aws_access_key_id and aws_secret_access_key under [{name}], unless AWS_PROFILE names another profile",
                path.display()
            ),
            None => "pass --credentials-file, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the host a role".into(),
        };
        Err(Error { cause, text: format!("there are no credentials for the profile {name}{causes}; {cure}") })
    }

    /// Returns the sources of keys, in the order of the AWS SDKs. reqsign's own chain is not used, because it
    /// hides the error of a source and falls back to another identity.
    fn sources(&self, profile: &Profile) -> Vec<Source> {
        let roles = DefaultCredentialProvider::builder();
        match (&self.file, profile.get("role_arn")) {
            // The file's path arrives over the network, so the file must not be able to start a program or
            // send another file.
            (Some(_), Some(_)) => {
                vec![Box::new(roles.no_env().no_process().no_web_identity().no_sso().build())]
            }
            (Some(_), None) => vec![Box::new(ProfileCredentialProvider::new())],
            (None, Some(_)) if profile.get("credential_source").is_some() => {
                vec![Box::new(roles.with_profile(profile.name()).build())]
            }
            (None, Some(_)) => vec![Box::new(roles.build())],
            (None, None) => vec![
                Box::new(EnvCredentialProvider::new()),
                Box::new(ProfileCredentialProvider::new()),
                Box::new(SSOCredentialProvider::default()),
                Box::new(AssumeRoleWithWebIdentityCredentialProvider::default()),
                Box::new(ProcessCredentialProvider::new()),
                Box::new(ECSCredentialProvider::new()),
                Box::new(IMDSv2CredentialProvider::new()),
            ],
        }
    }
}

fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(Some(error), |it| it.source());
    printable(&Vec::from_iter(all.map(ToString::to_string)).join(": "))
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let text = text_file::read(path.as_ref(), CONFIG_BYTES_MAX)
            .map_err(|why| reqsign_core::Error::config_invalid(format!("cannot read {path}: {why}")))?;
        if self.named.as_deref() != Some(path.as_ref()) {
            return Ok(text.as_bytes().into());
        }
        // The named file may also be a list of shell variables, which have the same names as a profile's
        // keys.
        let lines = text
            .split(['\r', '\n'])
            .map(|line| line.trim().trim_start_matches("export ").replace(['"', '\''], ""));
        let lines = lines.filter(|line| line.starts_with('[') || line.contains('='));
        Ok(format!("[{}]\n{}", self.profile, Vec::from_iter(lines).join("\n")).into())
    }
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Host")
    }
}

impl HttpSend for Host {
    async fn http_send(&self, request: http::Request<Bytes>) -> reqsign_core::Result<http::Response<Bytes>> {
        let (mut head, body) = request.into_parts();
        // For a profile's `role_arn`, reqsign ignores the endpoint that is configured.
        if let Some(endpoint) = &self.sts_endpoint
            && head.uri.host().is_some_and(|host| host.starts_with("sts.") && host.contains(".amazonaws."))
        {
            let target = head.uri.path_and_query().map_or("/", |it| it.as_str());
            head.uri = format!("{}{target}", endpoint.trim_end_matches('/')).parse()?;
        }
        // Only the metadata services of hosts and containers lack TLS.
        let route = if head.uri.scheme_str() == Some("http") { Route::Local } else { Route::Remote };
        let answer = self.connection.send(http::Request::from_parts(head, &body[..]), route);
        let failed = |why: Error| {
            reqsign_core::Error::unexpected(why.text).set_retryable(why.cause == Cause::Transient)
        };
        Ok(answer.map_err(failed)?.map(Bytes::from))
    }
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, args: &[&str]) -> reqsign_core::Result<CommandOutput> {
        let output =
            std::process::Command::new(program).args(args).stderr(std::process::Stdio::inherit()).output();
        let output = output
            .map_err(|why| reqsign_core::Error::config_invalid(format!("cannot run {program}: {why}")))?;
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }
}
