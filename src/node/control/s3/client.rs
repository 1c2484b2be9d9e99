//! [`Bucket`]: the objects below a prefix in an S3 bucket. All calls block. `ErrorKind::NotFound` means that the store has no such object.

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action, UrlStyle};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const OBJECT_BYTES_MAX: u64 = 256 << 20;
const SIGNED_FOR: Duration = Duration::from_secs(900);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// A request may take this long, and a second more for each `BYTES_PER_SECOND_MIN` that it sends.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(120);
/// The pause before each attempt.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(1)];

/// Is told why a request is repeated.
type Report = Box<dyn Fn(&str) + Send + Sync>;

pub(crate) struct Bucket {
    report: Option<Report>,
    bucket: rusty_s3::Bucket,
    /// Empty, or it ends with a slash.
    prefix: String,
    credentials_file: Option<PathBuf>,
    agent: ureq::Agent,
}

/// The text of the first element with this name in an error's XML.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

impl Bucket {
    /// Reads `s3://BUCKET/PREFIX?endpoint=URL&region=NAME`. It makes no request.
    pub fn parse(address: &str, credentials_file: Option<&Path>) -> Result<Bucket, String> {
        let form = "s3://BUCKET/PREFIX?region=NAME, and add &endpoint=URL for a store other than AWS";
        Bucket::parse_rest(address.trim_start_matches("s3://"), credentials_file)
            .map_err(|why| format!("the bucket's address {why}; write {form}"))
    }

    pub fn be_patient(&mut self, report: Report) {
        self.report = Some(report);
    }

    pub fn put(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let within = Some(ANSWER_WITHIN + Duration::from_secs(bytes.len() as u64 / BYTES_PER_SECOND_MIN));
        let put = |keys: &Credentials| {
            let url = self.bucket.put_object(Some(keys), &self.key(name)).sign(SIGNED_FOR);
            self.agent
                .put(url.as_str())
                .config()
                .timeout_recv_response(within)
                .timeout_global(within)
                .build()
                .send(bytes)
        };
        self.call(put).map(drop)
    }

    pub fn get(&self, name: &str, first: Option<u64>) -> io::Result<Vec<u8>> {
        self.call(|keys| {
            let request =
                self.agent.get(self.bucket.get_object(Some(keys), &self.key(name)).sign(SIGNED_FOR).as_str());
            first
                .iter()
                .fold(request, |it, bytes| it.header("Range", format!("bytes=0-{}", bytes - 1)))
                .call()
        })
    }

    pub fn delete(&self, name: &str) -> io::Result<()> {
        let url =
            |keys: &Credentials| self.bucket.delete_object(Some(keys), &self.key(name)).sign(SIGNED_FOR);
        self.call(|keys| self.agent.delete(url(keys).as_str()).call()).map(drop)
    }

