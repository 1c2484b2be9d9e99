//! Tests the S3 client against mocks on loopback. Each bucket gets its own environment variables, which turn
//! the metadata service off or point it to a mock.

use super::{Bucket, Variables};
use quorate_runtime::io::scratch::Scratch;
use quorate_runtime::tls::{self, Authority, Subject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "ENV"), ("AWS_SECRET_ACCESS_KEY", "secret")];

type Answer = (u16, String);

/// An HTTP server that records each request as text, and computes the answer from that text.
struct Mock {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

fn read_request(stream: &mut impl Read) -> Option<String> {
    let (mut reader, mut text) = (BufReader::new(stream), String::new());
    while !text.ends_with("\r\n\r\n") {
        reader.read_line(&mut text).ok().filter(|length| 0 < *length)?;
    }
    let length = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut text).ok()?;
    Some(text)
}

impl Mock {
    fn new(answer: impl Fn(&str) -> Answer + Send + 'static) -> Mock {
        Mock::tunnelling(None, answer)
    }

    /// With `tls` the mock is a proxy, and also acts as the server at the end of each tunnel.
    fn tunnelling(
        tls: Option<Arc<rustls::ServerConfig>>,
        answer: impl Fn(&str) -> Answer + Send + 'static,
    ) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock =
            Mock { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let requests = mock.requests.clone();
        let serve = move |mut stream: &mut dyn tls::shared_secret::Stream| {
            let request = read_request(&mut stream)?;
            let (status, body) = answer(&request);
            requests.lock().unwrap().push(request);
            let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\nx-amz-bucket-region: us-east-1");
            stream
                .write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())
                .ok()
        };
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                match &tls {
                    None => serve(&mut stream),
                    Some(config) => {
                        assert!(read_request(&mut stream).unwrap().starts_with("CONNECT "));
                        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
                        serve(&mut rustls::StreamOwned::new(
                            rustls::ServerConnection::new(config.clone()).unwrap(),
                            stream,
                        ))
                    }
                };
            }
        });
        mock
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    fn bucket(&self, file: Option<&Path>, variables: &[(&str, &str)]) -> Bucket {
        bucket(&format!("s3://b/p?endpoint={}", self.url), file, variables)
    }
}

fn bucket(address: &str, file: Option<&Path>, variables: &[(&str, &str)]) -> Bucket {
    let all = [("AWS_EC2_METADATA_DISABLED", "true")].iter().chain(variables);
    let variables = Variables::from_iter(all.map(|(name, value)| (name.to_string(), value.to_string())));
    Bucket::with_variables(address, file, variables).unwrap()
}

fn refusal(status: u16, code: &str, message: &str) -> Answer {
    (
        status,
        format!(
            "<?xml version='1.0'?><Error><Code>{code}</Code><Message>{message}</Message><HostId/></Error>"
        ),
    )
}

/// Answers with the key id and the region of the signature.
fn echo(request: &str) -> Answer {
    let scope = Vec::from_iter(request.split_once("Credential=").unwrap().1.split('/'));
    (200, format!("{} {}", scope[0], scope[2]))
}

fn get(bucket: &Bucket) -> String {
    bucket.get("x", None).map_or_else(|why| why.to_string(), |bytes| String::from_utf8(bytes).unwrap())
}

fn write(scratch: &Scratch, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = scratch.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().into()
}

#[test]
fn an_upload_has_the_checksum_that_object_lock_demands() {
    let store = Mock::new(|_| (200, String::new()));
    store.bucket(None, &KEYS).put("log/1", b"abc").unwrap();
    store.bucket(None, &KEYS).put("empty", b"").unwrap();
    let [full, empty] = &store.requests()[..] else { panic!() };
    assert!(
        full.starts_with("PUT /b/p/log/1 ") && full.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==\r\n"),
        "{full}"
    );
    assert!(
        empty.contains("content-length: 0\r\n") && empty.contains("content-md5: 1B2M2Y8AsgTpgAmY7PhCfg=="),
        "{empty}"
    );
}

