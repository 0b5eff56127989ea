//! A client for the endpoints of a node.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use quorate_runtime::runtime::Runtime;

use crate::cluster::TIMEOUT;

/// Sends bytes and reads the whole response.
///
/// # Panics
/// When no response arrives in time.
pub async fn exchange<S: Runtime>(at: SocketAddr, bytes: Vec<u8>) -> String {
    let round_trip = move || {
        let mut stream = TcpStream::connect(at).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.write_all(&bytes).expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it answers");
        answer
    };
    let answer = S::default().blocking(round_trip).await;
    answer.expect("the client does not panic")
}

/// Sends a request, and returns the status and the body of the response.
///
/// # Panics
/// When the response is not HTTP.
pub async fn request<S: Runtime>(at: SocketAddr, method: &str, path: &str) -> (u16, String) {
    let head = format!("{method} {path} HTTP/1.1\r\nHost: {at}\r\n\r\n");
    let answer = exchange::<S>(at, head.into_bytes()).await;
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let status = head.split(' ').nth(1).expect("a status");
    (status.parse().expect("a number"), body.to_owned())
}

/// Like [`request`], with the method GET.
pub async fn get<S: Runtime>(at: SocketAddr, path: &str) -> (u16, String) {
    request::<S>(at, "GET", path).await
}
