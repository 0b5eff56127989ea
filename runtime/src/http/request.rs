//! Reads and parses HTTP requests.

use super::response::{Method, Response};
use crate::runtime::Reader;

/// A browser's request head has about 1 KB.
const HEAD_BYTES_MAX: usize = 16 * 1024;
const HEADERS_MAX: usize = 64;

/// The parts of a request that the endpoints use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: String,
}

/// Reads the head of a request; a body is ignored.
pub(super) async fn read_request(reader: &mut impl Reader) -> Result<Request, Response> {
    let (mut head, mut len) = (vec![0; 2048], 0);
    loop {
        if len == head.len() {
            if len >= HEAD_BYTES_MAX {
                return Err(Response::problem(
                    431,
                    "the head of the request is too long",
                ));
            }
            head.resize(len * 2, 0);
        }
        let received = reader.read(&mut head[len..]).await.unwrap_or(0);
        len += received;
        if let Some(request) = parse(&head[..len])? {
            return Ok(request);
        }
        if received == 0 {
            return Err(Response::problem(400, "the request ends too early"));
        }
    }
}

/// The request, once its head is complete.
fn parse(head: &[u8]) -> Result<Option<Request>, Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    match parsed.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => {
            return Err(Response::problem(431, "the request has too many headers"));
        }
        Err(error) => return Err(Response::problem(400, &error.to_string())),
    }
    let method = match parsed.method {
        Some("GET") => Method::Get,
        Some("HEAD") => Method::Head,
        Some("OPTIONS") => Method::Options,
        Some(_) | None => {
            let what = "only GET, HEAD and OPTIONS are allowed";
            return Err(Response::problem(405, what));
        }
    };
    let target = parsed.path.unwrap_or("/");
    // A server must accept the absolute form (RFC 9112 §3.2.2).
    let target = match target.strip_prefix("http://") {
        Some(rest) => rest.find('/').map_or("/", |path| &rest[path..]),
        None => target,
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Ok(Some(Request {
        method,
        // No other character of a role's name is ever escaped.
        path: path.replace("%2F", "/").replace("%2f", "/"),
        query: query.to_owned(),
    }))
}

/// Discards the client's remaining bytes: closing a socket with unread bytes resets the connection
/// and can discard the response.
pub(super) async fn drain(reader: &mut impl Reader) {
    let mut rest = [0; 1024];
    for _ in 0..HEAD_BYTES_MAX / rest.len() {
        if reader.read(&mut rest).await.unwrap_or(0) == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_parsed_once_their_head_is_complete() {
        let whole = b"GET /readyz?verbose HTTP/1.1\r\nHost: db-1\r\n\r\n";
        for len in 0..whole.len() {
            assert_eq!(parse(&whole[..len]).expect("well formed"), None, "{len}");
        }
        let request = Request {
            method: Method::Get,
            path: "/readyz".into(),
            query: "verbose".into(),
        };
        assert_eq!(parse(whole).expect("well formed"), Some(request));
        let absolute = parse(b"GET http://db-1:80/readyz?verbose HTTP/1.1\r\n\r\n");
        assert_eq!(absolute.ok(), parse(whole).ok());
    }

    #[test]
    fn escaped_slash_in_the_name_of_a_role_is_decoded() {
        let request = parse(b"GET /health/role/a%2Fb%2fc HTTP/1.1\r\n\r\n").expect("well formed");
        assert_eq!(request.expect("complete").path, "/health/role/a/b/c");
    }

    #[test]
    fn post_malformed_and_oversized_requests_are_refused() {
        let many = format!(
            "GET / HTTP/1.1\r\n{}\r\n",
            "A: b\r\n".repeat(HEADERS_MAX + 1)
        );
        for (head, status) in [
            (&b"POST /members HTTP/1.1\r\n\r\n"[..], 405),
            (b"\x16\x03\x01\x02\x00\x01", 400),
            (b"GET / HTTP/9.9\r\n\r\n", 400),
            (many.as_bytes(), 431),
        ] {
            let refused = parse(head).expect_err("refused");
            assert_eq!(refused.status(), status, "{}", head.escape_ascii());
        }
    }
}
