//! How streams and long messages end. The writer learns the true outcome, and handles left from an
//! ended session do not affect the next one.

use std::time::Duration;

use futures_lite::future::zip;
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Config, Error, Incoming, IncomingStream, MessagePriority, OutgoingStream, StreamAborted,
};
use quorate_tests::cluster::with_timeout;
use quorate_tests::pair::{A, B, Pair};

/// The shortest message that goes over a stream. It is fully sent before a refusal can arrive.
const LONG_BYTES: usize = (1 << 20) + 1;
const REFUSED: Error = Error::StreamRefused { target: B };
const DISCONNECTED: Error = Error::Disconnected { target: B };

/// The next stream at `b`.
async fn incoming<S: Runtime, T: Runtime>(pair: &Pair<S, T>) -> IncomingStream {
    let messages = pair.b.messages();
    let next = with_timeout(&T::default(), "stream", messages.next_stream()).await;
    next.expect("it runs")
}

/// All bytes of a stream, and whether it was complete.
async fn read(mut stream: IncomingStream) -> (Vec<u8>, Result<(), StreamAborted>) {
    let mut bytes = Vec::new();
    while let Some(piece) = stream.next().await {
        match piece {
            Ok(piece) => bytes.extend_from_slice(&piece),
            Err(aborted) => return (bytes, Err(aborted)),
        }
    }
    (bytes, Ok(()))
}

async fn long_message_without_room_is_reported_as_not_delivered<S: Runtime, T: Runtime>() {
    // An inbox has room for four of the longest messages, and one sender for two.
    let pair = Pair::<S, T>::adjusted(|config| config.transport.message_bytes_max = 2 << 20).await;
    let longest = vec![0; 2 << 20];
    for _ in 0..2 {
        assert_eq!(
            pair.send(MessagePriority::Low, longest.clone()).await,
            Ok(())
        );
    }
    let long = vec![7; LONG_BYTES];
    for priority in [MessagePriority::Critical, MessagePriority::Low] {
        let refused = pair.send(priority, long.clone()).await;
        assert_eq!(refused, Err(Error::PeerBusy { target: B }));
    }
    let own = pair
        .b
        .send_message(B, pair.address, b"another sender")
        .await;
    assert_eq!(own, Ok(()));
    for len in [longest.len(), longest.len(), 14] {
        assert_eq!(pair.next().await.len(), len);
    }
    assert!(pair.b.messages().try_next().is_none(), "it was refused");
    assert_eq!(pair.send(MessagePriority::Low, long.clone()).await, Ok(()));
    assert!(pair.next().await == long);
    pair.end().await;
}

/// The receiver gets the start and the end of the message in one read.
async fn message_refused_in_one_read_is_not_reported_as_delivered<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::adjusted(|config| {
        config.transport.credit_bytes = 64 * 1024;
        config.transport.message_bytes_max = 32 * 1024;
        config.raft.bytes_per_append_max = 16 * 1024;
    })
    .await;
    for _ in 0..2 {
        let longest = pair.send(MessagePriority::Low, vec![0; 32 * 1024]).await;
        assert_eq!(longest, Ok(()));
    }
    for _ in 0..20 {
        let refused = pair
            .send(MessagePriority::Low, vec![7; 16 * 1024 + 1])
            .await;
        assert_eq!(refused, Err(Error::PeerBusy { target: B }));
    }
    pair.end().await;
}

async fn stream_is_finished_when_it_is_read<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    let mut writing = pair.open().await.expect("open");
    writing.write_all(b"all of it").await.expect("room");
    let stream = incoming(&pair).await;
    let whole = zip(writing.finish(), read(stream));
    let (finished, (bytes, complete)) = with_timeout(&S::default(), "the end", whole).await;
    assert_eq!(
        (finished, &*bytes, complete),
        (Ok(()), &b"all of it"[..], Ok(()))
    );
    // Dropping an unread stream refuses it, whether or not its end has arrived.
    for has_arrived in [false, true] {
        let mut writing = pair.open().await.expect("open");
        writing.write_all(b"unwanted").await.expect("room");
        let stream = incoming(&pair).await;
        let dropped = async {
            if has_arrived {
                // This message has the same priority, so it arrives after the end of the stream.
                assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
            }
            drop(stream);
        };
        let ended = zip(writing.finish(), dropped);
        let (finished, ()) = with_timeout(&S::default(), "the end", ended).await;
        assert_eq!(finished, Err(REFUSED), "the end had arrived: {has_arrived}");
    }
    pair.end().await;
}

