//! Parses HTTP/1.1 requests strictly, and encodes responses. It uses no sockets.
//!
//! `httparse` reads the syntax. Everything that RFC 9112 lets a server refuse is refused too, because
//! leniency allows request smuggling.

use quorate_catalog::CATALOG_BYTES_MAX;
use std::fmt::Write;

/// The maximum size of a request's head, which is its request line and header fields.
pub const HEAD_BYTES_MAX: usize = 8 * 1024;
/// The maximum size of a body that carries the writes that a node has queued while it had no quorum. One such
/// write of the largest size must fit.
pub const LARGE_BODY_BYTES_MAX: usize = CATALOG_BYTES_MAX + BODY_BYTES_MAX;
/// The maximum size of any body. It applies to a batch of `quorate restore-class`, and to the writes that an
/// eventually consistent replica hands over.
pub const ANY_BODY_BYTES_MAX: usize = quorate_core::limits::BATCH_BYTES_MAX;
/// The maximum size of an ordinary body. One that carries a catalog may have `CATALOG_BYTES_MAX`.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of header fields.
const FIELDS_MAX: usize = 64;
/// The length of the longest registered HTTP method, rounded up.
const METHOD_BYTES_MAX: usize = 20;

/// A page may load only this endpoint's own files, cannot be framed, and cannot turn a string into markup or code.
const PAGE_POLICY: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'\r\n";

/// The HTTP methods that the admin endpoint supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// Reads a resource.
    Get,
    /// Like `Get`, without the response body.
    Head,
    /// Requests a change.
    Post,
    /// Drops a group. Other paths do not support it.
    Delete,
}

/// An HTTP request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    pub method: Method,
    /// The part of the target before `?`.
    pub path: String,
    /// The part after `?`; empty without one.
    pub query: String,
    /// The token of `Authorization: Bearer`. For GET, HEAD and `POST /data`, the password of `Authorization: Basic` counts too.
    pub bearer: Option<String>,
    /// The `Host` header, which HTTP/1.0 may leave out.
    pub host: Option<String>,
    /// The `Origin` header, with which a browser names the site that has caused the request.
    pub origin: Option<String>,
    /// The length of the body, from `Content-Length`.
    pub body_bytes: usize,
    /// The body, once it has arrived.
    pub body: Vec<u8>,
    /// Whether the client wants to keep the connection open.
    pub keep_alive: bool,
}

impl Request {
    /// The value of `name` in the query, or `""` if it has no value. There is no percent-decoding, because no
    /// parameter needs it.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.split('&').find_map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (key == name).then_some(value)
        })
    }
}

/// Why a request is rejected.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Malformed {
    /// The request is not valid HTTP.
    #[error("malformed request: {0}")]
    Syntax(&'static str),
    /// The request's head exceeds the size limit.
    #[error("the header is longer than {HEAD_BYTES_MAX} bytes or {FIELDS_MAX} fields")]
    HeadTooLarge,
    /// The body is too long.
    #[error("the body is longer than {BODY_BYTES_MAX} bytes")]
    BodyTooLarge,
    /// The method is not supported.
    #[error("only GET, HEAD and POST are supported, and DELETE for /groups/NAME")]
    Method,
    /// The body's length is not given in advance.
    #[error("Transfer-Encoding is not supported; send Content-Length")]
    TransferCoding,
    /// The HTTP version is not supported.
    #[error("only HTTP/1.0 and HTTP/1.1 are supported")]
    Version,
}

impl Malformed {
    /// The HTTP status code for this error.
    pub fn status(self) -> u16 {
        match self {
            Malformed::Syntax(_) => 400,
            Malformed::HeadTooLarge => 431,
            Malformed::BodyTooLarge => 413,
            Malformed::Method | Malformed::TransferCoding => 501,
            Malformed::Version => 505,
        }
    }
}

