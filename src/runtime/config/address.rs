//! Parses hosts and endpoints as people type them: lists with any usual separator, URLs, and IPv6 with or
//! without brackets.
//!
//! Nothing here resolves a name or opens a socket.

use super::error::Invalid;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The port of a `redis://` URL that names none.
const REDIS_PORT: u16 = 6379;
/// Selects etcd's protocol in `quorate bench`, so it stays on the endpoint.
const ETCD: &str = "etcd://";

/// One entry of `--hosts`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// Ready for `:port` to be appended: an IPv6 address has brackets.
    pub name: String,
    /// The port, if one was typed.
    pub port: Option<u16>,
}

/// The endpoints in the values of a flag, each as `host:port`, `etcd://host:port` or the path of a Unix socket.
pub fn endpoints(flag: &str, values: &[String]) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    for item in values.iter().flat_map(|value| value.split(',')).map(str::trim) {
        // A path may contain spaces and semicolons.
        let words = if is_path(item) { vec![item] } else { words(item).collect() };
        for word in words {
            let is_etcd = word.get(..ETCD.len()).is_some_and(|start| start.eq_ignore_ascii_case(ETCD));
            let address = endpoint(word).map_err(|why| refusal(flag, word, &why))?;
            found.push(if is_etcd { format!("{ETCD}{address}") } else { address });
        }
    }
    Ok(found)
}

const FORM: &str = "write host:port, like 127.0.0.1:7001 or [::1]:7001";

/// Like [`endpoints`], but an error suggests an admin port.
pub fn admin_endpoints(flag: &str, typed: &[String]) -> Result<Vec<String>, String> {
    endpoints(flag, typed)
        .map_err(|why| why.replace(FORM, "write host:port, like 127.0.0.1:7201 or [::1]:7201"))
}

/// One endpoint, as `host:port` or the path of a Unix socket.
pub fn endpoint(text: &str) -> Result<String, Invalid> {
    let text = text.trim();
    if let Some(path) = text.strip_prefix("unix://").filter(|path| path.contains('/')) {
        return Ok(path.to_owned());
    }
    if is_path(text) {
        return Ok(text.to_owned());
    }
    let (scheme, authority) = authority(text)?;
    // An endpoint needs a port, so the last group of an IPv6 address without brackets is its port.
    let (name, port) = match authority.rsplit_once(':') {
        Some((name, port)) if is_ipv6(name) => (name, Some(port)),
        _ => split_port(authority),
    };
    if name.is_empty() || (port.is_none() && name.parse::<u16>().is_ok()) {
        return Err(Invalid::new("it has no host", FORM));
    }
    let name = host_name(name)?;
    let default = ["redis", "valkey"].contains(&scheme.as_str()).then_some(REDIS_PORT);
    let port = port.map(parse_port).transpose()?.or(default);
    Ok(format!("{name}:{}", port.ok_or_else(|| Invalid::new("it has no port", FORM))?))
}

/// The hosts in the values of a flag, in order. A host may appear more than once.
pub fn hosts(flag: &str, values: &[String]) -> Result<Vec<Host>, String> {
    if values.is_empty() {
        return Ok(Vec::new());
    }
    let joined = values.join(" ");
    let list = joined.trim_end_matches(is_separator);
    // An empty entry usually comes from an unset shell variable. Skipping it would make a smaller cluster
    // than was meant.
    if list.split([',', ';']).chain(values.iter().map(String::as_str)).any(|entry| entry.trim().is_empty()) {
        return Err(format!("{flag} has an empty entry; name one host per node, like {flag} db1,db2,db3"));
    }
    words(list).map(|word| host(word).map_err(|why| refusal(flag, word, &why))).collect()
}

/// `text` without the user name and password of a URL, for messages.
pub(crate) fn redacted(text: &str) -> String {
    let Some((before, after)) = text.rsplit_once('@').filter(|_| !is_path(text)) else {
        return text.to_owned();
    };
    let scheme = before.find("://").map_or("", |at| &before[..at + 3]);
    format!("{scheme}***@{after}")
}

/// The message for a value of a flag that is refused.
pub(crate) fn refusal(flag: &str, text: &str, why: &Invalid) -> String {
    format!("{flag}: cannot use `{}`: {why}", redacted(text).escape_debug())
}

fn host(text: &str) -> Result<Host, Invalid> {
    let (name, port) = split_port(authority(text)?.1);
    // The resolver would read `10.0.1` as 10.0.0.1, and `010` as octal.
    if name.chars().all(|c| c.is_ascii_digit() || c == '.') && name.parse::<Ipv4Addr>().is_err() {
        let cure = "write a host name, or four numbers from 0 to 255 without leading zeros";
        return Err(Invalid::new("it is not a valid IPv4 address", cure));
    }
    Ok(Host { name: host_name(name)?, port: port.map(parse_port).transpose()? })
}

fn is_separator(c: char) -> bool {
    c == ',' || c == ';' || super::text_file::is_blank(c)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_separator).filter(|word| !word.is_empty())
}

/// Whether `text` is the path of a Unix socket: it has a slash, and no scheme or port before the first one.
fn is_path(text: &str) -> bool {
    text.split_once('/').is_some_and(|(first, _)| !first.contains(':'))
}