async fn empty_stream_is_finished_only_when_it_is_read<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    for expected in [Ok(()), Err(REFUSED)] {
        let writing = pair.open().await.expect("open");
        let mut stream = incoming(&pair).await;
        let reader = async {
            // This message has the same priority, so it arrives after the end of the stream.
            assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
            if expected.is_ok() {
                assert!(stream.next().await.is_none());
            }
            drop(stream);
        };
        let ended = zip(writing.finish(), reader);
        let (finished, ()) = with_timeout(&S::default(), "the end", ended).await;
        assert_eq!(finished, expected);
    }
    pair.end().await;
}

async fn finish_fails_when_the_reader_is_gone<S: Runtime, T: Runtime>() {
    let short_retry =
        |config: &mut Config| config.transport.retry_interval = Duration::from_millis(500);
    let pair = Pair::<S, T>::adjusted(short_retry).await;
    let mut writing = pair.open().await.expect("open");
    writing.write_all(b"unread").await.expect("room");
    let _unread = incoming(&pair).await;
    let gone = async {
        // This message follows the end of the stream, so all frames are acknowledged.
        assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
        pair.b.shutdown().await;
    };
    let (finished, ()) = with_timeout(&S::default(), "the end", zip(writing.finish(), gone)).await;
    assert_eq!(finished, Err(DISCONNECTED));
    pair.a.shutdown().await;
}

async fn long_message_that_has_not_ended_is_certainly_not_delivered<S: Runtime, T: Runtime>() {
    let pair = Pair::<S, T>::new().await;
    assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
    // Polled once, it queues no more than its window of 4 MiB.
    let mut sending = Box::pin(pair.a.send(B, vec![0; 16 << 20]));
    assert_eq!(futures_lite::future::poll_once(&mut sending).await, None);
    pair.a.shutdown().await;
    let sent = with_timeout(&S::default(), "the end", sending).await;
    assert!(!sent.expect_err("it has no end").may_have_happened());
    pair.b.shutdown().await;
}

async fn stale_writer_does_not_write_to_another_stream<S: Runtime, T: Runtime>() {
    let mut pair = Pair::<S, T>::new().await;
    let mut stale = Vec::new();
    for _ in 0..3 {
        stale.push(pair.open().await.expect("open"));
    }
    pair.restart_b().await;
    assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
    let mut fresh = Vec::new();
    for _ in 0..3 {
        fresh.push(pair.open().await.expect("open"));
    }
    assert_eq!(stale[0].write_all(b"stale").await, Err(DISCONNECTED));
    let finished = stale.pop().expect("three").finish();
    assert_eq!(
        with_timeout(&S::default(), "an answer", finished).await,
        Err(DISCONNECTED)
    );
    drop(stale);
    for mut writing in fresh {
        writing.write_all(b"fresh").await.expect("it is open");
        let stream = incoming(&pair).await;
        let whole = zip(writing.finish(), read(stream));
        let (finished, (bytes, complete)) = with_timeout(&S::default(), "the end", whole).await;
        assert_eq!(
            (finished, &*bytes, complete),
            (Ok(()), &b"fresh"[..], Ok(()))
        );
    }
    pair.end().await;
}

/// Both ends of a stream from `b`, with some bytes in it.
async fn written_to_a<S: Runtime, T: Runtime>(
    pair: &Pair<S, T>,
) -> (OutgoingStream, IncomingStream) {
    assert_eq!(pair.send(MessagePriority::Low, vec![1]).await, Ok(()));
    let open = pair.b.open_stream(A, pair.address, MessagePriority::Low);
    let mut writing = with_timeout(&T::default(), "open", open)
        .await
        .expect("open");
    writing.write_all(b"bytes").await.expect("room");
    let messages = pair.a.messages();
    let stream = with_timeout(&S::default(), "stream", messages.next_stream()).await;
    (writing, stream.expect("it runs"))
}

