//! A RESP2 client for tests, which shares no code with the product. `call` sends a command once. `ask`,
//! `served` and `ask_until` retry it until they get an acceptable reply.

use super::{Argv, Cluster, TIMEOUT, await_some};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Option<Vec<u8>>),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn ok() -> Reply {
        Reply::Simple("OK".to_string())
    }
    pub fn bulk(text: &str) -> Reply {
        Reply::Bulk(Some(text.as_bytes().to_vec()))
    }
    pub fn bulks(texts: &[&str]) -> Reply {
        Reply::Array(texts.iter().map(|text| Reply::bulk(text)).collect())
    }
    #[track_caller]
    pub fn text(&self) -> String {
        let Reply::Bulk(Some(bytes)) = self else { panic!("not a string: {self:?}") };
        String::from_utf8(bytes.clone()).expect("text")
    }
    /// Flattens a nested reply into strings. Values other than bulk strings appear in their `Debug` form.
    pub fn texts(&self) -> Vec<String> {
        match self {
            Reply::Array(items) => items.iter().flat_map(Reply::texts).collect(),
            Reply::Bulk(Some(bytes)) => vec![String::from_utf8_lossy(bytes).into_owned()],
            other => vec![format!("{other:?}")],
        }
    }
    pub fn is_ok(&self) -> bool {
        *self == Reply::ok()
    }
    pub fn is_error_with(&self, part: &str) -> bool {
        matches!(self, Reply::Error(text) if text.contains(part))
    }
    pub fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Reply::Error(text) if text.starts_with(prefix))
    }
    /// Whether this is a temporary error: there is no leader, the node is behind, or the outcome is unknown.
    pub fn is_temporary_error(&self) -> bool {
        ["INDETERMINATE", "CLUSTERDOWN", "TRYAGAIN"].iter().any(|prefix| self.is_error(prefix))
    }
    /// Whether this reply is final, that is neither a temporary error nor `LOADING`. Other errors count as
    /// served.
    pub fn is_served(&self) -> bool {
        !self.is_temporary_error() && !self.is_error("LOADING")
    }
}

pub(super) trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub(super) fn dial(address: &str, timeout: Duration) -> std::io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(Box::new(stream))
}

pub struct Client {
    pub(super) stream: BufReader<Box<dyn Stream>>,
}

impl Client {
    pub fn connect(address: &str) -> std::io::Result<Client> {
        Ok(Client { stream: BufReader::new(dial(address, TIMEOUT)?) })
    }
    pub fn command(&mut self, argv: &[&str]) -> std::io::Result<Reply> {
        self.send(argv)?;
        self.reply()
    }
    /// Sends a command once.
    #[track_caller]
    pub fn call(&mut self, command: impl Argv) -> Reply {
        self.command(&command.argv()).expect("the node answers")
    }
    /// Repeats a command, which must be safe to repeat, until `is_final` accepts its reply.
    pub fn ask_until(&mut self, command: impl Argv, is_final: impl Fn(&Reply) -> bool) -> Reply {
        let argv = command.argv();
        let what = || format!("the expected reply to {:.200}", argv.join(" "));
        await_some(|| Some(self.call(&argv[..])).filter(&is_final), what)
    }
    /// Repeats a command while it gets a temporary error.
    pub fn ask(&mut self, command: impl Argv) -> Reply {
        self.ask_until(command, |reply| !reply.is_temporary_error())
    }
    /// Repeats a command while it gets a temporary error or `LOADING`.
    pub fn served(&mut self, command: impl Argv) -> Reply {
        self.ask_until(command, Reply::is_served)
    }
    pub fn send(&mut self, argv: &[impl AsRef<[u8]>]) -> std::io::Result<()> {
        let mut out = format!("*{}\r\n", argv.len()).into_bytes();
        for arg in argv.iter().map(AsRef::as_ref) {
            out.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
        }
        self.raw(&out)
    }
    pub fn raw(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }
    pub fn reply(&mut self) -> std::io::Result<Reply> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end();
        let (kind, rest) = line.split_at(1);
        let number = || rest.parse::<i64>().expect("a number");
        Ok(match kind {
            "+" => Reply::Simple(rest.to_string()),
            "-" => Reply::Error(rest.to_string()),
            ":" => Reply::Integer(number()),
            "$" if number() < 0 => Reply::Bulk(None),
            "$" => {
                let mut bytes = vec![0; number() as usize + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bulk(Some(bytes))
            }
            "*" => Reply::Array((0..number()).map(|_| self.reply()).collect::<Result<_, _>>()?),
            other => panic!("reply of kind {other:?} in RESP2"),
        })
    }
}

/// Like the methods of [`Client`], but each attempt has a new connection, which may break.
impl Cluster {
    pub fn ask_until(&self, node: usize, command: impl Argv, is_final: impl Fn(&Reply) -> bool) -> Reply {
        let argv = command.argv();
        let ask = || self.client(node).command(&argv).ok();
        let what = || format!("{:.200}: {:?}\n{}", argv.join(" "), ask(), self.stderr(node));
        await_some(|| ask().filter(&is_final), || format!("node {node} answers {}", what()))
    }
    pub fn ask(&self, node: usize, command: impl Argv) -> Reply {
        self.ask_until(node, command, |reply| !reply.is_temporary_error())
    }
    pub fn served(&self, node: usize, command: impl Argv) -> Reply {
        self.ask_until(node, command, Reply::is_served)
    }
}