/// The scheme in lower case (empty if there is none) and the `host[:port]` of a URL or a plain address.
fn authority(text: &str) -> Result<(String, &str), Invalid> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "" | "redis" | "valkey" | "http" | "tcp" | "etcd" => (),
        "rediss" | "valkeys" | "https" => {
            return Err(Invalid::new(
                "a scheme does not turn on TLS here",
                format!("leave out {scheme}://, and configure [tls]"),
            ));
        }
        _ => return Err(Invalid::new("its scheme is not supported", "use redis://, http:// or no scheme")),
    }
    if rest.contains('@') {
        let cure = "leave it out; give a password with --password or client.password_file";
        return Err(Invalid::new("it contains a user name or password", cure));
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    match (scheme.as_str(), path) {
        (_, "") | ("redis" | "valkey", "0") => Ok((scheme, authority)),
        ("redis" | "valkey", _) if path.parse::<u32>().is_ok() => {
            Err(Invalid::new("only database 0 is supported", format!("leave out /{path}")))
        }
        _ => Err(Invalid::new("it has a path after the host", "leave out the slash and what follows")),
    }
}

fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((name, port)) if name.ends_with(']') || !name.contains(':') => (name, Some(port)),
        _ => (authority, None),
    }
}

fn parse_port(text: &str) -> Result<u16, Invalid> {
    text.parse().map_err(|_| Invalid::new("its port is not a number up to 65535", "correct the port"))
}

fn is_ipv6(name: &str) -> bool {
    let (address, zone) = name.split_once('%').unwrap_or((name, ""));
    address.parse::<Ipv6Addr>().is_ok() && zone.chars().all(is_name_char)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-._".contains(c)
}

fn host_name(name: &str) -> Result<String, Invalid> {
    const FORM: &str = "write a host name, an IPv4 address or an IPv6 address";
    let inner = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    if is_ipv6(inner) {
        // The standard library takes a named zone (`%eth0`) only without brackets.
        let has_named_zone = inner.split_once('%').is_some_and(|(_, zone)| zone.parse::<u32>().is_err());
        return Ok(if has_named_zone { inner.to_owned() } else { format!("[{inner}]") });
    }
    match name.chars().find(|c| !is_name_char(*c)) {
        Some(_) if name.contains(':') => Err(Invalid::new("it is not a valid IPv6 address", FORM)),
        Some(c) => Err(Invalid::new(format!("a host name cannot contain {c:?}"), FORM)),
        None if name.strip_suffix('.').unwrap_or(name).split('.').any(str::is_empty) => {
            Err(Invalid::new("a part of the host name is empty", FORM))
        }
        None => Ok(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(text: &str) -> Result<String, String> {
        endpoints("--endpoints", &[text.to_owned()]).map(|all| all.join("|"))
    }
    fn named(text: &str) -> Result<String, String> {
        let show = |host: Host| host.port.map_or(host.name.clone(), |port| format!("{}#{port}", host.name));
        hosts("--hosts", &[text.to_owned()])
            .map(|all| all.into_iter().map(show).collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn endpoints_are_read_as_people_type_them() {
        for (typed, read) in [
            ("a:1,b:2,", "a:1|b:2"),
            (" a:1, b:2;c:3 d:4\n", "a:1|b:2|c:3|d:4"),
            ("redis://a:1,REDIS://b:2/0,redis://c", "a:1|b:2|c:6379"),
            ("http://a:1/ b:2/", "a:1|b:2"),
            ("[::1]:1,::1:2,redis://[::1]", "[::1]:1|[::1]:2|[::1]:6379"),
            ("fe80::1%eth0:1", "fe80::1%eth0:1"),
            ("etcd://a:2379,", "etcd://a:2379"),
            ("/run/my node.sock,./a@b,unix:///run/q.sock", "/run/my node.sock|./a@b|/run/q.sock"),
            ("", ""),
        ] {
            assert_eq!(listed(typed).as_deref(), Ok(read), "{typed}");
        }
    }

    #[test]
    fn a_refused_endpoint_names_the_cause_and_never_the_password() {
        for (typed, cause) in [
            ("a", "no port"),
            ("::1", "no port"),
            ("7001", "no host"),
            (":7001", "no host"),
            ("a:70001", "up to 65535"),
            ("rediss://a:1", "does not turn on TLS"),
            ("ftp://a:1", "scheme"),
            ("redis://a:1/3", "only database 0"),
            ("http://a:1/metrics", "a path after the host"),
            ("redis://user:sesame@a:1", "`redis://***@a:1`: it contains a user name or password"),
        ] {
            let why = listed(typed).unwrap_err();
            assert!(why.contains(cause) && !why.contains("sesame"), "{typed}: {why}");
        }
    }

    #[test]
    fn hosts_are_read_as_people_type_them() {
        for (typed, read) in [
            ("a b c", "a|b|c"),
            ("a; b ;c;", "a|b|c"),
            ("\u{feff}a\r\nb\r\n", "a|b"),
            ("10.0.0.1, 10.0.0.1,", "10.0.0.1|10.0.0.1"),
            ("fd00::1,[fd00::2],[fd00::3]:7003", "[fd00::1]|[fd00::2]|[fd00::3]#7003"),
            ("redis://a,http://b.example./,c:7003", "a|b.example.|c#7003"),
        ] {
            assert_eq!(named(typed).as_deref(), Ok(read), "{typed}");
        }
        for (typed, cause) in [
            ("", "empty entry"),
            ("a,,c", "empty entry"),
            ("3", "IPv4"),
            ("10.0.0.256", "IPv4"),
            ("fd00:::1", "IPv6"),
            ("a\"b", "cannot contain '\"'"),
            ("a..b", "is empty"),
            ("10.0.0.0/24", "slash"),
            ("root@a", "user name"),
        ] {
            let why = named(typed).unwrap_err();
            assert!(why.contains(cause), "{typed}: {why}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics_and_an_accepted_endpoint_is_read_back_unchanged(text in "(redis://|\\[)?[a1:./%@\\] ,\u{e9}]{0,12}") {
            let _ = named(&text);
            if let Ok(address) = endpoint(&text) {
                proptest::prop_assert_eq!(endpoint(&address), Ok(address));
            }
        }
    }
}
