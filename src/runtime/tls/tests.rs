//! Tests the client and server sides of TLS, on real sockets and in memory, with certificates from the
//! cluster's CA.

use super::connection::Connection;
use super::records::Session;
use super::*;
use crate::config::{ClientCerts, Tls};
use crate::io::scratch::Scratch;
use crate::io::{Driver, Op, Outcome, Token, Uring, UringOptions};
use crate::meter::{Figures, Metered};
use rustls::SupportedCipherSuite;
use rustls::client::UnbufferedClientConnection;
use rustls::crypto::aws_lc_rs::cipher_suite;
use rustls::server::UnbufferedServerConnection;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

/// A temporary directory with a CA, its revocation list, and the certificate `node` for 127.0.0.1.
struct Site {
    scratch: Scratch,
    authority: Authority,
}

impl Site {
    fn new(name: &str) -> Site {
        let (authority, own) = Authority::create().unwrap();
        let site = Site { scratch: Scratch::new(name), authority };
        site.write("ca", &own);
        replace(&site.path("ca.crl"), &site.authority.empty_revocations().unwrap(), 0o644).unwrap();
        site.issue("node", &["127.0.0.1"]);
        site
    }
    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }
    fn files(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.path(&format!("{name}.crt")), self.path(&format!("{name}.key")))
    }
    fn write(&self, name: &str, issued: &Issued) -> (PathBuf, PathBuf) {
        let (cert, key) = self.files(name);
        replace(&cert, &issued.certificate, 0o644).and_then(|()| replace(&key, &issued.key, 0o600)).unwrap();
        (cert, key)
    }
    fn issue(&self, name: &str, hosts: &[&str]) -> (PathBuf, PathBuf) {
        self.write(name, &self.authority.issue(&subject(name, hosts)).unwrap())
    }
    fn settings(&self, client_certs: ClientCerts) -> Tls {
        let ((cert_file, key_file), Trust { ca_file, crl_file, .. }) = (self.files("node"), self.trust());
        Tls {
            cert_file,
            key_file,
            ca_file,
            client_ca_file: None,
            crl_file,
            client_certs,
            admin_certs: ClientCerts::Off,
        }
    }
    fn trust(&self) -> Trust {
        Trust { ca_file: Some(self.path("ca.crt")), crl_file: Some(self.path("ca.crl")), ..Trust::default() }
    }
}

fn subject(name: &str, hosts: &[&str]) -> Subject {
    Subject { name: name.into(), hosts: hosts.iter().map(|host| host.to_string()).collect(), days: 1 }
}

/// Runs `client` against a server that sends the name in the client's certificate and a line feed, and then echoes.
fn with_echo<T: Send>(credentials: &Credentials, client: impl FnOnce(&str) -> T + Send) -> (T, Layer) {
    let (mut ring, mut layer) =
        (Uring::new(UringOptions::from_environment()).unwrap(), Layer::server(credentials.clone(), 4));
    let mut driver = layer.over(&mut ring);
    let listener = driver.listen("127.0.0.1:0").unwrap();
    let address = driver.local_address(listener).unwrap();
    driver.submit(Op::Accept { listener }, Token { agent: 0, value: u64::MAX });
    let result = std::thread::scope(|scope| {
        let (client, mut completions) = (scope.spawn(|| client(&address)), Vec::new());
        // For each socket: the bytes left to send, and the number of outstanding operations (a send and a
        // receive at most).
        let mut sockets = std::collections::BTreeMap::<u32, (Vec<u8>, usize)>::new();
        while !client.is_finished() {
            driver.park(Some(driver.now().after(Duration::from_millis(5))));
            driver.reap(&mut completions);
            for completion in completions.drain(..) {
                let mut fd = crate::io::Fd(completion.token.value as u32);
                let token = |fd: crate::io::Fd| Token { agent: 0, value: fd.0.into() };
                match completion.outcome {
                    Outcome::Accepted(new) => {
                        fd = new;
                        sockets.insert(
                            fd.0,
                            (format!("{}\n", driver.peer_name(fd).unwrap_or_default()).into(), 0),
                        );
                    }
                    // Stopping after every receive exercises the back-pressure.
                    Outcome::Received { buffer, len } => {
                        sockets.entry(fd.0).and_modify(|(out, _)| out.extend(driver.received(buffer, len)));
                        driver.recycle(buffer);
                        driver.submit(Op::StopReceive { fd }, token(fd));
                    }
                    Outcome::Sent { .. } | Outcome::Closed { stopped: true } => {
                        _ = sockets.entry(fd.0).and_modify(|(_, busy)| *busy -= 1);
                    }
                    _ => sockets
                        .remove(&fd.0)
                        .into_iter()
                        .for_each(|_| driver.submit(Op::Close { fd }, token(fd))),
                }
                if let Some((out, busy @ 0)) = sockets.get_mut(&fd.0) {
                    *busy = 1;
                    let parts = vec![bytes::Bytes::from(std::mem::take(out))];
                    driver.submit(
                        if parts[0].is_empty() { Op::Receive { fd } } else { Op::Send { fd, parts } },
                        token(fd),
                    );
                }
            }
        }
        client.join().unwrap()
    });
    (result, layer)
}

