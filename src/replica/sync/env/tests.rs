//! Tests the control plane's async environment (tasks, channels, timers and HTTP) on both production
//! backends: the executor of `block_on`, and glommio where io_uring is in use.

use super::*;
use futures_lite::AsyncReadExt;
use quorate_runtime::config::Backend;
use quorate_runtime::http::client::Access;
use std::io::{Read, Write};
use std::net::TcpListener;

fn on_both_backends(test: impl AsyncFn()) {
    block_on(test());
    if !Backend::from_environment().is_epoll() {
        glommio::LocalExecutorBuilder::default().io_memory(0).ring_depth(16).make().unwrap().run(test());
    }
}

#[test]
fn tasks_return_values_and_end_when_dropped() {
    on_both_backends(async || {
        assert_eq!(spawn(unblock(|| 7)).await, 7);
        let (sender, receiver) = channel(1);
        let task = spawn(async move { while sender.send(1).await {} });
        assert_eq!(receiver.recv().await, Some(1));
        assert!(!task.is_finished());
        drop(task);
        receiver.try_recv();
        assert_eq!(receiver.recv().await, None);
        assert_eq!(timeout(Duration::from_millis(1), sleep(Duration::MAX)).await, None);
    });
}

#[test]
fn requests_run_concurrently_and_a_body_streams() {
    const BYTES: usize = 3 << 20;
    on_both_backends(async || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::new(
            &listener.local_addr().unwrap().to_string(),
            Duration::from_secs(60),
            &Access::plain(),
        );
        let server = std::thread::spawn(move || {
            // Neither is answered before both have connected.
            for (mut stream, _) in [listener.accept().unwrap(), listener.accept().unwrap()] {
                assert_ne!(stream.read(&mut [0; 1024]).unwrap(), 0);
                stream.write_all(&[&b"HTTP/1.1 200 OK\r\n\r\n"[..], &vec![1; BYTES]].concat()).unwrap();
            }
        });
        let fetch = async |path| {
            let mut body = client.post_streaming(path, b"").await.unwrap();
            (path, body.read_to_end(&mut Vec::new()).await.unwrap())
        };
        assert_eq!(join_all([fetch("/a"), fetch("/b")]).await, [("/a", BYTES), ("/b", BYTES)]);
        server.join().unwrap();
    });
}
