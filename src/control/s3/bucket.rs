//! [`Bucket`]: the objects below a prefix in an S3 bucket. `ErrorKind::NotFound` means that the store says it has no such object.

use super::address::{self, Address};
use super::connection::{Connection, Route};
use super::credentials::{self, Credentials};
use super::{Cause, Error, Variables, printable};
use futures_lite::future::block_on;
use http::{Method, Request, Response, StatusCode};
use quorate_core::base::lock;
use quorate_runtime::io::entropy;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::SignRequest;
use reqsign_core::crypto::CryptoProvider;
use reqsign_crypto_rustcrypto::RustCryptoProvider;
use serde::Deserialize;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(crate) const OBJECT_BYTES_MAX: u64 = 256 << 20;
/// How long a request is retried. A node must give up early, so that another node can take over.
const REPEAT_FOR: Duration = Duration::from_secs(2);
const LONG_REPEAT_FOR: Duration = Duration::from_secs(90);
/// The first and the longest pause between attempts. The pause doubles each time, and jitter shortens it by
/// up to half.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(5)];
/// Shorter pauses are not reported.
const REPORTED_PAUSE_MIN: Duration = Duration::from_secs(1);

/// A callback that receives the reason for a retry.
type Report = Box<dyn Fn(&str) + Send + Sync>;

pub(crate) struct Bucket {
    address: Address,
    credentials_file: Option<PathBuf>,
    variables: Variables,
    /// Built on first use, and rebuilt after a failure that only a change of the configuration can fix.
    store: Mutex<Option<Arc<Store>>>,
    /// Set if the bucket uses long retries, as a restore does.
    report: Option<Report>,
    /// Until the store has answered once, a mistyped address is likelier than an outage, and long retries
    /// would only delay the error.
    has_answered: AtomicBool,
}

/// The settings resolved from the address, the environment variables and the AWS profile.
struct Store {
    root: String,
    region: String,
    connection: Connection,
    credentials: Credentials,
}

struct Call<'a> {
    method: Method,
    /// What follows the bucket's URL.
    target: String,
    header: Option<(&'static str, String)>,
    body: &'a [u8],
}

/// A page of a list. Stores differ in its namespace and in the order of its elements.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    /// This field is required, so that an unrelated web page is not parsed as an empty list.
    is_truncated: bool,
    #[serde(default)]
    contents: Vec<Listed>,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    key: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Refusal {
    code: String,
    message: String,
    /// Google's explanation.
    details: String,
}

