//! The guarantees of messages, requests and streams: on tokio, on smol, and between the two.

use std::assert_matches;
use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_lite::AsyncReadExt;
use futures_lite::future::{or, poll_once, zip};
use quorate_runtime::runtime::{Reader, Runtime};
use quorate_runtime::{
    Config, Error, MessagePriority, NodeId, Restart, RestartMethod, StreamAborted,
};
use quorate_smol::SmolRuntime;
use quorate_tests::broken_link::BrokenLink;
use quorate_tests::cluster::{TIMEOUT, TestCluster, leader, members, with_timeout};
use quorate_tests::pair::{A, B, Pair};
use quorate_tests::proxy::Proxy;
use quorate_tokio::ClusterNetworkManager;
use quorate_tokio::runtime::TokioRuntime;

/// `len` bytes of a repeating pattern.
fn text(len: usize) -> Vec<u8> {
    // Byte by byte, an unoptimized build needs seconds for the longest message.
    let mut text = Vec::from_iter(0..251).repeat(len.div_ceil(251));
    text.truncate(len);
    text
}

async fn messages_arrive_in_order_whatever_their_length<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let batch: Vec<Vec<u8>> = (0..5000).map(|at| text(at % 700)).collect();
    let class = MessagePriority::High;
    let sent = pair.a.send_messages(B, pair.address, &batch, class);
    assert_eq!(with_timeout(&S::default(), "send", sent).await, Ok(()));
    for expected in &batch {
        assert!(pair.next().await == *expected);
    }
    for len in [0, 1, 16_368, 16_369, 1 << 20, (1 << 20) + 1, 20 << 20] {
        assert_eq!(pair.send(MessagePriority::Normal, text(len)).await, Ok(()));
        assert!(pair.next().await == text(len), "{len} bytes");
    }
    let refused = pair
        .send(MessagePriority::Normal, text((64 << 20) + 1))
        .await;
    assert_matches!(refused, Err(Error::TooLarge { .. }));
    let metrics = pair.a.get_all_metrics();
    assert!(metrics.messages_sent > 5000 && metrics.bytes_sent > 21 << 20);
    assert_eq!(
        (metrics.retries, metrics.dropped, metrics.connections),
        (0, 0, 1)
    );
    assert!(metrics.queue_delay[class as usize].count() >= 5000);
    assert!(pair.b.get_all_metrics().messages_received > 5000);
    pair.end().await;
}

async fn replies_wait_for_room<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let connected = pair.send(MessagePriority::Normal, text(1)).await;
    assert_eq!((connected, pair.next().await), (Ok(()), text(1)));
    let ask = || pair.a.request(B, b"?", MessagePriority::Normal, TIMEOUT);
    let answer = async {
        let messages = pair.b.messages();
        let mut asked = Vec::new();
        while asked.len() < 3 {
            asked.push(messages.next().await.expect("it runs"));
        }
        // Two of them fill the queue of their class.
        for incoming in asked {
            let reply = incoming.reply.expect("it is a request");
            reply.send(text(3 << 20)).expect("it waits");
        }
    };
    let all = zip(zip(ask(), ask()), zip(ask(), answer));
    let ((first, second), (third, ())) = with_timeout(&S::default(), "replies", all).await;
    for reply in [first, second, third] {
        assert!(*reply.expect("a reply") == *text(3 << 20));
    }
    pair.end().await;
}

async fn streams_flow_at_their_readers_pace<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let (mut slow, mut quick) = (
        pair.open().await.expect("open"),
        pair.open().await.expect("open"),
    );
    let messages = pair.b.messages();
    let incoming = with_timeout(&T::default(), "stream", messages.next_stream()).await;
    let _unread = incoming.expect("it runs");
    let mut read = with_timeout(&T::default(), "stream", messages.next_stream())
        .await
        .expect("it runs");
    assert_eq!((read.from, read.priority), (A, MessagePriority::Low));
    // The first stream is not read, so its writer blocks. The other stream is not affected.
    let timeout = Duration::from_millis(300);
    let stuck = S::default()
        .within(timeout, slow.write_all(&text(20 << 20)))
        .await;
    assert_eq!(stuck, None);
    let runtime = T::default();
    let (counted, count) = async_channel::bounded(1);
    runtime.spawn(async move {
        let mut bytes = Vec::new();
        while let Some(piece) = read.next().await {
            bytes.extend_from_slice(&piece.expect("complete"));
        }
        counted.send(bytes).await.expect("the test is running");
    });
    let written = async {
        quick.write_all(&text(30 << 20)).await?;
        quick.finish().await
    };
    assert_eq!(with_timeout(&S::default(), "write", written).await, Ok(()));
    let bytes = with_timeout(&T::default(), "read", count.recv()).await;
    assert!(bytes.expect("read to the end") == text(30 << 20));
    pair.end().await;
}