#[test]
fn a_listing_accepts_other_vendors_xml_and_is_complete_or_fails() {
    let list = |first: &'static str, status| {
        let last = "<R><Contents><Key>p/log/3</Key></Contents><IsTruncated>false</IsTruncated></R>";
        let store = Mock::new(move |request| match request.contains("continuation-token=a%2Bb%3D&") {
            true => (200, last.into()),
            false => (status, first.into()),
        });
        store.bucket(None, &KEYS).list("log").map_err(|why| why.kind())
    };
    let google = "<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><Contents><Key>p/log/1&amp;</Key><Generation>1</Generation>\
                  </Contents><IsTruncated>true</IsTruncated><Contents><Key>p/log/2</Key></Contents>\
                  <NextContinuationToken>a+b=</NextContinuationToken></ListBucketResult>";
    assert_eq!(list(google, 200).unwrap(), ["1&", "2", "3"]);
    for (page, status) in
        [("<R><IsTruncated>true</IsTruncated></R>", 200), ("<html>Log in</html>", 200), ("", 200), ("", 404)]
    {
        assert_eq!(list(page, status), Err(ErrorKind::Other), "{page}");
    }
}

/// Each row has the store's answer, and the kind and text of the expected error.
#[test]
fn an_error_quotes_the_store_and_only_a_missing_key_is_not_found() {
    for (answer, kind, said) in [
        (refusal(404, "NoSuchKey", "No key."), ErrorKind::NotFound, "404 NoSuchKey: No key."),
        (refusal(404, "NoSuchBucket", "No bucket."), ErrorKind::Other, "404 NoSuchBucket: No bucket."),
        (refusal(400, "ExpiredToken", "It&apos;s\nold."), ErrorKind::Other, "400 ExpiredToken: It's old."),
        ((404, "no\x1b route".into()), ErrorKind::Other, "404 no route"),
    ] {
        let store = Mock::new(move |_| answer.clone());
        let error = store.bucket(None, &KEYS).get("x", None).unwrap_err();
        assert_eq!((error.kind(), error.to_string()), (kind, format!("the store answered {said}")));
        assert_eq!(store.requests().len(), 1);
    }
    let moved = Mock::new(|_| refusal(301, "PermanentRedirect", "Elsewhere."));
    let said = get(&moved.bucket(None, &[KEYS[0], KEYS[1], ("AWS_REGION", "eu-west-1")]));
    assert!(said.contains("add region=us-east-1"), "{said}");
}

#[test]
fn long_retries_outlast_the_throttling_at_which_a_node_gives_up() {
    let throttled =
        || {
            let count = AtomicUsize::new(0);
            // Even with the shortest pauses, these retries take longer than a node's timeout.
            Mock::new(move |it| {
                if count.fetch_add(1, SeqCst) < 7 { refusal(503, "SlowDown", "Slower.") } else { echo(it) }
            })
        };
    assert_eq!(get(&throttled().bucket(None, &KEYS)), "the store answered 503 SlowDown: Slower.");
    let (mut retrying, (sender, reports)) = (throttled().bucket(None, &KEYS), std::sync::mpsc::channel());
    retrying.use_long_retries(Box::new(move |why| sender.send(why.to_owned()).unwrap()));
    assert_eq!(get(&retrying), "ENV us-east-1");
    assert!(reports.try_recv().unwrap().contains("SlowDown"));
}