impl Bucket {
    /// Reads `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. It reads no file and makes no request.
    pub fn parse(address: &str, credentials_file: Option<&Path>) -> Result<Bucket, String> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Bucket::with_variables(address, credentials_file, variables.collect())
    }

    pub(super) fn with_variables(
        address: &str,
        credentials_file: Option<&Path>,
        mut variables: Variables,
    ) -> Result<Bucket, String> {
        variables.retain(|_, value| !value.is_empty());
        Ok(Bucket {
            address: Address::parse(address)?,
            credentials_file: credentials_file.map(Into::into),
            variables,
            store: Mutex::new(None),
            report: None,
            has_answered: AtomicBool::new(false),
        })
    }

    pub fn use_long_retries(&mut self, report: Report) {
        self.report = Some(report);
    }

    pub fn put(&self, name: &str, body: &[u8]) -> io::Result<()> {
        // A bucket with Object Lock requires a checksum, and every store supports MD5.
        let checksum = RustCryptoProvider::new().md5(body).map_err(io::Error::other)?;
        let header = Some(("content-md5", reqsign_core::hash::base64_encode(&checksum)));
        self.call(&Call { method: Method::PUT, target: self.address.object(name), header, body }).map(drop)
    }

    /// The whole object, or at most its `first` bytes.
    pub fn get(&self, name: &str, first: Option<u64>) -> io::Result<Vec<u8>> {
        let header = first.map(|bytes| ("range", format!("bytes=0-{}", bytes - 1)));
        self.call(&Call { method: Method::GET, target: self.address.object(name), header, body: &[] })
    }

    pub fn delete(&self, name: &str) -> io::Result<()> {
        self.call(&Call {
            method: Method::DELETE,
            target: self.address.object(name),
            header: None,
            body: &[],
        })
        .map(drop)
    }

    /// Returns the names of the objects in a folder, without the folder's prefix.
    pub fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let (prefix, mut names, mut token) = (format!("{}{folder}/", self.address.prefix), Vec::new(), None);
        let invalid = |why: &str| {
            io::Error::other(format!("the store's list is invalid ({}); check the endpoint", printable(why)))
        };
        loop {
            let target = address::page(&prefix, token.as_deref());
            // A list that is not found is not an empty one.
            let page = self
                .call(&Call { method: Method::GET, target, header: None, body: &[] })
                .map_err(io::Error::other)?;
            let page: Page =
                quick_xml::de::from_reader(&page[..]).map_err(|why| invalid(&why.to_string()))?;
            for Listed { key } in page.contents {
                names.push(
                    key.strip_prefix(&prefix).ok_or_else(|| invalid("a key lacks the prefix"))?.to_owned(),
                );
            }
            match page.next_continuation_token.filter(|next| !next.is_empty()) {
                _ if !page.is_truncated => return Ok(names),
                Some(next) if token.as_ref() != Some(&next) => token = Some(next),
                _ => return Err(invalid("a page does not lead to the next")),
            }
        }
    }

    fn store(&self) -> Result<Arc<Store>, Error> {
        let mut known = lock(&self.store);
        if let Some(store) = &*known {
            return Ok(store.clone());
        }
        let (mut variables, file) = (self.variables.clone(), self.credentials_file.as_deref());
        let profile = credentials::profile(&credentials::offline_context(&variables, file))?;
        let variable = |name: &str| self.variables.get(name).map(String::as_str);
        let endpoint =
            self.address.endpoint.as_deref().or(variable("AWS_ENDPOINT_URL_S3")).or(profile.endpoint_url());
        let region = self.address.region.as_deref().or(profile.region()).unwrap_or("us-east-1").to_owned();
        let root = self.address.root(endpoint, &region).map_err(|why| {
            Error::permanent(format!(
                "the AWS configuration has {why}; check AWS_REGION, AWS_ENDPOINT_URL and the profile"
            ))
        })?;
        let connection = Connection::new(&variables, variable("AWS_CA_BUNDLE").or(profile.get("ca_bundle")))?;
        // A role is assumed in the host's region, or else in the bucket's.
        variables.insert("AWS_REGION".into(), profile.region().unwrap_or(&region).into());
        let credentials = Credentials::new(&variables, file, &connection, &profile);
        Ok(known.insert(Arc::new(Store { root, region, connection, credentials })).clone())
    }

    /// Sends a request, retries after transient failures, and returns the body of the answer.
    fn call(&self, call: &Call<'_>) -> io::Result<Vec<u8>> {
        let (started, mut pause) = (Instant::now(), PAUSES[0]);
        loop {
            let Error { cause, text } = match self.attempt(call) {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            let report = self.report.as_ref().filter(|_| self.has_answered.load(Relaxed));
            let timeout = if report.is_some() { LONG_REPEAT_FOR } else { REPEAT_FOR };
            match cause {
                Cause::Missing => return Err(io::Error::new(io::ErrorKind::NotFound, text)),
                Cause::Transient if started.elapsed() + pause < timeout => {}
                Cause::Transient | Cause::Refused => return Err(io::Error::other(text)),
                Cause::Permanent => {
                    *lock(&self.store) = None;
                    return Err(io::Error::other(text));
                }
            }
            if let Some(report) = report.filter(|_| REPORTED_PAUSE_MIN <= pause) {
                report(&text);
            }
            std::thread::sleep(pause - pause * u32::from(entropy::random_bytes()[0]) / 512);
            pause = PAUSES[1].min(2 * pause);
        }
    }

    fn attempt(&self, call: &Call<'_>) -> Result<Vec<u8>, Error> {
        let store = self.store()?;
        let send = |keys: &Credential| {
            let answer = store.send(call, keys)?;
            self.has_answered.store(true, Relaxed);
            match answer.status() {
                status if status.is_success() => Ok(answer.into_body()),
                // The object is empty.
                StatusCode::RANGE_NOT_SATISFIABLE => Ok(Vec::new()),
                _ => Err(store.refusal(&answer)),
            }
        };
        let keys = store.credentials.get()?;
        match send(&keys) {
            Err(error) if error.cause == Cause::Refused && store.credentials.replace(&keys) => {
                send(&store.credentials.get()?)
            }
            outcome => outcome,
        }
    }
}

impl Store {
    fn send(&self, call: &Call<'_>, keys: &Credential) -> Result<Response<Vec<u8>>, Error> {
        let unsigned = |why: &dyn std::fmt::Display| {
            Error::permanent(format!("cannot sign the request ({why}); check the credentials"))
        };
        let request = Request::builder().method(&call.method).uri(format!("{}{}", self.root, call.target));
        let request = call.header.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let (mut head, body) = request.body(call.body).map_err(|why| unsigned(&why))?.into_parts();
        let signer = RequestSigner::new("s3", &self.region);
        block_on(signer.sign_request(&self.credentials.context, &mut head, Some(keys), None))
            .map_err(|why| unsigned(&why))?;
        self.connection.send(Request::from_parts(head, body), Route::Remote)
    }

    fn refusal(&self, answer: &Response<Vec<u8>>) -> Error {
        let (status, body) = (answer.status(), &answer.body()[..]);
        let Refusal { code, message, details } = quick_xml::de::from_reader(body).unwrap_or_default();
        let cause = match (status.as_u16(), &code[..]) {
            // A 404 with any other body is about the bucket, or comes from a proxy.
            (404, code) if code == "NoSuchKey" || body.is_empty() => Cause::Missing,
            (408 | 429 | 500 | 502.., _)
            | (_, "RequestTimeout" | "BadDigest" | "OperationAborted" | "SlowDown") => Cause::Transient,
            (400 | 401 | 403, _) => Cause::Refused,
            _ => Cause::Permanent,
        };
        let explanation = match (code.is_empty(), message.is_empty()) {
            (true, _) => String::from_utf8_lossy(body).into_owned(),
            (false, true) => code,
            (false, false) => format!("{code}: {message} {details}"),
        };
        let mut text = printable(&format!("the store answered {} {explanation}", status.as_u16()));
        let region = answer.headers().get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
        if let Some(region) = region.filter(|it| *it != self.region && cause != Cause::Transient) {
            text += &format!(
                " (the bucket is in another region; add region={} to its address)",
                printable(region)
            );
        }
        Error { cause, text }
    }
}
