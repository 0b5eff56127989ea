//! HTTP responses and their encoding.

use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Get,
    Head,
    Options,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response {
    status: u16,
    content_type: &'static str,
    body: Vec<u8>,
}

impl Response {
    pub(super) fn text(content_type: &'static str, body: impl Into<Vec<u8>>) -> Response {
        Response {
            status: 200,
            content_type,
            body: body.into(),
        }
    }

    /// A JSON response with the given status.
    pub(super) fn json(status: u16, value: &Value) -> Response {
        Response {
            status,
            content_type: "application/json",
            body: format!("{value}\n").into_bytes(),
        }
    }

    /// An error response with its reason.
    pub(super) fn problem(status: u16, reason: &str) -> Response {
        Response::json(status, &json!({ "reason": reason }))
    }

    /// Returns the body: as `Ok` for status 200, otherwise as the error text.
    pub(super) fn into_body(self) -> Result<Vec<u8>, String> {
        match self.status {
            200 => Ok(self.body),
            _ => Err(String::from_utf8_lossy(&self.body).trim_end().to_owned()),
        }
    }

    #[cfg(test)]
    pub(super) fn status(&self) -> u16 {
        self.status
    }

    /// Encodes the response. Every method gets the same status and head; only GET gets the body,
    /// and OPTIONS has none.
    pub(super) fn encode(&self, method: Method) -> Vec<u8> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            404 => "Not Found",
            405 => "Method Not Allowed",
            431 => "Request Header Fields Too Large",
            _ => "Service Unavailable",
        };
        let len = match method {
            Method::Get | Method::Head => self.body.len(),
            Method::Options => 0,
        };
        // The page loads nothing from elsewhere, and no other page may frame it.
        let head = format!(
            "HTTP/1.1 {} {reason}\r\nContent-Type: {}\r\nContent-Length: {len}\r\n\
             Allow: GET, HEAD, OPTIONS\r\nCache-Control: no-store\r\n\
             X-Content-Type-Options: nosniff\r\nContent-Security-Policy: default-src 'none'; \
             script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self'; \
             img-src data:; frame-ancestors 'none'\r\nConnection: close\r\n\r\n",
            self.status, self.content_type
        );
        let mut bytes = head.into_bytes();
        if method == Method::Get {
            bytes.extend_from_slice(&self.body);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_methods_get_the_same_status() {
        let response = Response::problem(503, "no leader");
        let texts = [Method::Get, Method::Head, Method::Options].map(|method| {
            let bytes = response.encode(method);
            String::from_utf8(bytes).expect("text")
        });
        let lines = texts.each_ref().map(|text| text.lines().next());
        assert_eq!(lines, [Some("HTTP/1.1 503 Service Unavailable"); 3]);
        assert!(texts[0].ends_with("\r\n\r\n{\"reason\":\"no leader\"}\n"));
        assert!(texts[1].ends_with("\r\n\r\n") && texts[1].contains("Content-Length: 23"));
        assert!(texts[2].ends_with("\r\n\r\n") && texts[2].contains("Content-Length: 0"));
    }
}
