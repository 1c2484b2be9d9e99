//! [`Uri`]: names a PKCS#11 token (an HSM), and perhaps a key in it (RFC 7512).

use super::Error;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, percent_encode_byte};
use std::fmt;
use std::path::PathBuf;

const SCHEME: &str = "pkcs11:";
const EXAMPLE: &str = "pkcs11:token=LABEL?module-path=/usr/lib/MODULE.so&pin-source=/etc/quorate/PIN_FILE";
/// The attributes that select a token, in the order of [`Uri::token`].
const TOKEN_ATTRIBUTES: [&str; 4] = ["token", "manufacturer", "model", "serial"];

/// A PKCS#11 URI. It holds no secret.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Uri {
    /// The label, manufacturer, model and serial number that the token must have.
    pub(super) token: [Option<Vec<u8>>; 4],
    /// The key's label.
    pub(super) object: Option<Vec<u8>>,
    pub(super) id: Option<Vec<u8>>,
    pub(super) module: PathBuf,
    pub(super) pin_file: PathBuf,
}

impl Uri {
    /// Whether the text of a key file is meant as a URI.
    pub fn is_uri(text: &str) -> bool {
        text.get(..SCHEME.len()).is_some_and(|start| start.eq_ignore_ascii_case(SCHEME))
    }

    /// Reads a URI. Errors quote no value, which might be a PIN.
    pub fn parse(text: &str) -> Result<Uri, Error> {
        let invalid = |why: String| Error(format!("the PKCS#11 URI {why}; it should look like {EXAMPLE}"));
        let text = text.trim();
        if !Uri::is_uri(text) {
            return Err(invalid(format!("does not begin with `{SCHEME}`")));
        }
        if text.contains(['\n', '\r']) {
            return Err(invalid("has more than one line".into()));
        }
        let (mut uri, mut seen) = (Uri::default(), Vec::new());
        for attribute in
            text[SCHEME.len()..].split([';', '?', '&']).map(str::trim).filter(|it| !it.is_empty())
        {
            let (name, value) =
                attribute.split_once('=').ok_or_else(|| invalid("has an attribute without `=`".into()))?;
            let name = name.trim_end().to_ascii_lowercase();
            if seen.contains(&name) {
                return Err(invalid(format!("has `{name}` twice")));
            }
            let value = decode(value.trim_start())
                .ok_or_else(|| invalid(format!("has a `%` without two hexadecimal digits in `{name}`")))?;
            uri.set(&name, value).map_err(invalid)?;
            seen.push(name);
        }
        for (name, path) in [("module-path", &uri.module), ("pin-source", &uri.pin_file)] {
            if !path.is_absolute() {
                return Err(invalid(format!("needs `{name}` with an absolute path")));
            }
        }
        Ok(uri)
    }

    fn set(&mut self, name: &str, value: Vec<u8>) -> Result<(), String> {
        let text =
            || String::from_utf8(value.clone()).map_err(|_| format!("has a `{name}` that is not UTF-8"));
        match name {
            "object" => self.object = Some(value),
            "id" => self.id = Some(value),
            // Accepted because tools print it. Both halves of the key are needed, so it selects nothing.
            "type" => (),
            "module-path" => self.module = text()?.into(),
            "pin-source" => {
                let text = text()?;
                let path = text.strip_prefix("file://").or(text.strip_prefix("file:"));
                self.pin_file = path.unwrap_or(&text).into();
            }
            "pin-value" => return Err("has a `pin-value`, but the PIN must be in a file".into()),
            _ => match TOKEN_ATTRIBUTES.iter().position(|known| *known == name) {
                Some(index) => self.token[index] = Some(value),
                None => return Err(format!("has the unsupported attribute `{name}`")),
            },
        }
        Ok(())
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = TOKEN_ATTRIBUTES.into_iter().zip(&self.token).chain([("object", &self.object)]);
        let named = named.filter_map(|(name, value)| Some(format!("{name}={}", encode(value.as_ref()?))));
        let id = self
            .id
            .as_ref()
            .map(|id| format!("id={}", String::from_iter(id.iter().copied().map(percent_encode_byte))));
        let [module, pin] =
            [&self.module, &self.pin_file].map(|it| encode(it.as_os_str().as_encoded_bytes()));
        let path = named.chain(id).collect::<Vec<_>>().join(";");
        write!(f, "{SCHEME}{path}?module-path={module}&pin-source={pin}")
    }
}

fn encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    percent_encode(bytes, ESCAPED).to_string()
}

/// `None` if a `%` begins no escape. The library would keep it, and so select another token or key.
fn decode(text: &str) -> Option<Vec<u8>> {
    let bytes = Vec::from_iter(percent_decode_str(text));
    (bytes.len() + 2 * text.matches('%').count() == text.len()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &str = "?module-path=/lib/m.so&pin-source=/etc/pin";

    #[test]
    fn a_uri_round_trips_through_its_text() {
        let text = format!("pkcs11:token=my%20token%2B;serial=7a;object=node-1;id=%01%41{QUERY}");
        let uri = Uri::parse(&text).unwrap();
        assert_eq!(
            (uri.token[0].as_deref(), uri.id.as_deref()),
            (Some(&b"my token+"[..]), Some(&[1, 65][..]))
        );
        assert_eq!(uri.to_string(), text);
        let typed = " PKCS11:type=private; id=%01A;object = node-1;serial=7a;Token=my token%2B;\
                     ?pin-source=file:///etc/pin&module-path=/lib/m.so\r\n";
        assert_eq!(Uri::parse(typed).unwrap(), uri);
    }

    #[test]
    fn an_invalid_uri_is_refused_with_the_reason_and_without_its_pin() {
        for (text, reason) in [
            ("token=a".to_string(), "does not begin with"),
            ("pkcs1é".to_string(), "does not begin with"),
            ("pkcs11:token=a?pin-source=/p".to_string(), "needs `module-path`"),
            ("pkcs11:?module-path=/m&pin-source=pin".to_string(), "`pin-source` with an absolute path"),
            (format!("pkcs11:token=a{QUERY}&pin-value=4711"), "must be in a file"),
            (format!("pkcs11:token=a;token=b{QUERY}"), "`token` twice"),
            (format!("pkcs11:tokn=a{QUERY}"), "unsupported attribute `tokn`"),
            (format!("pkcs11:id=%4{QUERY}"), "two hexadecimal digits"),
            (format!("pkcs11:4711{QUERY}"), "without `=`"),
            (format!("pkcs11:{QUERY}\npkcs11:{QUERY}"), "more than one line"),
        ] {
            let why = Uri::parse(&text).unwrap_err().to_string();
            assert!(why.contains(reason) && !why.contains("4711"), "{text}: {why}");
        }
    }
}
