//! The standard async traits on a node's types: `Stream`, `AsyncRead` and `AsyncWrite`.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::Pin;

use futures_lite::future::{poll_once, zip};
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt, io};
use quorate_runtime::{ClusterEvent, ClusterNetworkManager, IncomingStream, OutgoingStream};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{TestCluster, members, with_timeout};
use quorate_tests::pair::{A, B};
use quorate_tokio::{MessagePriority, TokioRuntime};
use tempfile::TempDir;

const MEGABYTE: usize = 1 << 20;

/// Two members of a cluster, which know each other's addresses.
struct Members {
    a: ClusterNetworkManager<TokioRuntime>,
    b: ClusterNetworkManager<SmolRuntime>,
    _directory: TempDir,
}

impl Members {
    async fn new() -> Members {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let a = test_cluster.started::<TokioRuntime>(1, 1).await;
        let b = test_cluster.started::<SmolRuntime>(2, 1).await;
        let joined = b.join_cluster(vec![a.local_addr().expect("it listens")]);
        let joined = with_timeout(&SmolRuntime::default(), "join", joined).await;
        joined.expect("a member answered");
        members(&a, 2).await;
        members(&b, 2).await;
        let _directory = directory;
        Members { a, b, _directory }
    }

    /// Both ends of a stream from `a` to `b`.
    async fn stream(&self) -> (OutgoingStream, IncomingStream) {
        let opened = self.a.open_stream(B, None, MessagePriority::Low).await;
        let messages = self.b.messages();
        let stream = with_timeout(&SmolRuntime::default(), "stream", messages.next_stream()).await;
        (opened.expect("open"), stream.expect("it runs"))
    }