/// Parses a request's head from the start of `bytes`. Returns the request and the head's length, or `None`
/// while the head is incomplete.
pub fn parse(bytes: &[u8]) -> Result<Option<(Request, usize)>, Malformed> {
    let window = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
    let mut headers = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let httparse::Status::Complete(end) = head.parse(window).map_err(|error| explain(error, window))? else {
        return if bytes.len() < HEAD_BYTES_MAX {
            early(window).map(|()| None)
        } else {
            Err(Malformed::HeadTooLarge)
        };
    };
    // httparse allows empty lines before the method, and LF without CR.
    if window[0].is_ascii_whitespace()
        || window[..end].windows(2).any(|two| two[0] != b'\r' && two[1] == b'\n')
    {
        return Err(explain(httparse::Error::NewLine, window));
    }
    let (target, minor) = (head.path.unwrap_or_default(), head.version.unwrap_or_default());
    let method = match head.method {
        Some("GET") => Method::Get,
        Some("HEAD") => Method::Head,
        Some("POST") => Method::Post,
        Some("DELETE") if target.starts_with("/groups/") => Method::Delete,
        _ => return Err(Malformed::Method),
    };
    if !target.starts_with('/') || !target.is_ascii() || target.contains('#') {
        return Err(Malformed::Syntax("the target is not a path"));
    }
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (path, query, mut fields) = (path.to_string(), query.to_string(), Fields::default());
    for header in head.headers {
        fields.take(&header.name.as_bytes().to_ascii_lowercase(), header.value)?;
    }
    if minor == 1 && fields.hosts != 1 || 1 < fields.hosts {
        return Err(Malformed::Syntax("exactly one Host header is required"));
    }
    let keep_alive = if minor == 1 { !fields.close } else { fields.keep_alive && !fields.close };
    let body_bytes = fields.length.unwrap_or(0);
    let limit = match &path[..] {
        "/catalog" | "/catalog/adopt" | "/catalog/move" | "/catalog/resize" | "/catalog/users" => {
            CATALOG_BYTES_MAX
        }
        "/members/queued-writes" => LARGE_BODY_BYTES_MAX,
        "/catalog/restore" | "/members/eventual-writes" => ANY_BODY_BYTES_MAX,
        _ => BODY_BYTES_MAX,
    };
    if limit < body_bytes {
        return Err(Malformed::BodyTooLarge);
    }
    // A browser sends Basic credentials even with a request that another site has caused, so they must not
    // authorise changes.
    let only_reads = matches!(method, Method::Get | Method::Head) || path == "/data";
    let bearer = fields.bearer.or(fields.password.filter(|_| only_reads));
    let Fields { host, origin, .. } = fields;
    let request =
        Request { method, path, query, bearer, host, origin, body_bytes, body: Vec::new(), keep_alive };
    Ok(Some((request, end)))
}

/// Refuses an unknown method before the head is complete.
fn early(bytes: &[u8]) -> Result<(), Malformed> {
    let end = bytes.iter().position(|byte| !byte.is_ascii_uppercase());
    match end.map(|at| (&bytes[..at], bytes[at])) {
        None if bytes.len() <= METHOD_BYTES_MAX => Ok(()),
        Some((b"GET" | b"HEAD" | b"POST" | b"DELETE", b' ')) => Ok(()),
        Some((method, b' ')) if !method.is_empty() && method.len() <= METHOD_BYTES_MAX => {
            Err(Malformed::Method)
        }
        _ => Err(Malformed::Syntax("the request line has no valid method")),
    }
}

fn explain(error: httparse::Error, head: &[u8]) -> Malformed {
    use httparse::Error::*;
    let version = head.splitn(3, |byte| *byte == b' ').nth(2).unwrap_or_default();
    match error {
        TooManyHeaders => Malformed::HeadTooLarge,
        Version if version.starts_with(b"HTTP/") => Malformed::Version,
        HeaderName => Malformed::Syntax("a header has no valid name"),
        HeaderValue => Malformed::Syntax("a header contains a control character"),
        NewLine => Malformed::Syntax("a line end is misplaced, or is not CR LF"),
        Version | Token | Status => Malformed::Syntax("the request line must be: method, target, version"),
    }
}

/// The header fields that the server interprets.
#[derive(Default)]
struct Fields {
    /// The number of `Host` headers.
    hosts: usize,
    host: Option<String>,
    origin: Option<String>,
    length: Option<usize>,
    close: bool,
    keep_alive: bool,
    bearer: Option<String>,
    password: Option<String>,
}

impl Fields {
    fn take(&mut self, name: &[u8], value: &[u8]) -> Result<(), Malformed> {
        match name {
            b"host" => {
                (self.hosts, self.host) = (self.hosts + 1, Some(String::from_utf8_lossy(value).into()))
            }
            b"origin" => {
                let earlier = self.origin.replace(String::from_utf8_lossy(value).into());
                earlier.map_or(Ok(()), |_| Err(Malformed::Syntax("duplicate Origin header")))?;
            }
            b"content-length" => {
                let length = length(value)?;
                if self.length.replace(length).is_some() {
                    return Err(Malformed::Syntax("duplicate Content-Length header"));
                }
            }
            b"transfer-encoding" => return Err(Malformed::TransferCoding),
            b"connection" => {
                for option in value.split(|byte| *byte == b',') {
                    let option = option.trim_ascii();
                    self.close |= option.eq_ignore_ascii_case(b"close");
                    self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                }
            }
            b"authorization" => {
                if self.bearer.is_some() || self.password.is_some() {
                    return Err(Malformed::Syntax("duplicate Authorization header"));
                }
                (self.bearer, self.password) = (bearer(value), basic_password(value));
            }
            _ => {}
        }
        Ok(())
    }
}