async fn either_side_ends_a_stream_early<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let messages = pair.b.messages();
    let mut given_up = pair.open().await.expect("open");
    given_up.write_all(b"half").await.expect("room");
    let mut incoming = with_timeout(&T::default(), "stream", messages.next_stream())
        .await
        .expect("it runs");
    let half = with_timeout(&T::default(), "half", incoming.next()).await;
    assert_eq!(half.expect("bytes").expect("bytes").to_vec(), b"half");
    drop(given_up);
    let end = with_timeout(&T::default(), "its end", incoming.next()).await;
    assert_matches!(end, Some(Err(StreamAborted { from, .. })) if from == A);
    let mut unwanted = pair.open().await.expect("open");
    let incoming = with_timeout(&T::default(), "stream", messages.next_stream()).await;
    drop(incoming);
    let refused = async {
        loop {
            if let Err(error) = unwanted.write_all(&text(1 << 20)).await {
                return error;
            }
        }
    };
    let refused = with_timeout(&S::default(), "a refusal", refused).await;
    assert_eq!(refused, Error::StreamRefused { target: B });
    // At most 100 streams may be open at a time.
    let mut open = Vec::new();
    let too_many = loop {
        match pair.open().await {
            Ok(stream) => open.push(stream),
            Err(error) => break error,
        }
        assert!(open.len() <= 100);
    };
    assert_eq!(
        too_many,
        Error::TooManyStreams {
            target: B,
            max: 100
        }
    );
    pair.end().await;
}

async fn broken_connection_loses_no_message<S: Runtime, T: Runtime>() {
    let mut pair = Pair::<S, T>::new().await;
    let proxy = Proxy::to(pair.address);
    pair.address = proxy.address();
    // More data than the send window, so that every cut hits data in flight.
    let all: Vec<Vec<u8>> = (0..1000_u32)
        .map(|at| at.to_le_bytes().repeat(5000))
        .collect();
    let class = MessagePriority::Normal;
    let sending = pair.a.send_messages(B, pair.address, &all, class);
    let (mut cuts, mut last) = (0, 0);
    let receiving = async {
        for (at, expected) in all.iter().enumerate() {
            if at >= last + 100 && proxy.cut() > 0 {
                (cuts, last) = (cuts + 1, at);
            }
            assert!(pair.next().await == *expected, "message {at}");
        }
    };
    let (sent, ()) = with_timeout(&S::default(), "all of them", zip(sending, receiving)).await;
    assert_eq!(sent, Ok(()));
    assert!(cuts > 0, "no connection was lost");
    let surplus = pair.b.messages().try_next();
    assert!(surplus.is_none(), "delivered twice");
    assert_eq!(pair.a.get_all_metrics().dropped, 0);
    pair.end().await;
}

async fn send_fails_when_the_receiving_host_does_not_read<S: Runtime, T: Runtime>() {
    // The session also gives up if `B` stalls for three of these intervals.
    let short_retry =
        |config: &mut Config| config.transport.retry_interval = Duration::from_secs(1);
    let pair = Pair::<S, T>::adjusted(short_retry).await;
    let class = MessagePriority::Normal;
    let mut sent = 0;
    let error = loop {
        match pair.send(class, text(1 << 19)).await {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, Error::Backlog { target: B });
    // Further calls fail without waiting. They yield, or a loop around them would stop the node.
    let long = text(1 << 19);
    assert_eq!(poll_once(pair.a.send(B, &long)).await, None);
    assert_eq!(
        poll_once(pair.a.request(B, &long, class, TIMEOUT)).await,
        None
    );
    assert_eq!(pair.a.send(B, &long).await, Err(error));
    for _ in 0..sent {
        assert!(pair.next().await == text(1 << 19));
    }
    assert_eq!(
        pair.send(class, text(1)).await,
        Ok(()),
        "it takes some again"
    );
    assert!(pair.next().await == text(1));
    pair.end().await;
}

async fn short_messages_leave_room_for_a_long_one_until_it_is_cancelled<S: Runtime, T: Runtime>() {
    let small_window = |config: &mut Config| config.transport.credit_bytes = 1 << 20;
    let pair = Pair::<S, T>::adjusted(small_window).await;
    let class = MessagePriority::Normal;
    // The other host reads nothing, so about 150 KB of credit remain.
    for _ in 0..9 {
        assert_eq!(pair.send(class, text(100_000)).await, Ok(()));
    }
    let mut long = Box::pin(pair.send(class, text(200_000)));
    assert_eq!(poll_once(&mut long).await, None);
    let short = || pair.a.try_send_message(B, "short", class);
    assert_eq!(short(), Err(Error::Backlog { target: B }));
    drop(long);
    assert_eq!(short(), Ok(()));
    pair.end().await;
}

async fn request_received_by_a_stopped_host_has_an_unknown_outcome<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let class = MessagePriority::Normal;
    assert_eq!(pair.send(class, text(1)).await, Ok(()));
    pair.next().await;
    let asking = pair.a.request(B, "debit", class, 2 * TIMEOUT);
    let stopping = async {
        let unanswered = pair.b.messages().next().await;
        pair.b.shutdown().await;
        unanswered
    };
    let (answer, taken) = with_timeout(&S::default(), "request", zip(asking, stopping)).await;
    assert!(taken.is_some());
    let error = answer.expect_err("no reply was sent");
    assert!(error.may_have_happened(), "{error}");
    pair.end().await;
}

