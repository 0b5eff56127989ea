//! Benchmarks of our connection state machine, `Link`, without the runtime around it.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::time::Time;
use quorate_core::transport::{Outgoing, Output, Priority};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::certificates::Certificates;
use super::end::End;
use super::urgent::{BULK_BYTES, ReceiveStats, Schedule};
use super::{both, now_ns};

fn message(body: &[u8]) -> Outgoing<'_> {
    let deadline = None;
    Outgoing::Message { body, deadline }
}

/// Binds a port and sends its address to the dialing end.
pub async fn listen(address_tx: oneshot::Sender<SocketAddr>) -> TcpListener {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    address_tx.send(address).expect("the other end waits");
    listener
}

/// Sends messages from one end to the other, until the last is acknowledged.
pub fn one_way(certificates: &Certificates, len: usize, count: u64) {
    let (address_tx, address) = oneshot::channel();
    let sending = async {
        let mut end = End::dial(address.await.expect("told"), &certificates.nodes[0], None).await;
        let body = vec![7; len];
        let (mut sent, mut last, mut acked) = (0, u64::MAX, 0);
        while acked < last {
            let now = Time(now_ns());
            while sent < count {
                match end.session.submit(now, Priority::Normal, message(&body)) {
                    Ok(number) if sent + 1 == count => last = number,
                    Ok(_) => {}
                    Err(_) => break,
                }
                sent += 1;
            }
            let moved = end.poll(&mut |output, _| {
                if let Output::Acked { number, .. } = output {
                    acked = number;
                }
            });
            if !moved && acked < last {
                end.wait().await;
            }
        }
    };
    let receiving = async {
        let listener = listen(address_tx).await;
        let mut end = End::accept(listener, &certificates.nodes[1]).await;
        let mut received = 0;
        while received < count {
            let moved = end.poll(&mut |output, _| {
                if let Output::Message { body, .. } = output {
                    assert_eq!(body.len(), len);
                    received += 1;
                }
            });
            if !moved {
                end.wait().await;
            }
        }
        // The last acknowledgement.
        end.poll(&mut |_, _| {});
    };
    both(sending, receiving);
}

/// Answers requests until `count` are answered and the answers have left.
async fn answer(listener: TcpListener, certificates: &Certificates, count: u64) {
    let mut end = End::accept(listener, &certificates.nodes[1]).await;
    let (mut answered, mut arrived) = (0, 0);
    let mut asked: Vec<(u64, Vec<u8>)> = Vec::new();
    while arrived < count {
        let moved = end.poll(&mut |output, _| match output {
            Output::Request { id, body, .. } => asked.push((id, body.to_vec())),
            Output::Acked { .. } => arrived = answered,
            _ => {}
        });
        let now = Time(now_ns());
        let is_asked = !asked.is_empty();
        for (id, body) in asked.drain(..) {
            let reply = Outgoing::Reply { id, body: &body };
            end.session
                .submit(now, Priority::High, reply)
                .expect("room");
            answered += 1;
        }
        if !moved && !is_asked {
            end.wait().await;
        }
    }
}

/// Sends `count` requests, `concurrency` at a time, and returns the latency of each.
fn ask(certificates: &Certificates, len: usize, count: u64, concurrency: u64) -> Vec<u64> {
    let (address_tx, address) = oneshot::channel();
    let asking = async {
        let mut end = End::dial(address.await.expect("told"), &certificates.nodes[0], None).await;
        let body = vec![7; len];
        let (mut asked, mut answered) = (0, 0);
        let mut latencies = Vec::new();
        let mut since = vec![0; usize::try_from(count).expect("few")];
        while answered < count {
            let is_room = asked < count && asked - answered < concurrency;
            while asked < count && asked - answered < concurrency {
                let now = now_ns();
                since[asked as usize] = now;
                let (id, body, deadline) = (asked, &body[..], None);
                let request = Outgoing::Request { id, body, deadline };
                end.session
                    .submit(Time(now), Priority::High, request)
                    .expect("room");
                asked += 1;
            }
            let moved = end.poll(&mut |output, _| {
                if let Output::Reply { id, .. } = output {
                    latencies.push(now_ns() - since[id as usize]);
                    answered += 1;
                }
            });
            if !moved && !is_room {
                end.wait().await;
            }
        }
        // The last acknowledgement.
        end.poll(&mut |_, _| {});
        latencies
    };
    both(asking, async {
        let listener = listen(address_tx).await;
        answer(listener, certificates, count).await;
    })
}

pub fn requests(certificates: &Certificates, len: usize, count: u64, concurrency: u64) {
    let latencies = ask(certificates, len, count, concurrency);
    assert_eq!(latencies.len() as u64, count);
}

pub fn ping_pong(certificates: &Certificates, len: usize, count: u64) -> Vec<u64> {
    ask(certificates, len, count, 1)
}

/// Sends urgent messages, with or without bulk. Returns their latencies and the total byte rate.
pub fn urgent(
    certificates: &Certificates,
    span: Duration,
    rate: Option<u32>,
    with_bulk: bool,
) -> (Vec<u64>, f64) {
    let (address_tx, address) = oneshot::channel();
    let (report, reported) = std::sync::mpsc::channel();
    let sending = async {
        let address = address.await.expect("told");
        let mut end = End::dial(address, &certificates.nodes[0], rate).await;
        let bulk = vec![7; BULK_BYTES];
        let mut schedule = Schedule::new(span);
        while schedule.is_running() {
            let now = Time(now_ns());
            if let Some(body) = schedule.due() {
                end.session
                    .submit(now, Priority::Critical, message(&body))
                    .expect("room");
            }
            if with_bulk {
                let low = || message(&bulk);
                while end.session.submit(now, Priority::Low, low()).is_ok() {}
            }
            end.poll(&mut |_, _| {});
            // Yield instead of sleeping, as the other contenders do: timers resolve only 1 ms.
            tokio::task::yield_now().await;
        }
        let over = message(b"over");
        end.session
            .submit(Time(now_ns()), Priority::Low, over)
            .or_else(|_| {
                end.session
                    .submit(Time(now_ns()), Priority::Normal, message(b"over"))
            })
            .expect("room");
        while end.session.unacked_frames() > 0 {
            if !end.poll(&mut |_, _| {}) {
                end.wait().await;
            }
        }
    };
    let receiving = async {
        let listener = listen(address_tx).await;
        let mut end = End::accept(listener, &certificates.nodes[1]).await;
        let (mut stats, mut is_over) = (ReceiveStats::new(), false);
        while !is_over {
            let moved = end.poll(&mut |output, _| {
                if let Output::Message { body, .. } = output {
                    stats.record(body);
                    is_over = body == b"over";
                }
            });
            if !moved {
                end.wait().await;
            }
        }
        end.poll(&mut |_, _| {});
        report.send(stats.finish()).expect("awaited");
    };
    both(sending, receiving);
    reported.recv().expect("reported")
}