/// Each row has the bucket's address, environment variables, and the key id and region that must be used (or
/// the error).
#[test]
fn variables_and_profiles_choose_the_keys_the_region_and_the_endpoint() {
    let (scratch, store) = (Scratch::new("s3-profiles"), Mock::new(echo));
    std::fs::create_dir(scratch.path().join(".aws")).unwrap();
    let keys = |id: &str| format!("aws_access_key_id = {id}\naws_secret_access_key = s\n");
    write(&scratch, ".aws/credentials", format!("[default]\n{}[named]\n{}", keys("DEFAULT"), keys("NAMED")));
    let output = write(&scratch, "output", r#"{"Version": 1, "AccessKeyId": "RUN", "SecretAccessKey": "s"}"#);
    let config = format!(
        "[profile named]\nregion = eu-north-1\nendpoint_url = {}\n[profile run]\ncredential_process = cat {output}\n",
        store.url
    );
    write(&scratch, ".aws/config", config);
    let (home, endpoint) = (("HOME", scratch.path().to_str().unwrap()), ("AWS_ENDPOINT_URL", &store.url[..]));
    // Should the endpoint be ignored, the request goes to a mock and not to AWS.
    let proxy = Mock::new(|_| (403, String::new()));
    for (address, variables, expected) in [
        ("s3://b", vec![endpoint, ("AWS_PROFILE", "")], "DEFAULT us-east-1"),
        ("s3://b", vec![("AWS_PROFILE", "named")], "NAMED eu-north-1"),
        ("s3://b", vec![endpoint, ("AWS_PROFILE", "run"), ("AWS_DEFAULT_REGION", "r0")], "RUN r0"),
        (
            "s3://b",
            vec![("AWS_ENDPOINT_URL_S3", endpoint.1), KEYS[0], KEYS[1], ("AWS_REGION", "r1")],
            "ENV r1",
        ),
        ("s3://b?region=r2", vec![endpoint, ("AWS_REGION", "r1")], "DEFAULT r2"),
        ("s3://b", vec![endpoint, ("AWS_PROFILE", "typo")], "there are no credentials for the profile typo"),
    ] {
        let said =
            get(&bucket(address, None, &[&variables[..], &[home, ("HTTPS_PROXY", &proxy.url)]].concat()));
        assert!(said.starts_with(expected), "{variables:?}: {said}");
    }
}

#[test]
fn a_credentials_file_is_read_as_people_save_it_and_again_when_its_keys_are_refused() {
    let scratch = Scratch::new("s3-file");
    let store =
        Mock::new(|it| if it.contains("=OLD/") { refusal(403, "InvalidAccessKeyId", "") } else { echo(it) });
    let open = |bytes: &[u8], profile| {
        store.bucket(
            Some(write(&scratch, "keys", bytes).as_ref()),
            &[KEYS[0], KEYS[1], ("AWS_PROFILE", profile)],
        )
    };
    let two = "[default]\r\n  aws_access_key_id = K\r\n  aws_secret_access_key = s=\r\n[named]\r\naws_access_key_id=N\r\naws_secret_access_key=s";
    let utf16 = Vec::from_iter(format!("\u{feff}{two}").encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [
        two.as_bytes(),
        &utf16,
        "\u{feff}AWS_ACCESS_KEY_ID=K\r\n# aws_access_key_id=x\r\nAWS_SECRET_ACCESS_KEY=s=\r\n".as_bytes(),
        b"set -a\nexport AWS_ACCESS_KEY_ID=\"K\"\n\texport AWS_SECRET_ACCESS_KEY='s='",
    ] {
        assert_eq!(get(&open(bytes, "")), "K us-east-1", "{}", bytes.escape_ascii());
    }
    assert_eq!(get(&open(&utf16, "named")), "N us-east-1");
    assert!(get(&open(&utf16, "other")).contains("under [other]"));
    assert!(get(&store.bucket(Some(&scratch.path().join("absent")), &KEYS)).contains("absent: No such file"));
    let rotated = open(b"aws_access_key_id=OLD\naws_secret_access_key=old", "");
    assert!(get(&rotated).contains("InvalidAccessKeyId"));
    write(&scratch, "keys", two);
    assert_eq!(get(&rotated), "K us-east-1");
}

/// Mocks STS and the metadata services. The keys are named after their source.
fn roles(request: &str) -> Answer {
    let expiry = "2999-01-01T00:00:00Z";
    let json = |id: &str| {
        format!(
            r#"{{"Code": "Success", "AccessKeyId": "{id}", "SecretAccessKey": "s", "Token": "t", "Expiration": "{expiry}"}}"#
        )
    };
    let xml = |action: &str, id: &str| {
        let keys = format!(
            "<AccessKeyId>{id}ASIA000000000000</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>"
        );
        format!(
            "<R><{action}Result><Credentials>{keys}<Expiration>{expiry}</Expiration></Credentials></{action}Result></R>"
        )
    };
    let body = match request.split(' ').nth(1).unwrap() {
        "/container" if request.contains("authorization: good") => json("CONTAINER"),
        "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "role".into(),
        "/latest/meta-data/iam/security-credentials/role" => json("INSTANCE"),
        _ if request.contains("WebIdentityToken=good") => xml("AssumeRoleWithWebIdentity", "WEB"),
        _ if request.contains("Action=AssumeRole&") => {
            xml("AssumeRole", &format!("VIA{}", echo(request).1.split(' ').next().unwrap()))
        }
        _ => {
            return (
                400,
                format!(
                    "<R>{}</R>",
                    "<Error><Code>InvalidIdentityToken</Code><Message>Forged.</Message></Error>"
                ),
            );
        }
    };
    (200, body)
}

#[test]
fn roles_give_keys_that_are_kept_and_a_failed_role_does_not_fall_back_to_another() {
    let (scratch, store, service) = (Scratch::new("s3-roles"), Mock::new(echo), Mock::new(roles));
    let (role, proxy) = ("arn:aws:iam::123456789012:role/r", Mock::new(|_| (403, String::new())));
    let profiles = format!(
        "[profile base]\naws_access_key_id = BASE\naws_secret_access_key = s\n[profile chained]\nrole_arn = {role}\nsource_profile = base\n\
         [profile hosted]\nrole_arn = {role}\ncredential_source = Ec2InstanceMetadata\n"
    );
    let [config, good, bad] = [("config", &profiles[..]), ("good", "good\n"), ("bad", "bad")]
        .map(|(name, text)| write(&scratch, name, text));
    let container = format!("{}/container", service.url);
    let common = [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &service.url[..]),
        ("AWS_EC2_METADATA_DISABLED", "false"),
        ("AWS_ENDPOINT_URL_STS", &service.url),
        ("AWS_CONFIG_FILE", &config),
        ("HTTPS_PROXY", &proxy.url),
    ];
    let open = |variables: &[(&str, &str)]| store.bucket(None, &[&common, variables].concat());
    for (variables, expected) in [
        (vec![], "INSTANCE "),
        (
            vec![
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container[..]),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &good),
            ],
            "CONTAINER ",
        ),
        (vec![("AWS_ROLE_ARN", role), ("AWS_WEB_IDENTITY_TOKEN_FILE", &good)], "WEB"),
        (vec![("AWS_PROFILE", "chained")], "VIABASE"),
        (vec![("AWS_PROFILE", "hosted")], "VIAINSTANCE"),
    ] {
        let bucket = open(&variables);
        let (said, asked) = (get(&bucket), service.requests().len());
        assert!(said.starts_with(expected), "{variables:?}: {said}");
        assert_eq!((get(&bucket), service.requests().len()), (said, asked));
    }
    assert!(store.requests().iter().all(|it| it.contains("x-amz-security-token: t\r\n")));
    let said = get(&open(&[("AWS_ROLE_ARN", role), ("AWS_WEB_IDENTITY_TOKEN_FILE", &bad)]));
    assert!(said.contains("InvalidIdentityToken: Forged."), "{said}");
    assert!(proxy.requests().is_empty());
}