quorate_tests::on_all_runtime_pairs! {
    request_received_by_a_stopped_host_has_an_unknown_outcome,
    messages_arrive_in_order_whatever_their_length,
    replies_wait_for_room,
    short_messages_leave_room_for_a_long_one_until_it_is_cancelled,
    streams_flow_at_their_readers_pace,
    either_side_ends_a_stream_early,
    broken_connection_loses_no_message,
    send_fails_when_the_receiving_host_does_not_read,
}

#[tokio::test(flavor = "multi_thread")]
async fn request_ends_when_its_node_is_declared_dead() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    // Neither the session nor the request times out within the test.
    let first = test_cluster.node::<TokioRuntime>(1, 1);
    let first = first.configure(|config| config.transport.retry_interval = 2 * TIMEOUT);
    let first = first.build().await.expect("a node");
    first.start().await.expect("it starts");
    let seeds = vec![first.local_addr().expect("it listens")];
    let process = tokio::runtime::Runtime::new().expect("a runtime");
    let second = test_cluster.node::<TokioRuntime>(2, 1);
    let second = process.spawn(async {
        let second = second.build().await.expect("a node");
        second.start().await.expect("it starts");
        second.join_cluster(seeds).await.expect("it joins");
        second
    });
    let second = second.await.expect("no panic");
    members(&first, 2).await;

    let asking = first.request(B, "debit", MessagePriority::Normal, 2 * TIMEOUT);
    let crashing = async {
        let unanswered = second.messages().next().await;
        // Its tasks are dropped, and its sockets closed without a goodbye.
        process.shutdown_background();
        unanswered
    };
    let both = zip(asking, crashing);
    let (answer, _unanswered) = with_timeout(&TokioRuntime::default(), "request", both).await;
    assert_eq!(answer, Err(Error::Disconnected { target: B }));
    first.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_times_out_unsent_is_reported_as_not_delivered() {
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let (class, timeout) = (MessagePriority::Normal, Duration::from_millis(20));
    let (target, address) = (NodeId(9), None);
    let unconnected = pair.a.request(target, "?", class, timeout).await;
    assert_eq!(unconnected, Err(Error::Unreachable { target, address }));

    // The other host reads nothing, so its credit and then the queue run out.
    assert_eq!(pair.send(class, text(1)).await, Ok(()));
    let body = text(64 << 10);
    let until_full = async {
        loop {
            while pair.a.try_send_message(B, &body, class).is_ok() {}
            match pair.a.request(B, &body, class, timeout).await {
                Err(Error::Timeout { .. }) => {}
                other => return other,
            }
        }
    };
    let full = with_timeout(&TokioRuntime::default(), "a full queue", until_full).await;
    assert_eq!(full, Err(Error::Backlog { target: B }));
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_reports_the_outcome_for_each_member() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let first = test_cluster.started::<TokioRuntime>(1, 1).await;
    let seeds = vec![first.local_addr().expect("it listens")];
    let second = test_cluster.started::<SmolRuntime>(2, 1).await;
    let third = test_cluster.started::<TokioRuntime>(3, 1).await;
    let joined = with_timeout(
        &SmolRuntime::default(),
        "join",
        second.join_cluster(seeds.clone()),
    )
    .await;
    joined.expect("a member answered");
    let joined = with_timeout(&TokioRuntime::default(), "join", third.join_cluster(seeds)).await;
    joined.expect("a member answered");
    members(&first, 3).await;
    let outcomes = first.broadcast_message("all hands");
    let outcomes = with_timeout(&TokioRuntime::default(), "broadcast", outcomes).await;
    assert_eq!(outcomes, Ok(vec![(NodeId(2), Ok(())), (NodeId(3), Ok(()))]));
    for messages in [second.messages(), third.messages()] {
        let message = with_timeout(&TokioRuntime::default(), "message", messages.next()).await;
        assert_eq!(message.expect("it runs").payload.to_vec(), b"all hands");
    }
    // One host stops reading: the broadcast ends all the same, and the other host gets all.
    let large = text(1 << 19);
    let messages = second.messages();
    let reading = async {
        loop {
            let message = with_timeout(&SmolRuntime::default(), "message", messages.next()).await;
            assert!(message.expect("it runs").payload.to_vec() == large);
        }
    };
    let sending = async {
        loop {
            let outcomes = first.broadcast_message(&large);
            let outcomes = with_timeout(&TokioRuntime::default(), "broadcast", outcomes).await;
            let [(_, to_second), (_, to_third)] = &outcomes.expect("it runs")[..] else {
                panic!("two members");
            };
            assert_eq!(*to_second, Ok(()));
            if let Err(error) = to_third {
                return error.clone();
            }
        }
    };
    let target = NodeId(3);
    assert_eq!(or(sending, reading).await, Error::Backlog { target });
    for manager in [&first, &third] {
        manager.shutdown().await;
    }
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn message_reaches_a_member_in_spite_of_a_wrong_address() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let seed = test_cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = vec![seed.local_addr().expect("it listens")];
    let nowhere = ([127, 0, 0, 1], 1).into();

    // The other nodes know the target at an address that does not answer yet.
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let known = listener.local_addr().expect("it listens");
    let target = test_cluster.node::<TokioRuntime>(3, 1).advertise(known);
    let target = target.build().await.expect("a node");
    target.start().await.expect("it starts");
    target.join_cluster(seeds.clone()).await.expect("it joins");

    // The sender dials it there, and has no other connection with it.
    let sender = test_cluster.node::<TokioRuntime>(1, 1).advertise(nowhere);
    let sender = sender.configure(|config| config.transport.hello_timeout = TIMEOUT);
    let sender = sender.build().await.expect("a node");
    sender.start().await.expect("it starts");
    sender.join_cluster(seeds).await.expect("it joins");
    members(&sender, 3).await;
    let dialled = tokio::task::spawn_blocking(move || (listener.accept(), listener));
    let dialled = with_timeout(&TokioRuntime::default(), "dial", dialled).await;
    let (_unanswered, listener) = dialled.expect("no panic");

    let _proxy = Proxy::at(listener, target.local_addr().expect("it listens"));
    let sent = sender.send_message(NodeId(3), nowhere, "to n3");
    assert_eq!(
        with_timeout(&TokioRuntime::default(), "send", sent).await,
        Ok(())
    );
    let messages = target.messages();
    let message = with_timeout(&TokioRuntime::default(), "message", messages.next()).await;
    assert_eq!(message.expect("it runs").payload.to_vec(), b"to n3");
    for node in [sender, target, seed] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn host_can_read_how_long_a_request_may_take() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = TestCluster::new(directory.path())
        .started::<TokioRuntime>(1, 1)
        .await;
    let messages = node.messages();
    let asked = node.request(NodeId(1), "", MessagePriority::Normal, TIMEOUT);
    let answered = async {
        let request = messages.next().await.expect("it runs");
        let left = request.deadline.expect("a request").since(node.now());
        let reply = request.reply.expect("a request");
        reply.send(b"").expect("somebody waits");
        left
    };
    let (reply, left) = zip(asked, answered).await;
    assert!(reply.is_ok());
    assert!(!left.is_zero() && left <= TIMEOUT, "{left:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn message_to_the_own_node_waits_for_room() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| config.transport.message_bytes_max = 64 * 1024);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let (address, long) = (node.local_addr().expect("it listens"), text(64 * 1024));
    let (len, max) = (long.len() + 1, long.len());
    assert_eq!(
        node.send(A, text(len)).await,
        Err(Error::TooLarge { len, max })
    );
    let send_at_once = || node.try_send_message(A, &long, MessagePriority::Normal);
    assert_eq!([send_at_once(), send_at_once()], [Ok(()), Ok(())]);
    assert_eq!(send_at_once(), Err(Error::Backlog { target: A }));
    let messages = node.messages();
    // The host reads the first message after the third has found the inbox full.
    let (sent, taken) = zip(node.send_message(A, address, &long), messages.next()).await;
    assert!(sent == Ok(()) && taken.is_some(), "{sent:?}");
    node.shutdown().await;
}

#[tokio::test]
async fn batch_that_fills_the_own_inbox_before_the_start_may_have_happened() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| config.transport.message_bytes_max = 64 * 1024);
    let node = builder.build().await.expect("a node");
    let batch = [(); 3].map(|()| text(64 * 1024));
    let sent = node.send_messages(A, None, &batch, MessagePriority::Normal);
    assert_eq!(sent.await, Err(Error::Disconnected { target: A }));
}