    /// The error continues "the address". It never repeats the address, which could hold a password by mistake.
    fn parse_rest(address: &str, credentials_file: Option<&Path>) -> Result<Bucket, String> {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let (mut endpoint, mut region) = (None, "us-east-1".to_owned());
        for parameter in query.split('&').filter(|it| !it.is_empty()) {
            let decode = |value| percent_encoding::percent_decode_str(value).decode_utf8_lossy().into_owned();
            match parameter.split_once('=').unwrap_or((parameter, "")) {
                ("endpoint", value) => endpoint = Some(decode(value)),
                ("region", value) => region = decode(value),
                (other, _) => return Err(format!("has the unknown parameter {other:?}")),
            }
        }
        let is_plain = |it: &str| {
            !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        };
        if !is_plain(name) || !is_plain(&region) || endpoint.as_ref().is_some_and(|it| it.contains('@')) {
            return Err(
                "has an invalid bucket or region, or a login, which belongs into --credentials-file".into()
            );
        }
        let parts = Vec::from_iter(prefix.split('/').filter(|part| !part.is_empty()));
        if parts.iter().any(|part| [".", ".."].contains(part)) {
            return Err("has . or .. in its prefix".into());
        }
        let style =
            if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let invalid = || "has an endpoint that is no http:// or https:// URL".to_owned();
        let bucket =
            rusty_s3::Bucket::new(endpoint.parse().map_err(|_| invalid())?, style, name.to_owned(), region)
                .map_err(|_| invalid())?;
        let options = ureq::Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
        let options = options
            .timeout_connect(Some(CONNECT_WITHIN))
            .timeout_recv_response(Some(ANSWER_WITHIN))
            .timeout_global(Some(BODY_WITHIN));
        let options = match bucket.base_url().scheme() {
            "https" => options.tls_config(crate::control::audit::webhook::tls_config(None)),
            _ => options,
        };
        let prefix = parts.iter().map(|part| format!("{part}/")).collect();
        Ok(Bucket {
            report: None,
            bucket,
            prefix,
            credentials_file: credentials_file.map(Into::into),
            agent: options.build().into(),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// They are read for each request, so that they can be rotated.
    fn credentials(&self) -> io::Result<Credentials> {
        let Some(path) = &self.credentials_file else {
            let cure = "pass --credentials-file, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Credentials::from_env()
                .ok_or_else(|| io::Error::other(format!("there are no credentials; {cure}")));
        };
        let unusable = |why: &dyn std::fmt::Display| io::Error::other(format!("{}: {why}", path.display()));
        let text = zeroize::Zeroizing::new(std::fs::read_to_string(path).map_err(|error| unusable(&error))?);
        parse_credentials(&text)
            .ok_or_else(|| unusable(&"it needs aws_access_key_id = ... and aws_secret_access_key = ..."))
    }

    /// Repeats a request that may have failed by chance, and returns the body.
    fn call(
        &self,
        request: impl Fn(&Credentials) -> Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> io::Result<Vec<u8>> {
        let (keys, mut why) = (self.credentials()?, String::new());
        for pause in PAUSES {
            if let (Some(report), false) = (&self.report, why.is_empty()) {
                report(&why);
            }
            std::thread::sleep(pause);
            let answer = request(&keys).and_then(|mut it| {
                Ok((it.status(), it.body_mut().with_config().limit(OBJECT_BYTES_MAX).read_to_vec()?))
            });
            why = match answer {
                Ok((status, body)) if status.is_success() => return Ok(body),
                Ok((status, body)) => {
                    let body = String::from_utf8_lossy(&body);
                    let code =
                        String::from_iter(element(&body, "Code").unwrap_or_default().escape_debug().take(80));
                    let why = format!("the store answered {status} {code}");
                    match status.as_u16() {
                        404 if code != "NoSuchBucket" => {
                            return Err(io::Error::new(io::ErrorKind::NotFound, why));
                        }
                        408 | 429 | 500.. => why,
                        _ => {
                            return Err(io::Error::other(format!(
                                "{why}; check the bucket, its region and the credentials"
                            )));
                        }
                    }
                }
                // This error would repeat the signed URL.
                Err(ureq::Error::BadUri(_)) => "the URL is invalid".into(),
                Err(error) => error.to_string(),
            };
        }
        Err(io::Error::other(why))
    }

    pub fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let (prefix, mut names, mut token) = (self.key(folder) + "/", Vec::new(), None::<String>);
        loop {
            let page = self.call(|keys| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(&prefix);
                token.iter().for_each(|token| action.with_continuation_token(token));
                self.agent.get(action.sign(SIGNED_FOR).as_str()).call()
            })?;
            let page =
                ListObjectsV2::parse_response(&String::from_utf8_lossy(&page)).map_err(io::Error::other)?;
            names
                .extend(page.contents.iter().filter_map(|it| Some(it.key.strip_prefix(&prefix)?.to_owned())));
            match page.next_continuation_token.filter(|next| !next.is_empty()) {
                None => return Ok(names),
                next if next == token => {
                    return Err(io::Error::other("the store repeats a page of the list"));
                }
                next => token = next,
            }
        }
    }
}

/// Reads the profile `default` of an AWS credentials file, or a file of such variables without profiles.
fn parse_credentials(text: &str) -> Option<Credentials> {
    let (mut is_wanted, mut values) = (true, [None; 3]);
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if line.starts_with('[') {
            is_wanted = line.starts_with("[default]");
        } else if let Some((name, value)) =
            line.trim_start_matches("export ").split_once('=').filter(|_| is_wanted)
        {
            let names = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
            let at = names.iter().position(|it| name.trim().eq_ignore_ascii_case(it));
            at.into_iter().for_each(|at| values[at] = Some(value.trim().trim_matches(['"', '\''])));
        }
    }
    let [key, secret, token] = values.map(|value| value.filter(|it| !it.is_empty()));
    Some(match token {
        Some(token) => Credentials::new_with_token(key?, secret?, token),
        None => Credentials::new(key?, secret?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_people_write_them() {
        for text in [
            "[default]\naws_access_key_id = k\naws_secret_access_key = s=\n[other]\naws_access_key_id = x\n",
            "\u{feff}AWS_ACCESS_KEY_ID=k\r\n# aws_access_key_id=x\r\nAWS_SECRET_ACCESS_KEY=s=\r\n",
            "export AWS_ACCESS_KEY_ID=\"k\"\n\texport AWS_SECRET_ACCESS_KEY='s='",
        ] {
            let keys = parse_credentials(text).unwrap();
            assert_eq!((keys.key(), keys.secret(), keys.token()), ("k", "s=", None), "{text}");
        }
        assert!(parse_credentials("[other]\naws_access_key_id=k\naws_secret_access_key=s").is_none());
    }

    #[test]
    fn an_address_names_its_bucket_and_an_error_never_repeats_a_login() {
        let url =
            |address| Bucket::parse(address, None).map(|it| it.bucket.object_url(&it.key("x")).to_string());
        assert_eq!(url("b/p//q/?region=eu-west-1").unwrap(), "https://b.s3.eu-west-1.amazonaws.com/p/q/x");
        assert_eq!(url("b?endpoint=http://127.0.0.1:9000").unwrap(), "http://127.0.0.1:9000/b/x");
        for address in [
            "",
            "k:secret@b/p",
            "b/../c",
            "b?key=secret",
            "b?endpoint=http://k:secret@h",
            "b?endpoint=ftp://h",
        ] {
            assert!(!url(address).unwrap_err().contains("secret"), "{address}");
        }
    }
}