#[test]
fn a_store_with_a_private_ca_is_reached_through_the_proxy() {
    let (scratch, (authority, ca)) = (Scratch::new("s3-proxy"), Authority::create().unwrap());
    let issued =
        authority.issue(&Subject { name: "store".into(), hosts: vec!["127.0.0.1".into()], days: 1 }).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(tls::provider(false))
        .with_safe_default_protocol_versions()
        .unwrap();
    let chain = vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()];
    let config = config
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap());
    // The store speaks no TLS, so only the proxy can answer for it.
    let (proxy, store) = (Mock::tunnelling(Some(config.unwrap().into()), echo), Mock::new(echo));
    let address = format!("s3://b?endpoint={}", store.url.replace("http", "https"));
    let through = |ca: &str| {
        get(&bucket(&address, None, &[KEYS[0], KEYS[1], ("https_proxy", &proxy.url), ("AWS_CA_BUNDLE", ca)]))
    };
    assert_eq!(through(&write(&scratch, "ca.crt", ca.certificate)), "ENV us-east-1");
    let said = through("");
    assert!(said.contains("through the proxy 127.0.0.1") && said.contains("AWS_CA_BUNDLE"), "{said}");
    assert!(through(&write(&scratch, "empty", "")).contains("the CA bundle is unusable"));
    assert!(store.requests().is_empty());
}

/// Each row has the proxy variable, the value of `NO_PROXY`, and whether the request bypasses the proxy.
#[test]
fn a_proxy_is_used_only_for_its_scheme_and_not_for_exempt_hosts() {
    let (proxy, store) = (Mock::new(|_| (403, String::new())), Mock::new(echo));
    for (name, exempt, is_direct) in [
        ("HTTPS_PROXY", "", true),
        ("HTTP_PROXY", "", false),
        ("HTTP_PROXY", "27.0.0.1,example.com", false),
        ("HTTP_PROXY", "example.com, 127.0.0.1", true),
        ("HTTP_PROXY", "0.1", true),
        ("HTTP_PROXY", store.url.trim_start_matches("http://"), true),
        ("http_proxy", "*", true),
    ] {
        let (asked, variables) =
            (proxy.requests().len(), [KEYS[0], KEYS[1], (name, &proxy.url), ("NO_PROXY", exempt)]);
        let said = get(&store.bucket(None, &variables));
        assert_eq!(
            (said == "ENV us-east-1", proxy.requests().len() == asked),
            (is_direct, is_direct),
            "{name} {exempt}: {said}"
        );
    }
}