async fn stale_reader_does_not_refuse_another_stream<S: Runtime, T: Runtime>() {
    let mut pair = Pair::<S, T>::new().await;
    let (stale, unread) = (written_to_a(&pair).await, written_to_a(&pair).await);
    pair.restart_b().await;
    let fresh = [written_to_a(&pair).await, written_to_a(&pair).await];
    drop(unread);
    let (bytes, complete) = with_timeout(&S::default(), "its end", read(stale.1)).await;
    assert!(bytes.is_empty() || bytes == b"bytes");
    assert_eq!(complete.map_err(|aborted| aborted.from), Err(B));
    for (writing, stream) in fresh {
        let whole = zip(writing.finish(), read(stream));
        let (finished, (bytes, complete)) = with_timeout(&T::default(), "the end", whole).await;
        assert_eq!(
            (finished, &*bytes, complete),
            (Ok(()), &b"bytes"[..], Ok(()))
        );
    }
    pair.end().await;
}

async fn stale_reply_does_not_answer_another_request<S: Runtime, T: Runtime>() {
    let mut pair = Pair::<S, T>::new().await;
    let mut asked: Vec<Incoming> = Vec::new();
    let at_b = pair.b.messages();
    for boot in 1..=2 {
        assert_eq!(pair.send(MessagePriority::Low, vec![boot]).await, Ok(()));
        assert_eq!(pair.next().await, [boot]);
        let (manager, timeout) = (pair.a.clone(), Duration::from_secs(20));
        let (answered, answer) = async_channel::bounded(1);
        S::default().spawn(async move {
            let asking = manager.request(B, [boot], MessagePriority::Normal, timeout);
            answered
                .send(asking.await)
                .await
                .expect("the test is running");
        });
        let request = with_timeout(&T::default(), "a request", at_b.next()).await;
        asked.push(request.expect("it runs"));
        if boot == 1 {
            pair.restart_a().await;
            let lost = with_timeout(&S::default(), "an answer", answer.recv()).await;
            assert_eq!(lost, Ok(Err(DISCONNECTED)));
            continue;
        }
        let replies = asked.drain(..).filter_map(|incoming| incoming.reply);
        let sent: Vec<_> = replies
            .zip([b"stale", b"fresh"])
            .map(|(reply, body)| reply.send(body))
            .collect();
        assert_eq!(sent, [Err(Error::Disconnected { target: A }), Ok(())]);
        let answer = with_timeout(&S::default(), "an answer", answer.recv()).await;
        let answer = answer.expect("it was asked").expect("it was answered");
        assert_eq!(&*answer, b"fresh");
    }
    pair.end().await;
}

async fn unaccepted_streams_of_ended_sessions_are_evicted<S: Runtime, T: Runtime>() {
    // The quota is 1 MiB, and each session leaves 240 KB.
    let mut pair = Pair::<S, T>::adjusted(|config| {
        config.transport.credit_bytes = 64 * 1024;
        config.transport.message_bytes_max = 32 * 1024;
        config.transport.streams_max = 4;
        config.raft.bytes_per_append_max = 16 * 1024;
    })
    .await;
    for boot in 0..6 {
        let mut open = Vec::new();
        for _ in 0..4 {
            let mut writing = pair.open().await.expect("open");
            writing.write_all(&vec![boot; 60_000]).await.expect("room");
            open.push(writing);
        }
        // This message has the same priority, so it arrives after those bytes.
        assert_eq!(pair.send(MessagePriority::Low, vec![boot]).await, Ok(()));
        assert_eq!(pair.next().await, [boot]);
        pair.restart_a().await;
    }
    // The fifth session needed the room of those before it. Its own streams stay.
    let first = incoming(&pair).await.next().await;
    assert_eq!(first.expect("a piece").expect("bytes")[0], 4);
    pair.end().await;
}

quorate_tests::on_all_runtime_pairs! {
    unaccepted_streams_of_ended_sessions_are_evicted,
    long_message_without_room_is_reported_as_not_delivered,
    message_refused_in_one_read_is_not_reported_as_delivered,
    stream_is_finished_when_it_is_read,
    empty_stream_is_finished_only_when_it_is_read,
    finish_fails_when_the_reader_is_gone,
    long_message_that_has_not_ended_is_certainly_not_delivered,
    stale_writer_does_not_write_to_another_stream,
    stale_reader_does_not_refuse_another_stream,
    stale_reply_does_not_answer_another_request,
}