fn length(value: &[u8]) -> Result<usize, Malformed> {
    if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
        return Err(Malformed::Syntax("Content-Length is not a number"));
    }
    let length = std::str::from_utf8(value).ok().and_then(|text| text.parse::<usize>().ok());
    // The value is all digits, so a parse error means that it is too large.
    length.filter(|length| *length <= ANY_BODY_BYTES_MAX).ok_or(Malformed::BodyTooLarge)
}

fn bearer(value: &[u8]) -> Option<String> {
    let (scheme, token) = value.split_at_checked(7)?;
    let token = std::str::from_utf8(token.trim_ascii_start()).ok()?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.to_string())
}

/// The password of `Basic base64(user:password)` (RFC 7617). The user is ignored.
fn basic_password(value: &[u8]) -> Option<String> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (_, encoded) =
        value.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
    let (mut decoded, mut bits, mut count) = (Vec::new(), 0usize, 0);
    for digit in encoded.trim_ascii_start().iter().take_while(|digit| **digit != b'=') {
        bits = (bits & 0xff) << 6 | DIGITS.iter().position(|known| known == digit)?;
        count += 6;
        if 8 <= count {
            count -= 8;
            decoded.push((bits >> count) as u8);
        }
    }
    Some(String::from_utf8(decoded).ok()?.split_once(':')?.1.trim().to_string())
}

/// An HTTP response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    pub status: u16,
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    pub body: String,
}