fn dial(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

/// Connects to the echo server, and returns the name under which it knows this client.
fn greeting(address: &str, trust: &Trust) -> Result<String, String> {
    let mut line = String::new();
    let stream = Connector::new(trust).unwrap().connect(address, dial(address));
    stream
        .and_then(|stream| io::BufRead::read_line(&mut io::BufReader::new(stream), &mut line))
        .map_err(|error| error.to_string())?;
    Ok(line.trim_end().into())
}

#[test]
fn bytes_arrive_whole_and_in_order_through_back_pressure() {
    let site = Site::new("tls-echo");
    let credentials = Credentials::load(&site.settings(ClientCerts::Off), false).unwrap();
    with_echo(&credentials, |address| {
        let mut stream = Connector::new(&site.trust()).unwrap().connect(address, dial(address)).unwrap();
        stream.read_exact(&mut [0]).unwrap();
        for len in [1, 100, 16_384, 16_385, 60_000, 3] {
            let (sent, mut echoed): (Vec<u8>, _) =
                ((0..len).map(|at| (at % 251) as u8).collect(), vec![0; len]);
            stream.write_all(&sent).unwrap();
            stream.read_exact(&mut echoed).unwrap();
            assert!(sent == echoed, "{len} bytes");
            stream.conn.refresh_traffic_keys().unwrap();
        }
        stream.conn.send_close_notify();
        stream.flush().unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the server ends with close_notify");
    });
}

#[test]
fn only_a_valid_certificate_of_the_ca_names_a_client() {
    let (site, other) = (Site::new("tls-clients"), Site::new("tls-foreign"));
    let presenting = |identity| Trust { identity: Some(identity), ..site.trust() };
    let (alice, bob) = (site.issue("alice", &[]), site.issue("bob", &[]));
    let credentials = Credentials::load(&site.settings(ClientCerts::Required), false).unwrap();
    with_echo(&credentials, |address| {
        assert_eq!(greeting(address, &presenting(alice.clone())).as_deref(), Ok("alice"));
        assert!(greeting(address, &site.trust()).is_err());
        assert!(greeting(address, &presenting(other.issue("alice", &[]))).is_err());
        assert!(greeting(address, &other.trust()).unwrap_err().contains("--cacert"));
        let reopened = Authority::open(&site.path("ca.crt"), &site.path("ca.key")).unwrap();
        for cert in [&alice.0, &site.issue("carol", &[]).0] {
            reopened.revoke(&Certificate::read(cert).unwrap(), &site.path("ca.crl")).unwrap();
        }
        assert_eq!(credentials.reload(), Ok(true));
        assert!(greeting(address, &presenting(alice)).is_err());
        assert_eq!(greeting(address, &presenting(bob)).as_deref(), Ok("bob"));
        site.issue("node", &[]);
        assert_eq!(credentials.reload(), Ok(true));
        assert!(
            greeting(address, &presenting(site.files("bob"))).is_err(),
            "a client's certificate cannot serve"
        );
    });
}

#[test]
fn a_post_quantum_side_accepts_no_classical_key_exchange() {
    let site = Site::new("tls-hybrid");
    let classical = || {
        let mut provider = rustls::crypto::CryptoProvider::clone(&provider(false));
        provider.kx_groups.remove(0);
        Arc::new(provider)
    };
    for post_quantum in [false, true] {
        let credentials = Credentials::load(&site.settings(ClientCerts::Off), post_quantum).unwrap();
        with_echo(&credentials, |address| {
            let stream = Connector::new(&site.trust()).unwrap().connect(address, dial(address)).unwrap();
            assert_eq!(
                stream.conn.negotiated_key_exchange_group().unwrap().name(),
                rustls::NamedGroup::X25519MLKEM768
            );
            for version in versions(false) {
                let config = rustls::ClientConfig::builder_with_provider(classical())
                    .with_protocol_versions(&[version])
                    .unwrap();
                let config =
                    config.with_webpki_verifier(site.trust().verifier().unwrap()).with_no_client_auth();
                let mut session =
                    rustls::ClientConnection::new(config.into(), "127.0.0.1".try_into().unwrap()).unwrap();
                assert_eq!(session.complete_io(&mut dial(address)).is_err(), post_quantum, "{version:?}");
            }
        });
        let (cert, key) = site.files("node");
        let server = rustls::ServerConfig::builder_with_provider(classical())
            .with_safe_default_protocol_versions()
            .unwrap();
        let server = server
            .with_no_client_auth()
            .with_single_cert(certificates(&cert).unwrap(), files::keys(&key).unwrap().remove(0));
        let mut server = rustls::ServerConnection::new(server.unwrap().into()).unwrap();
        let (near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
        let served = std::thread::spawn(move || server.complete_io(&mut far).is_ok());
        let connected =
            Connector::new(&Trust { post_quantum, ..site.trust() }).unwrap().connect("127.0.0.1:1", near);
        assert_eq!((connected.is_ok(), served.join().unwrap()), (!post_quantum, !post_quantum));
    }
}

#[test]
fn half_finished_handshakes_are_displaced_and_plaintext_is_told_why() {
    let site = Site::new("tls-crowd");
    let credentials = Credentials::load(&site.settings(ClientCerts::Off), false).unwrap();
    let ((), layer) = with_echo(&credentials, |address| {
        let mut crowd: Vec<TcpStream> = (0..20).map(|_| dial(address)).collect();
        crowd
            .iter_mut()
            .step_by(2)
            .for_each(|stream| drop(stream.write_all(&[HANDSHAKE_RECORD, 3, 1, 0, 200, 1])));
        assert_eq!(greeting(address, &site.trust()).as_deref(), Ok(""));
        let (mut plain, mut answer) = (dial(address), String::new());
        plain.write_all(b"PING\r\n").unwrap();
        plain.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("-ERR this port requires TLS"), "{answer}");
    });
    let mut figures = Figures::new(&[]);
    layer.report(&mut figures);
    assert!(figures.total("quorate_tls_handshakes", &[]) <= 4.0);
    assert!(0.0 < figures.total("quorate_tls_handshakes_total", &[("outcome", "evicted")]));
}

#[test]
fn a_renewal_can_be_interrupted_and_takes_only_a_certificate_for_its_key_and_hosts() {
    let (site, other) = (Site::new("tls-renew"), Site::new("tls-renew-foreign"));
    let settings = site.settings(ClientCerts::Off);
    let first = Credentials::load(&settings, false).unwrap();
    let (old, own) = (first.certificate(), subject("node", &["127.0.0.1"]));
    let (abandoned, public) = (first.begin_renewal().unwrap(), first.begin_renewal().unwrap());
    let restarted = Credentials::load(&settings, false).unwrap();
    assert_eq!(restarted.certificate(), old);
    for wrong in [
        other.authority.certify(&own, &public).unwrap(),
        site.authority.certify(&subject("node", &["elsewhere"]), &public).unwrap(),
        site.authority.certify(&own, &abandoned).unwrap(),
        String::new(),
    ] {
        assert!(restarted.finish_renewal(&wrong).unwrap_err().0.contains("was refused"));
    }
    restarted.finish_renewal(&site.authority.certify(&own, &public).unwrap()).unwrap();
    assert_ne!(restarted.certificate().public_key, old.public_key);
    assert_eq!(files::keys(&settings.key_file).unwrap().len(), 1);
    assert_eq!((first.reload(), first.reload()), (Ok(true), Ok(false)));
}

#[test]
fn files_are_read_as_people_write_them_and_a_bad_one_leaves_the_old_in_use() {
    let site = Site::new("tls-files");
    let settings = site.settings(ClientCerts::Off);
    let credentials = Credentials::load(&settings, false).unwrap();
    let read = |path: &PathBuf| std::fs::read_to_string(path).unwrap();
    let (cert, key, before) =
        (read(&settings.cert_file), read(&settings.key_file), credentials.certificate());
    for (text, cause) in [
        (read(&site.path("ca.key")), "does not belong to"),
        (cert.clone(), "no -----BEGIN PRIVATE KEY"),
        (key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"), "has a passphrase"),
        (key[..60].to_string(), "is cut off"),
    ] {
        std::fs::write(&settings.key_file, text).unwrap();
        let error = credentials.reload().unwrap_err().0;
        assert!(error.contains(cause) && error.contains("node.key"), "{error}");
        assert_eq!(credentials.certificate(), before);
    }
    let both = format!("Bag Attributes\n{key}\nsubject=node\n{cert}");
    for text in [
        format!("\u{feff}{}", both.replace('\n', "\r\n")),
        both.replace('\n', " \n    "),
        both.trim_end().into(),
    ] {
        std::fs::write(&settings.cert_file, text).unwrap();
        let one_file = Tls { key_file: settings.cert_file.clone(), ..settings.clone() };
        assert_eq!(Credentials::load(&one_file, false).unwrap().certificate(), before);
    }
}

static SUITES: [SupportedCipherSuite; 3] = [
    cipher_suite::TLS13_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    cipher_suite::TLS13_AES_128_GCM_SHA256,
];

/// A client and a server without sockets. Records have at most 100 bytes, so handshake messages span several.
/// The client has the unchanged ciphers of rustls.
fn pair(site: &Site, suite: SupportedCipherSuite) -> [Connection; 2] {
    let provider = CryptoProvider { cipher_suites: vec![suite], ..aws_lc_rs::default_provider() };
    let client = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[suite.version()]);
    let mut client =
        client.unwrap().with_webpki_verifier(site.trust().verifier().unwrap()).with_no_client_auth();
    let credentials = Credentials::load(&site.settings(ClientCerts::Off), false).unwrap();
    let mut server = rustls::ServerConfig::clone(&credentials.for_clients());
    (client.max_fragment_size, server.max_fragment_size) = (Some(100), Some(100));
    let client = UnbufferedClientConnection::new(client.into(), "127.0.0.1".try_into().unwrap()).unwrap();
    [Session::Client(client), Session::Server(UnbufferedServerConnection::new(server.into()).unwrap())]
        .map(|session| Connection::new(crate::io::Fd(0), Token { agent: 0, value: 0 }, session))
}

/// Delivers the pending bytes in both directions, in chunks of `step` bytes.
fn exchange(connections: &mut [Connection; 2], step: usize, mut change: impl FnMut(&mut u8)) {
    for from in [0, 1].repeat(3) {
        let mut bytes = std::mem::take(&mut connections[from].records.ciphertext);
        bytes.iter_mut().for_each(&mut change);
        bytes.chunks(step).for_each(|piece| connections[1 - from].decrypt(piece));
    }
}

#[test]
fn records_may_be_cut_anywhere_and_a_client_that_has_closed_gets_its_replies() {
    let site = Site::new("tls-cuts");
    let parts = [3, 0, 500, 70_000, 7].map(|len| bytes::Bytes::from_iter((0..len).map(|at| at as u8)));
    for suite in SUITES {
        for step in [1, 7, 150, 4096, usize::MAX] {
            let mut connections = pair(&site, suite);
            exchange(&mut connections, step, |_| ());
            let [client, server] = &mut connections;
            assert_eq!(client.encrypt(&parts).unwrap(), 70_510);
            client.notify_close();
            server.decrypt(client.records.ciphertext.drain(..9).as_slice());
            server.encrypt(&parts[..1]).unwrap();
            exchange(&mut connections, step, |_| ());
            connections[1].encrypt(&parts[1..]).unwrap();
            connections[1].notify_close();
            exchange(&mut connections, step, |_| ());
            for connection in connections {
                assert!(connection.records.plaintext == parts.concat(), "{suite:?} in steps of {step}");
                assert!(matches!(connection.end, Some(Ok(()))));
            }
        }
    }
}

#[test]
fn a_changed_byte_causes_no_panic_and_no_wrong_plaintext() {
    let site = Site::new("tls-changed");
    for &suite in &SUITES[..2] {
        let mut alerts = 0;
        for target in (0..4500).step_by(3) {
            let (mut connections, mut at) = (pair(&site, suite), 0..);
            for _ in 0..2 {
                exchange(&mut connections, 1 + target % 300, |byte| {
                    *byte ^= u8::from(at.next() == Some(target)) << (target % 8);
                });
                connections.iter_mut().for_each(|connection| drop(connection.encrypt(&["PING".into()])));
            }
            for mut connection in connections {
                assert!(matches!(&connection.records.plaintext[..], b"" | b"PING"), "byte {target}");
                connection.notify_close();
                alerts += usize::from(format!("{:?}", connection.end).contains("AlertReceived"));
            }
        }
        assert!(0 < alerts, "the other side learns of an error");
    }
}

#[test]
fn a_handshake_message_in_tiny_records_takes_bounded_memory() {
    let [_, mut server] = pair(&Site::new("tls-endless"), SUITES[0]);
    server.decrypt(&[HANDSHAKE_RECORD, 3, 1, 0, 4, 1, 0, 0xff, 0]);
    (0..11_000).for_each(|_| server.decrypt(&[HANDSHAKE_RECORD, 3, 1, 0, 1, 0]));
    assert!(server.end.unwrap().unwrap_err().to_string().contains("exceeds 64 KiB"));
}

#[test]
fn a_record_that_is_too_short_for_its_tag_ends_the_connection() {
    let site = Site::new("tls-short");
    for length in [0, 1, 15, 16, 17] {
        let mut connections = pair(&site, SUITES[0]);
        exchange(&mut connections, usize::MAX, |_| ());
        assert!(connections[1].end.is_none());
        connections[1].decrypt(&[vec![0x17, 3, 3, 0, length], vec![0; length.into()]].concat());
        assert!(matches!(connections[1].end, Some(Err(_))), "{length} bytes");
    }
}