#[tokio::test]
async fn send_is_not_blocked_by_thousands_of_unpolled_sends() {
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let connected = pair.send(MessagePriority::Normal, text(1)).await;
    assert_eq!((connected, pair.next().await), (Ok(()), text(1)));
    let (long, mut forgotten) = (text(64 << 10), Vec::new());
    for _ in 0..10_000 {
        let mut send = Box::pin(pair.a.send_message(B, pair.address, &long));
        assert_eq!(poll_once(&mut send).await, None);
        forgotten.push(send);
    }
    let last = pair.send(MessagePriority::Normal, text(2));
    let read = async { while pair.next().await != text(2) {} };
    assert_eq!(zip(last, read).await.0, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_sends_share_one_dial_and_its_result() {
    let runtime = TokioRuntime::default();
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it listens");
    // Starts sends while the peer does not answer, and drops the one that has started the dial.
    let start = async |count| {
        let mut sends = Vec::new();
        for _ in 0..=count {
            let mut send = Box::pin(pair.a.send_message(B, address, "hello"));
            assert_eq!(poll_once(&mut send).await, None);
            sends.push(send);
        }
        sends.split_off(1)
    };

    let sends = start(1000).await;
    let accepted = with_timeout(&runtime, "dial", listener.accept()).await;
    drop(accepted.expect("a connection"));
    let unreachable = Err(Error::Unreachable {
        target: B,
        address: Some(address),
    });
    for send in sends {
        assert_eq!(with_timeout(&runtime, "send", send).await, unreachable);
    }
    let listener = listener.into_std().expect("a listener");
    let second = listener.accept().map_err(|error| error.kind());
    assert_eq!(second.err(), Some(ErrorKind::WouldBlock));

    // Later sends dial again.
    let sends = start(10).await;
    listener.set_nonblocking(false).expect("a listener");
    let _proxy = Proxy::at(listener, pair.address);
    for send in sends {
        assert_eq!(with_timeout(&runtime, "send", send).await, Ok(()));
    }
    pair.end().await;
}

/// Only `A` runs on tokio, so all tasks there are its own.
#[tokio::test]
async fn node_that_stays_away_is_forgotten_and_can_return() {
    type Dialer = BrokenLink<SmolRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let a = test_cluster.node::<TokioRuntime>(1, 1).configure(|config| {
        config.transport.retry_interval = Duration::from_millis(10);
    });
    let b = test_cluster.node::<Dialer>(2, 1);
    let b = b.advertise(([127, 0, 0, 1], 1).into());
    let (a, b) = zip(a.build(), b.build()).await;
    let (a, b) = (a.expect("a node"), b.expect("a node"));
    assert!(a.start().await.is_ok() && b.start().await.is_ok());
    leader(&a).await;
    let metrics = tokio::runtime::Handle::current().metrics();
    let tasks = metrics.num_alive_tasks();
    let address = a.local_addr().expect("it listens");
    let proxy = Proxy::to(address);
    assert_eq!(b.send_message(A, proxy.address(), "first").await, Ok(()));
    let messages = a.messages();
    let next = async || messages.next().await.expect("it runs").payload.to_vec();
    assert_eq!(next().await, b"first");

    let _cut = Dialer::cut(address);
    let _cut = Dialer::cut(proxy.address());
    assert!(proxy.cut() > 0);
    let forgotten = async {
        while metrics.num_alive_tasks() > tasks {
            runtime.sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(&runtime, "the end of the tasks for B", forgotten).await;
    assert_eq!(a.get_all_metrics().messages_received, 1);

    // B still has the old session. A send fails if B queues it before it learns of the new one.
    let proxy = Proxy::to(address);
    if let Err(error) = b.send_message(A, proxy.address(), "second").await {
        assert!(!error.may_have_happened(), "{error}");
        assert_eq!(b.send_message(A, proxy.address(), "second").await, Ok(()));
    }
    assert_eq!(next().await, b"second");
    assert_eq!(a.get_all_metrics().messages_received, 2);
    zip(a.shutdown(), b.shutdown()).await;
}

/// Starts the node `B` on a runtime with one thread, which [`pause`] can block.
async fn pausable(test_cluster: &TestCluster) -> (tokio::runtime::Runtime, ClusterNetworkManager) {
    let mut process = tokio::runtime::Builder::new_multi_thread();
    let process = process.worker_threads(1).enable_all().build();
    let process = process.expect("a runtime");
    let builder = test_cluster.node::<TokioRuntime>(2, 1);
    let builder = builder.restart_by(RestartMethod::Hook(Arc::new(|| {})));
    let node = process.spawn(async {
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        node
    });
    let node = node.await.expect("no panic");
    (process, node)
}

/// Blocks the only thread of a runtime until the result is dropped.
async fn pause(process: &tokio::runtime::Runtime) -> std::sync::mpsc::Sender<()> {
    let (resume, resumed) = std::sync::mpsc::channel();
    let (blocks, is_blocked) = tokio::sync::oneshot::channel();
    process.spawn(async move {
        blocks.send(()).expect("the test waits");
        let _dropped = resumed.recv();
    });
    is_blocked.await.expect("the task runs");
    resume
}

/// Starts `A` and its [`pausable`] member `B`. `A` does not give up on `B` within a test.
async fn with_pausable_member(
    test_cluster: &TestCluster,
) -> (
    ClusterNetworkManager,
    tokio::runtime::Runtime,
    ClusterNetworkManager,
) {
    let first = test_cluster.node::<TokioRuntime>(1, 1).configure(|config| {
        config.voter_management.target = 0;
        config.membership.suspicion_permille = 100_000;
        config.transport.idle_timeout = TIMEOUT * 2;
        config.transport.retry_interval = TIMEOUT;
    });
    let first = first.build().await.expect("a node");
    first.start().await.expect("it starts");
    let (process, second) = pausable(test_cluster).await;
    let seeds = vec![first.local_addr().expect("it listens")];
    second.join_cluster(seeds).await.expect("it joins");
    members(&first, 2).await;
    (first, process, second)
}

#[tokio::test(flavor = "multi_thread")]
async fn suspected_member_is_part_of_a_broadcast_and_of_a_rolling_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let (first, process, _second) = with_pausable_member(&test_cluster).await;
    let paused = pause(&process).await;
    members(&first, 1).await;

    let mut broadcast = pin!(first.broadcast_message("all hands"));
    let early = runtime
        .within(Duration::from_millis(10), &mut broadcast)
        .await;
    let restart = Restart {
        nodes: Some(vec![B]),
        ..Restart::default()
    };
    let plan = first.rolling_restart(restart).await;
    assert_eq!((early, plan.as_ref().err()), (None, None));
    let cancelled = first.cancel_restart(plan.expect("it has begun")).await;
    cancelled.expect("it waits for the node");
    drop(paused);
    let outcomes = with_timeout(&runtime, "broadcast", broadcast).await;
    assert_eq!(outcomes, Ok(vec![(B, Ok(()))]));
    process.shutdown_background();
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_stops_waiting_for_a_member_that_is_declared_dead() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    // The session does not time out within the test.
    let first = test_cluster.node::<TokioRuntime>(1, 1);
    let first = first.configure(|config| config.transport.retry_interval = 2 * TIMEOUT);
    let first = first.build().await.expect("a node");
    first.start().await.expect("it starts");
    let (process, second) = pausable(&test_cluster).await;
    let seeds = Vec::from_iter(first.local_addr());
    second.join_cluster(seeds).await.expect("it joins");
    members(&first, 2).await;
    let paused = pause(&process).await;
    let outcomes = runtime.within(TIMEOUT, first.broadcast_message("all hands"));
    let outcomes = outcomes.await;
    drop(paused);
    process.shutdown_background();
    let disconnected = Err(Error::Disconnected { target: B });
    assert_eq!(outcomes, Some(Ok(vec![(B, disconnected)])));
}

#[tokio::test]
async fn broadcast_to_a_silent_member_leaves_no_task_and_keeps_no_dropped_node_running() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let (first, process, _second) = with_pausable_member(&test_cluster).await;
    let paused = pause(&process).await;

    let metrics = tokio::runtime::Handle::current().metrics();
    let before = metrics.num_alive_tasks();
    for _ in 0..50 {
        let broadcast = first.broadcast_message("all hands");
        let early = runtime.within(Duration::from_millis(1), broadcast).await;
        assert_eq!(early, None);
    }
    let leaked = metrics.num_alive_tasks().saturating_sub(before);
    let mut events = first.subscribe_to_events();
    drop(first);
    let ended = async { while events.next().await.is_some() {} };
    let ended = runtime.within(Duration::from_secs(10), ended).await;
    drop(paused);
    process.shutdown_background();
    assert!(ended.is_some() && leaked < 10, "{ended:?}, {leaked} tasks");
}

#[tokio::test]
async fn smol_reader_yields_although_its_socket_always_has_data() {
    let runtime = SmolRuntime::default();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it listens");
    let stream = runtime.connect(address).await.expect("connected");
    let (mut peer, _) = listener.accept().expect("connected");
    peer.write_all(&[0; 1000]).expect("room");
    while stream.peek(&mut [0; 1000]).await.expect("data") < 1000 {}
    let (mut reader, _writer) = runtime.split(stream);
    let mut reads = 0;
    while poll_once(Reader::read(&mut reader, &mut [0]))
        .await
        .is_some()
    {
        reads += 1;
    }
    assert!((1..1000).contains(&reads), "{reads}");
}

#[tokio::test]
async fn batch_with_a_message_that_is_too_long_for_the_peer_is_not_sent() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (class, len, max) = (MessagePriority::Normal, 3 << 20, 2 << 20);
    let a = test_cluster.started::<TokioRuntime>(1, 1).await;
    let b = test_cluster.node::<TokioRuntime>(2, 1);
    let b = b.configure(move |config| config.transport.message_bytes_max = max);
    let b = b.build().await.expect("a node");
    b.start().await.expect("it starts");
    let (address, batch) = (b.local_addr().expect("it listens"), [text(1), text(len)]);
    let sent = a.send_messages(B, address, &batch, class).await;
    assert_eq!(sent, Err(Error::TooLarge { len, max }));
}

#[tokio::test]
async fn request_to_the_own_node_has_the_same_limit_as_others() {
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let (class, len, max) = (MessagePriority::Normal, (1 << 20) + 1, 1 << 20);
    assert_eq!(pair.send(class, text(1)).await, Ok(()));
    for target in [A, B] {
        let asked = (pair.a).request(target, text(len), class, Duration::from_secs(5));
        assert_eq!(asked.await, Err(Error::TooLarge { len, max }));
        let sent = pair.a.try_send_message(target, text(len), class);
        assert_eq!(sent, Err(Error::TooLarge { len, max }));
    }
    pair.end().await;
}

#[tokio::test]
async fn batch_with_a_message_that_is_too_long_is_not_sent() {
    let limit = |config: &mut Config| config.transport.message_bytes_max = 2 << 20;
    let pair = Pair::<TokioRuntime, TokioRuntime>::adjusted(limit).await;
    let (class, len, max) = (MessagePriority::Normal, 3 << 20, 2 << 20);
    let batch = [text(1), text(len)];
    let sent = pair.a.send_messages(B, pair.address, &batch, class).await;
    assert_eq!(sent, Err(Error::TooLarge { len, max }));
    assert_eq!(pair.send(class, text(2)).await, Ok(()));
    assert!(pair.next().await == text(2));
    pair.end().await;
}

#[tokio::test]
async fn calls_that_a_host_may_repeat_in_a_loop_let_the_node_run() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<SmolRuntime>(1, 3).await;
    assert_eq!(node.has_quorum().await, Ok(false));
    let class = MessagePriority::Normal;
    assert!(poll_once(node.has_quorum()).await.is_none());
    node.serve_tables(None, &["other"]).await.expect("it runs");
    let sql = "SELECT * FROM t";
    assert!(node.route_query(sql, class).await.is_err());
    let routed = node.route_query(sql, class);
    assert!(poll_once(routed).await.is_none());
    let asked = node.request(B, "?", class, Duration::ZERO);
    assert!(poll_once(asked).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_send_on_a_stopped_node_reports_the_stop() {
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let class = MessagePriority::Normal;
    assert_eq!(pair.send(class, text(1)).await, Ok(()));
    let (waiting, ()) = tokio::join!(pair.a.send(NodeId(9), "?"), pair.a.shutdown());
    assert_eq!(waiting, Err(Error::Stopped));
    for target in [A, B] {
        let errors = [
            pair.a.send(target, "?").await.err(),
            pair.a.try_send_message(target, "?", class).err(),
            pair.a.request(target, "?", class, TIMEOUT).await.err(),
        ];
        assert_eq!(errors, [const { Some(Error::Stopped) }; 3], "{target}");
    }
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsent_message_is_reported_as_not_delivered() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let first = test_cluster.started::<TokioRuntime>(1, 1).await;
    let (process, second) = pausable(&test_cluster).await;
    let address = second.local_addr().expect("it listens");
    assert_eq!(first.send_message(B, address, "hello").await, Ok(()));
    let paused = pause(&process).await;

    // The short message leaves. The long ones fill the congestion window, and hold up the last.
    let batch = [text(1), text(1 << 20), text(1 << 20), text(1 << 20)];
    let batch = first.send_messages(B, None, &batch, MessagePriority::default());
    let both = zip(batch, first.send(B, "last"));
    let (batch, last) = with_timeout(&runtime, "the end of the session", both).await;
    let (target, address) = (B, None);
    assert_eq!(batch, Err(Error::Disconnected { target }));
    assert_eq!(last, Err(Error::Unreachable { target, address }));
    drop(paused);
    process.shutdown_background();
}

#[tokio::test(flavor = "multi_thread")]
async fn long_batch_reads_each_message_only_a_few_times() {
    struct Counted<'a>(&'a AtomicUsize);
    impl AsRef<[u8]> for Counted<'_> {
        fn as_ref(&self) -> &[u8] {
            self.0.fetch_add(1, Ordering::Relaxed);
            &[0; 1000]
        }
    }
    let pair = Pair::<TokioRuntime, TokioRuntime>::adjusted(|config| {
        config.transport.credit_bytes = 64 * 1024;
        config.transport.queue_bytes_max = 64 * 1024;
    });
    let (pair, reads) = (pair.await, AtomicUsize::new(0));
    let batch = Vec::from_iter((0..5000).map(|_| Counted(&reads)));
    let address = pair.b.local_addr();
    let sent = (pair.a).send_messages(B, address, &batch, MessagePriority::Normal);
    let taken = async {
        for _ in &batch {
            pair.next().await;
        }
    };
    assert_eq!(zip(sent, taken).await.0, Ok(()));
    assert!(
        reads.load(Ordering::Relaxed) < 10 * batch.len(),
        "{reads:?}"
    );
    pair.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_ends_when_its_reply_is_too_long() {
    let pair =
        Pair::<TokioRuntime, TokioRuntime>::adjusted(|it| it.transport.message_bytes_max = 2 << 20)
            .await;
    let class = MessagePriority::Normal;
    assert_eq!(pair.send(class, text(1)).await, Ok(()));
    pair.next().await;
    for requester in [&pair.a, &pair.b] {
        let answering = async {
            let asked = pair.b.messages().next().await.expect("it runs");
            let (reply, max) = (asked.reply.expect("a request"), 2 << 20);
            let len = max + 1;
            assert_eq!(reply.send(vec![0; len]), Err(Error::TooLarge { len, max }));
        };
        let (answer, ()) = zip(requester.request(B, "?", class, TIMEOUT), answering).await;
        assert_eq!(answer, Err(Error::Unanswered { target: B }));
    }
    pair.end().await;
}

/// The session replaces the connection after two intervals, and gives up after three. If the old
/// connection waited a second for its socket, every run would fail. A busy machine can fail one.
#[tokio::test(flavor = "multi_thread")]
async fn connection_with_a_full_socket_is_replaced_before_the_session_ends() {
    let all = vec![text(16_000); 400];
    let run = async || {
        let pair = Pair::<TokioRuntime, TokioRuntime>::adjusted(|config: &mut Config| {
            config.transport.retry_interval = Duration::from_millis(950);
            // The system does not end the connection.
            config.transport.idle_timeout = 4 * TIMEOUT;
            config.transport.credit_bytes = 16 << 20;
        })
        .await;
        let proxy = Proxy::to(pair.address);
        proxy.stall_after(100_000);
        let sending = (pair.a).send_messages(B, proxy.address(), &all, MessagePriority::Critical);
        let sent = with_timeout(&TokioRuntime::default(), "all", sending).await;
        pair.end().await;
        sent
    };
    for _ in 0..8 {
        if run().await.is_ok() {
            return;
        }
    }
    assert_eq!(run().await, Ok(()));
}

/// A timer fires while a task on `S`, which has one thread, processes 1000 messages.
async fn host_with_a_backlog_lets_timers_fire<S: Runtime>() {
    let pair = Pair::<S, S>::new().await;
    let (node, runtime) = (&pair.a, S::default());
    let (me, messages) = (node.me().node, node.messages());
    for _ in 0..1000 {
        node.send(me, b"x").await.expect("there is room");
    }
    let (host, ended) = async_channel::bounded(1);
    let (timer, timer_has_fired) = async_channel::bounded::<()>(1);
    let tick = Duration::from_millis(1);
    S::default().spawn(async move {
        runtime.spawn(async move {
            S::default().sleep(tick).await;
            drop(timer);
        });
        for _ in 0..1000 {
            messages.next().await.expect("it is queued");
            let work_ends = runtime.now() + tick;
            while runtime.now() < work_ends && !timer_has_fired.is_closed() {}
        }
        host.try_send(timer_has_fired.is_closed())
            .expect("there is room");
    });
    assert_eq!(ended.recv().await, Ok(true));
}

#[tokio::test]
async fn host_with_a_backlog_lets_timers_fire_on_tokio() {
    host_with_a_backlog_lets_timers_fire::<TokioRuntime>().await;
}

#[test]
fn host_with_a_backlog_lets_timers_fire_on_smol() {
    futures_lite::future::block_on(host_with_a_backlog_lets_timers_fire::<SmolRuntime>());
}

#[tokio::test]
async fn small_writes_and_reads_of_a_stream_yield_now_and_then() {
    let pair = Pair::<TokioRuntime, TokioRuntime>::new().await;
    let mut writer = pair.open().await.expect("a stream");
    writer.write_all(&text(1000)).await.expect("there is room");
    let mut reader = pair.b.messages().next_stream().await.expect("it runs");
    reader.read_exact(&mut [0]).await.expect("a byte");
    let mut yields = [0; 2];
    for _ in 0..100 {
        yields[0] += u32::from(poll_once(writer.write_all(b"x")).await.is_none());
        yields[1] += u32::from(poll_once(reader.read(&mut [0])).await.is_none());
    }
    assert_eq!(yields, [1, 1]);
}

#[test]
fn connection_outlives_the_runtime_of_the_send_that_dialled_it() {
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let lasting = runtime();
    let pair = lasting.block_on(Pair::<TokioRuntime, TokioRuntime>::new());
    let send = || pair.send(MessagePriority::Normal, vec![7]);
    assert_eq!(runtime().block_on(send()), Ok(()));
    assert_eq!(lasting.block_on(send()), Ok(()));
}
