//! Requests with a bearer token, or without one if it is empty.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use data_encoding::BASE64;
use serde_json::Value;

use super::http::{Answer, connect, request};

/// A key or a value for etcd's gateway.
pub fn text(text: &str) -> Value {
    BASE64.encode(text.as_bytes()).into()
}

pub fn headers(token: &str) -> String {
    let bearer = if token.is_empty() { String::new() } else { format!("authorization: Bearer {token}\r\n") };
    format!("{bearer}content-type: application/json\r\n")
}

pub fn post(addr: SocketAddr, token: &str, path: &str, body: &Value) -> Answer {
    request(addr, "POST", path, &headers(token), body.to_string().as_bytes())
}

/// Sends a request, and does not wait for its answer.
pub fn begin(addr: SocketAddr, token: &str, method: &str, path: &str, body: &Value) -> TcpStream {
    let mut stream = connect(addr);
    let (body, headers) = (body.to_string(), headers(token));
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {addr}\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).expect("the node takes the request");
    stream
}

/// Reads until the answer has a text in it.
pub fn read_until(stream: &mut TcpStream, text: &str) -> String {
    let mut answer = Vec::new();
    while !String::from_utf8_lossy(&answer).contains(text) {
        let mut piece = [0; 4096];
        let length = stream.read(&mut piece).expect("the node says something in time");
        assert_ne!(length, 0, "the answer ended without {text}: {}", String::from_utf8_lossy(&answer));
        answer.extend(&piece[..length]);
    }
    String::from_utf8(answer).expect("an answer is text")
}
