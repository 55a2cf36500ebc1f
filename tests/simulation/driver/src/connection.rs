//! A RESP client on the simulated network.

use std::fmt::Write;

use kernel::{DRIVER, Kernel, Time, with};

use crate::executor::until;

pub const PORT: u16 = 6379;

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Null,
    Integer(i64),
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    /// Empty unless the reply is a string.
    pub fn text(&self) -> &str {
        if let Reply::Text(text) = self {
            text
        } else {
            ""
        }
    }

    /// Empty unless the reply is an array.
    pub fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self {
            items
        } else {
            &[]
        }
    }

    /// The value of an INFO field, or an empty string.
    pub fn field(&self, name: &str) -> &str {
        let mut lines = self.text().lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
            .unwrap_or("")
    }

    /// Returns `None` if the input is incomplete.
    fn parse(input: &mut &[u8]) -> Option<Reply> {
        // A primary sends newlines while it prepares its reply to PSYNC.
        while let [b'\n', rest @ ..] = *input {
            *input = rest;
        }
        let end = input.iter().position(|&byte| byte == b'\n')?;
        let line = String::from_utf8_lossy(&input.split_off(..end + 1)?[..end - 1]);
        let (kind, rest) = line.split_at(1);
        Some(match (kind, rest.parse::<i64>()) {
            ("+", _) => Reply::Text(rest.to_owned()),
            ("-", _) => Reply::Error(rest.to_owned()),
            (":", Ok(value)) => Reply::Integer(value),
            ("$" | "*", Ok(-1)) => Reply::Null,
            ("$", Ok(length)) => {
                let bytes = input.split_off(..length as usize + 2)?;
                Reply::Text(String::from_utf8_lossy(&bytes[..length as usize]).into_owned())
            }
            ("*", Ok(length)) => Reply::Array(
                (0..length)
                    .map(|_| Reply::parse(input))
                    .collect::<Option<_>>()?,
            ),
            _ => panic!("invalid reply {line:?}"),
        })
    }
}

pub struct Connection {
    socket: usize,
    input: Vec<u8>,
}

impl Connection {
    pub fn open(host: usize) -> Self {
        Self::open_port(host, PORT)
    }

    pub fn open_port(host: usize, port: u16) -> Self {
        let socket = with(|kernel| kernel.create_socket(DRIVER));
        with(|kernel| kernel.connect(socket, (host, port)));
        Connection {
            socket,
            input: Vec::new(),
        }
    }

    /// Whether the server has closed this idle connection.
    pub fn is_closed(&self) -> bool {
        with(|kernel| kernel.receive(self.socket, 1, true)) != Err(libc::EAGAIN)
    }

    pub async fn established(&self, deadline: Time) -> Option<()> {
        self.retry(deadline, |kernel| kernel.connected(self.socket))
            .await
    }

    /// Sends one command per line. Each space separates two arguments, and a tab stands for a space within one.
    pub async fn send(&self, commands: &str, deadline: Time) -> Option<()> {
        let mut request = String::new();
        for command in commands.lines() {
            write!(request, "*{}\r\n", command.split(' ').count()).unwrap();
            for argument in command.split(' ') {
                write!(request, "${}\r\n{argument}\r\n", argument.len()).unwrap();
            }
        }
        if request.contains('\t') {
            request = request.replace('\t', " ");
        }
        let mut rest = request.as_bytes();
        while !rest.is_empty() {
            rest = &rest[self
                .retry(deadline, |kernel| kernel.send(self.socket, rest))
                .await?..];
        }
        Some(())
    }

    /// Sends one command on a connection that may be new, and returns its reply.
    pub async fn call(&mut self, command: &str, deadline: Time) -> Option<Reply> {
        self.established(deadline).await?;
        self.send(command, deadline).await?;
        self.receive(1, deadline).await?.pop()
    }

    /// After `None`, the connection is unusable.
    pub async fn receive(&mut self, count: usize, deadline: Time) -> Option<Vec<Reply>> {
        let mut replies = Vec::new();
        while replies.len() < count {
            let mut rest = &self.input[..];
            if let Some(reply) = Reply::parse(&mut rest) {
                self.input.drain(..self.input.len() - rest.len());
                replies.push(reply);
            } else {
                let bytes = self
                    .retry(deadline, |kernel| {
                        kernel.receive(self.socket, usize::MAX, false)
                    })
                    .await;
                self.input.extend(bytes.filter(|it| !it.is_empty())?);
            }
        }
        Some(replies)
    }

    async fn retry<T>(
        &self,
        deadline: Time,
        attempt: impl Fn(&mut Kernel) -> kernel::Result<T>,
    ) -> Option<T> {
        let poll = |kernel: &mut Kernel| match attempt(kernel) {
            Err(libc::EAGAIN) => {
                kernel.watch(self.socket);
                None
            }
            result => Some(result),
        };
        until(deadline, || with(poll)).await?.ok()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        with(|kernel| kernel.close_socket(self.socket));
    }
}
