//! [`Address`]: a bucket and a prefix in it, and the URL under which a store serves them. No error repeats its input, which could hold a
//! password by mistake.

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are escaped in the query of a signature's canonical request.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

pub(super) struct Address {
    bucket: String,
    /// Empty, or it ends with a slash.
    pub prefix: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, String> {
        let form = "s3://BUCKET/PREFIX?region=NAME, and add &endpoint=URL for a store other than AWS";
        let invalid = |why: &str| format!("the bucket's address has {why}; write {form}");
        // As in the AWS CLI, the prefix is literal and not percent-encoded.
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let mut parts = path.trim_start_matches("s3://").split('/');
        let bucket = parts.next().filter(|name| is_plain(name));
        let bucket = bucket
            .ok_or_else(|| invalid("an invalid bucket name, or a login in place of --credentials-file"))?;
        let prefix = String::from_iter(parts.filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]));
        if prefix.split('/').any(|part| [".", ".."].contains(&part)) {
            return Err(invalid(". or .. in its prefix"));
        }
        let mut address = Address { bucket: bucket.into(), prefix, endpoint: None, region: None };
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "endpoint" => address.endpoint = Some(value.into()),
                "region" => address.region = Some(value.into()),
                other => return Err(invalid(&format!("the unknown parameter {other:?}"))),
            }
        }
        let region = address.region.as_deref().unwrap_or("any");
        address.root(address.endpoint.as_deref(), region).map_err(invalid)?;
        Ok(address)
    }

    /// The URL of the bucket, without a slash at its end. The error names what is invalid.
    pub fn root(&self, endpoint: Option<&str>, region: &str) -> Result<String, &'static str> {
        let bucket = &self.bucket;
        if !is_plain(region) {
            return Err("an invalid region");
        }
        let Some(endpoint) = endpoint else {
            let host =
                format!("s3.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" });
            // A bucket with a dot goes into the path, because the wildcard certificate of AWS covers only one
            // label of the host name.
            return Ok(match bucket.contains('.') {
                true => format!("https://{host}/{bucket}"),
                false => format!("https://{bucket}.{host}"),
            });
        };
        let url = endpoint.parse::<Uri>().ok().filter(|url| url.query().is_none());
        match url.as_ref().and_then(|url| Some((url.scheme_str()?, url.authority()?.as_str(), url.path()))) {
            Some((_, host, _)) if host.contains('@') => {
                Err("a login in its endpoint, in place of --credentials-file")
            }
            Some((scheme @ ("http" | "https"), host, path)) => {
                Ok(format!("{scheme}://{host}{}/{bucket}", path.trim_end_matches('/')))
            }
            _ => Err("an endpoint that is no http:// or https:// URL"),
        }
    }

    /// What follows the root in the URL of an object.
    pub fn object(&self, name: &str) -> String {
        format!("/{}{}", utf8_percent_encode(&self.prefix, IN_PATH), utf8_percent_encode(name, IN_PATH))
    }
}

/// What follows the root in the URL of a page of a list.
pub(super) fn page(prefix: &str, token: Option<&str>) -> String {
    let token = token.map(|token| format!("continuation-token={}&", utf8_percent_encode(token, IN_QUERY)));
    format!("/?{}list-type=2&prefix={}", token.unwrap_or_default(), utf8_percent_encode(prefix, IN_QUERY))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Result<String, String> {
        let address = Address::parse(text)?;
        let region = address.region.as_deref().unwrap_or("us-east-1");
        Ok(address.root(address.endpoint.as_deref(), region)? + &address.object("x"))
    }

    #[test]
    fn an_address_names_its_bucket_and_an_error_never_repeats_a_login() {
        for (address, expected) in [
            ("s3://b/p//q/?region=eu-west-1", "https://b.s3.eu-west-1.amazonaws.com/p/q/x"),
            ("s3://b.c?region=cn-north-1", "https://s3.cn-north-1.amazonaws.com.cn/b.c/x"),
            ("s3://b/a b%20#?endpoint=http://127.0.0.1:9000", "http://127.0.0.1:9000/b/a%20b%2520%23/x"),
            ("s3://b?endpoint=https%3A%2F%2Fh%2Fs3%2F", "https://h/s3/b/x"),
        ] {
            assert_eq!(url(address).unwrap(), expected);
        }
        for rest in [
            "",
            "k:secret@b/p",
            "b/../c",
            "b?key=secret",
            "b?endpoint=http://k:secret@h",
            "b?endpoint=ftp://h",
            "b?endpoint=h:9000",
            "b?region=",
        ] {
            assert!(!url(&format!("s3://{rest}")).unwrap_err().contains("secret"), "{rest}");
        }
    }
}