    async fn end(self) {
        self.a.shutdown().await;
        self.b.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_bidirectional_carries_a_megabyte_both_ways() {
    let members = Members::new().await;
    let (at_a, at_b) = (members.a.messages(), members.b.messages());
    // The host of `b` sends back what it gets.
    let echo = async {
        let from = at_b.next_stream().await.expect("it runs");
        let to = members.b.open_stream(A, None, from.priority).await;
        let mut to = to.expect("open");
        let copied = io::copy(from, &mut to).await.expect("complete");
        to.close().await.expect("it ends");
        copied
    };
    let (client, mut server) = tokio::io::duplex(1000);
    let proxy = async {
        let to = members.a.open_stream(B, None, MessagePriority::Low).await;
        let from = at_a.next_stream().await.expect("it runs");
        let mut both = tokio::io::join(from, to.expect("open"));
        let copied = tokio::io::copy_bidirectional(&mut server, &mut both).await;
        copied.expect("complete")
    };
    let sent: Vec<u8> = (0..MEGABYTE).map(|at| (at % 251) as u8).collect();
    let ask = async {
        let (mut read, mut write) = tokio::io::split(client);
        let write = async {
            tokio::io::copy(&mut &sent[..], &mut write).await?;
            tokio::io::AsyncWriteExt::shutdown(&mut write).await
        };
        let mut received = Vec::new();
        let (written, read) = zip(write, tokio::io::copy(&mut read, &mut received)).await;
        written.expect("all");
        read.expect("all");
        received
    };
    let all = zip(zip(echo, proxy), ask);
    let ((echoed, copied), received) =
        with_timeout(&TokioRuntime::default(), "the copies", all).await;
    let len = MEGABYTE as u64;
    assert_eq!((echoed, copied), (len, (len, len)));
    assert!(received == sent);
    members.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_that_ends_early_is_an_io_error() {
    let members = Members::new().await;

    let (mut to, mut from) = members.stream().await;
    to.write_all(b"head, body").await.expect("room");
    let mut head = [0; 6];
    from.read_exact(&mut head).await.expect("they are here");
    let body = from.next().await.expect("the rest").expect("the rest");
    assert_eq!((&head, &*body), (b"head, ", &b"body"[..]));
    drop(to);
    let given_up = from.read(&mut head).await.expect_err("it is incomplete");
    assert_eq!(given_up.kind(), ErrorKind::ConnectionReset);
    let again = from.read(&mut head).await.expect_err("it stays incomplete");
    assert_eq!(again.kind(), ErrorKind::ConnectionReset);

    let (mut to, mut from) = members.stream().await;
    to.write_all(b"head, body").await.expect("room");
    let refuse = async {
        from.read_exact(&mut head).await.expect("they are here");
        drop(from);
    };
    let (finished, ()) = zip(to.finish(), refuse).await;
    finished.expect_err("the body was not read");

    let (mut to, from) = members.stream().await;
    drop(from);
    let refused = async {
        loop {
            if let Err(error) = to.write(&[7; 1000]).await {
                return error.kind();
            }
        }
    };
    let refused = with_timeout(&TokioRuntime::default(), "a refusal", refused).await;
    assert_eq!(refused, ErrorKind::BrokenPipe);

    let (mut to, mut from) = members.stream().await;
    to.write_all(b"all").await.expect("room");
    to.close().await.expect("closing needs no reader");
    let after = to.write(b"more").await.expect_err("it has ended");
    assert_eq!(after.kind(), ErrorKind::BrokenPipe);
    let mut all = Vec::new();
    let (finished, read) = zip(to.finish(), from.read_to_end(&mut all)).await;
    assert_eq!((finished, read.expect("complete")), (Ok(()), 3));
    members.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_events_are_streams() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let node = builder.build().await.expect("a node");
    let events = node.subscribe_to_events();
    node.start().await.expect("it starts");

    let (mut idle, mut stream, messages) = (node.messages(), node.messages(), node.messages());
    // A receiver that is no longer polled does not withhold a message from the others.
    assert!(poll_once(StreamExt::next(&mut idle)).await.is_none());
    let (streamed, sent) = zip(StreamExt::next(&mut stream), node.send(A, "one")).await;
    assert_eq!(
        (&*streamed.expect("it runs").payload, sent),
        (&b"one"[..], Ok(()))
    );
    let (called, sent) = zip(messages.next(), node.send(A, "two")).await;
    assert_eq!(
        (&*called.expect("it runs").payload, sent),
        (&b"two"[..], Ok(()))
    );

    let mut leaders = events.filter_map(|event| {
        if let ClusterEvent::LeaderChanged { leader, .. } = event.ok()?.event {
            return leader;
        }
        None
    });
    let leader = with_timeout(&TokioRuntime::default(), "leader", leaders.next()).await;
    assert_eq!(leader, Some(A));

    node.shutdown().await;
    assert_eq!((stream.count().await, leaders.count().await), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_that_drops_a_stream_refuses_only_further_bytes() {
    let members = Members::new().await;
    for more in [&b""[..], b"more"] {
        let (mut to, mut from) = members.stream().await;
        to.write_all(b"all").await.expect("room");
        from.read_exact(&mut [0; 3]).await.expect("they are here");
        drop(from);
        to.write_all(more).await.expect("room");
        let end = with_timeout(&TokioRuntime::default(), "the end", to.finish()).await;
        assert_eq!(end.is_ok(), more.is_empty(), "{end:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokio_read_does_not_zero_all_of_a_large_buffer() {
    let members = Members::new().await;
    let (mut writer, mut reader) = members.stream().await;
    writer.write_all(b"x").await.expect("there is room");
    let mut memory = Box::new_uninit_slice(MEGABYTE);
    let mut buffer = tokio::io::ReadBuf::uninit(&mut memory);
    let read =
        poll_fn(|cx| tokio::io::AsyncRead::poll_read(Pin::new(&mut reader), cx, &mut buffer));
    read.await.expect("a byte");
    assert_eq!(buffer.filled(), b"x");
    assert!(buffer.initialized().len() <= 16 << 10);
    members.end().await;
}
