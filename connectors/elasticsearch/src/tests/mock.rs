//! An HTTP server on loopback that records bulk requests and answers them by a script.

use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// The answer to one request. After the last one, every action succeeds.
pub(super) enum MockReply {
    /// The status and the type of error of each action.
    Items(Vec<(u16, &'static str)>),
    Whole(u16, &'static str),
    /// Closes the connection.
    Nothing,
    /// Waits until the client closes it.
    Silence,
}

#[derive(Clone)]
pub(super) struct MockRequest {
    pub head: String,
    pub body: String,
}

impl MockRequest {
    fn is_bulk(&self) -> bool {
        self.head.contains("/_bulk")
    }

    fn summary(&self) -> String {
        match self.is_bulk() {
            true => actions(&self.body).join(", "),
            false => self.head.split(" HTTP/").next().unwrap().to_owned(),
        }
    }
}

pub(super) struct MockSearchServer {
    pub port: u16,
    requests: Arc<Mutex<Vec<MockRequest>>>,
    is_stopped: Arc<AtomicBool>,
}

impl MockSearchServer {
    pub(super) fn start(
        replies: impl IntoIterator<Item = MockReply>,
        tls: Option<rustls::ServerConfig>,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self {
            port: listener.local_addr().unwrap().port(),
            requests: Arc::default(),
            is_stopped: Arc::default(),
        };
        let mut replies: VecDeque<MockReply> = replies.into_iter().collect();
        let (requests, is_stopped, tls) = (
            server.requests.clone(),
            server.is_stopped.clone(),
            tls.map(Arc::new),
        );
        std::thread::spawn(move || {
            for socket in listener
                .incoming()
                .flatten()
                .take_while(|_| !is_stopped.load(Ordering::SeqCst))
            {
                // A client that refuses the certificate ends its connection.
                let _ = match &tls {
                    Some(tls) => {
                        let connection = rustls::ServerConnection::new(tls.clone()).unwrap();
                        serve(
                            rustls::StreamOwned::new(connection, socket),
                            &mut replies,
                            &requests,
                        )
                    }
                    None => serve(socket, &mut replies, &requests),
                };
            }
        });
        server
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub(super) fn requests(&self) -> Vec<MockRequest> {
        self.requests.lock().unwrap().clone()
    }

    /// Each bulk request as its actions, such as `update i/1=a` with the value of the column `v`; any other as `GET /path`.
    pub(super) fn summary(&self) -> Vec<String> {
        self.requests().iter().map(MockRequest::summary).collect()
    }
}

impl Drop for MockSearchServer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn actions(body: &str) -> Vec<String> {
    let mut lines = body
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut actions = Vec::new();
    while let Some(header) = lines.next() {
        let (name, target) = header.as_object().unwrap().iter().next().unwrap();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let value = match name.as_str() {
            "delete" => String::new(),
            "create" | "index" => text(&lines.next().unwrap()["v"]),
            _ => text(&lines.next().unwrap()["doc"]["v"]),
        };
        actions.push(format!(
            "{name} {}/{}={value}",
            text(&target["_index"]),
            text(&target["_id"])
        ));
    }
    actions
}

fn serve(
    stream: impl Read + Write,
    replies: &mut VecDeque<MockReply>,
    requests: &Mutex<Vec<MockRequest>>,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    if head.is_empty() {
        return Ok(());
    }
    let body = std::io::read_to_string(stream.by_ref().take(length.unwrap_or(0)))?;
    let request = MockRequest { head, body };
    let count = if request.is_bulk() {
        actions(&request.body).len()
    } else {
        0
    };
    requests.lock().unwrap().push(request);
    let (status, text) = match replies
        .pop_front()
        .unwrap_or_else(|| MockReply::Items(vec![(200, ""); count]))
    {
        MockReply::Items(items) => {
            let item = |(status, error): (u16, &str)| {
                let error = json!({"type": error, "reason": "id 'chosen'"});
                json!({"any": {"_id": "chosen", "status": status, "error": error}})
            };
            (
                200,
                json!({"items": items.into_iter().map(item).collect::<Vec<_>>()}).to_string(),
            )
        }
        MockReply::Whole(status, text) => (status, text.to_owned()),
        MockReply::Nothing => return Ok(()),
        MockReply::Silence => return std::io::read_to_string(stream).map(drop),
    };
    let stream = stream.get_mut();
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    )?;
    stream.flush()
}