impl Response {
    /// A plain-text response.
    pub fn text(status: u16, body: impl Into<String>) -> Response {
        Response { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    /// A JSON response.
    pub fn json(status: u16, value: &serde_json::Value) -> Response {
        Response { status, content_type: "application/json", body: format!("{value:#}\n") }
    }

    /// Encodes the response. `Content-Length` gives the body's length even if the body is left out (HEAD).
    pub fn to_bytes(&self, keep_alive: bool, with_body: bool) -> Vec<u8> {
        let mut head = String::with_capacity(256 + self.body.len());
        let connection = if keep_alive { "keep-alive" } else { "close" };
        let _ = write!(
            head,
            "HTTP/1.1 {} {}\r\nContent-Type: {}\r\nContent-Length: {}\r\nConnection: {connection}\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n",
            self.status,
            reason(self.status),
            self.content_type,
            self.body.len(),
        );
        if self.content_type.starts_with("text/html") {
            head.push_str(PAGE_POLICY);
        }
        match self.status {
            401 => head.push_str("WWW-Authenticate: Bearer\r\nWWW-Authenticate: Basic realm=\"Quorate\"\r\n"),
            405 => head.push_str("Allow: GET, HEAD, POST\r\n"),
            _ => {}
        }
        head.push_str("\r\n");
        if with_body {
            head.push_str(&self.body);
        }
        head.into_bytes()
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        100 => "Continue",
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        413 => "Content Too Large",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "Other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn request(text: &str) -> Request {
        let (request, used) = parse(text.as_bytes()).unwrap().unwrap();
        assert_eq!(used, text.find("\r\n\r\n").unwrap() + 4);
        request
    }

    #[test]
    fn a_request_is_read_whole() {
        let text = "POST /leader/transfer?to=3&x HTTP/1.1\r\nHost: a\r\nAuthorization: bearer  s3cret\r\n\
                    Content-Length: 5\r\nX-Other:\t ÿ\r\n\r\nhello";
        let request = request(text);
        assert_eq!((request.method, request.path.as_str()), (Method::Post, "/leader/transfer"));
        assert_eq!(request.parameter("to"), Some("3"));
        assert_eq!(request.parameter("x"), Some(""));
        assert_eq!(request.parameter("y"), None);
        assert_eq!(request.bearer.as_deref(), Some("s3cret"));
        assert_eq!((request.body_bytes, request.keep_alive), (5, true));
        for end in 0..text.find("\r\n\r\n").unwrap() + 3 {
            assert_eq!(parse(&text.as_bytes()[..end]), Ok(None), "at {end}");
        }
    }

    #[test]
    fn a_browsers_password_is_a_token_for_reads_only() {
        let shown = |method, encoded| {
            request(&format!("{method} / HTTP/1.0\r\nAuthorization: Basic {encoded}\r\n\r\n")).bearer
        };
        for encoded in ["OnMzY3JldA==", "YTpzM2NyZXQ=", "YWI6czNjcmV0"] {
            assert_eq!(shown("GET", encoded).as_deref(), Some("s3cret"));
            assert_eq!(shown("POST", encoded), None);
        }
        assert_eq!([shown("GET", "czNjcmV0"), shown("GET", "!"), shown("GET", "Ov8=")], [None, None, None]);
    }

    #[test]
    fn keep_alive_follows_the_version_and_the_field() {
        assert!(!request("GET / HTTP/1.1\r\nHost: a\r\nConnection: x, Close\r\n\r\n").keep_alive);
        assert!(!request("GET / HTTP/1.0\r\n\r\n").keep_alive);
        assert!(request("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").keep_alive);
    }

    #[test]
    fn a_malformed_request_is_refused_with_the_right_status() {
        let long = format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
        let many = format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "A: b\r\n".repeat(FIELDS_MAX));
        let cases: [(u16, &str); 30] = [
            (400, "\r\nGET / HTTP/1.0\r\n\r\n"),
            (400, "GET /é HTTP/1.0\r\n\r\n"),
            (501, "get / HTTP/1.0\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\r\nOrigin: b\r\nOrigin: c\r\n\r\n"),
            (400, "GET /\r\nHost: a\r\n\r\n"),
            (400, "GET  / HTTP/1.1\r\nHost: a\r\n\r\n"),
            (400, "GET / HTTP/1.1 \r\nHost: a\r\n\r\n"),
            (400, "GET x HTTP/1.1\r\nHost: a\r\n\r\n"),
            (400, "GET http://a/ HTTP/1.1\r\nHost: a\r\n\r\n"),
            (400, "GET /a\u{7f} HTTP/1.1\r\nHost: a\r\n\r\n"),
            (400, "GET / HTTP/1.1\nHost: a\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\nX: b\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost : a\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\r\n b\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\r\nX: \0\r\n\r\n"),
            (400, "GET / HTTP/1.1\r\nHost: a\r\n: b\r\n\r\n"),
            (400, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +1\r\n\r\n"),
            (400, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n"),
            (400, "\r\n\r\n"),
            (400, "*3\r\n$3\r\nSET\r\n"),
            (413, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65537\r\n\r\n"),
            (413, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999999\r\n\r\n"),
            (431, &long),
            (431, &many),
            (501, "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n"),
            (501, "BREW /"),
            (501, "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"),
            (505, "GET / HTTP/2.0\r\nHost: a\r\n\r\n"),
        ];
        for (status, text) in cases {
            let refused = parse(text.as_bytes());
            assert_eq!(refused.as_ref().map_err(|why| why.status()), Err(status), "{text:?}: {refused:?}");
        }
    }

    #[test]
    fn a_response_states_its_length_with_and_without_a_body() {
        let response = Response::text(200, "hello\n");
        let whole = String::from_utf8(response.to_bytes(true, true)).unwrap();
        assert!(whole.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n"));
        assert!(whole.contains("\r\nContent-Length: 6\r\nConnection: keep-alive\r\n"));
        assert!(whole.ends_with("\r\n\r\nhello\n"));
        let head = String::from_utf8(response.to_bytes(false, false)).unwrap();
        assert!(
            head.contains("\r\nContent-Length: 6\r\nConnection: close\r\n") && head.ends_with("\r\n\r\n")
        );
        let unauthorized = String::from_utf8(Response::text(401, "").to_bytes(true, true)).unwrap();
        assert!(unauthorized.contains("\r\nWWW-Authenticate: Bearer\r\n"));
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            if let Ok(Some((request, used))) = parse(&bytes) {
                prop_assert!(used <= bytes.len() && request.path.starts_with('/'));
            }
        }

        #[test]
        fn a_valid_request_with_flipped_bytes_does_not_panic(
            flips in proptest::collection::vec((0usize..120, any::<u8>()), 1..6)
        ) {
            let text = "POST /a?b=c HTTP/1.1\r\nHost: a\r\nContent-Length: 12\r\nAuthorization: Bearer abc\r\n\r\n";
            let mut bytes = text.as_bytes().to_vec();
            for (at, byte) in flips {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            if let Ok(Some((request, used))) = parse(&bytes) {
                prop_assert!(used <= bytes.len() && request.body_bytes <= BODY_BYTES_MAX);
            }
        }
    }
}
