//! Takes back the requests of a batch that follow one that has blocked, or whose reply was too large. They return to the connection's input.

use super::Connection;

/// The requests of a batch after the first one with which it may end.
#[derive(Default)]
pub struct Rewind {
    marks: Vec<Mark>,
    /// Their bytes, as they were received.
    bytes: Vec<u8>,
}

/// The position after a request with which the batch may end.
struct Mark {
    /// The number of requests in the fragment, and of all commands of the connection.
    requests: usize,
    commands: u64,
    /// The offset in the input.
    end: usize,
}

impl Rewind {
    /// Notes such a request, which ends at offset `end`, with the number of requests and commands so far.
    pub fn mark(&mut self, requests: usize, commands: u64, end: usize) {
        self.marks.push(Mark {
            requests,
            commands,
            end,
        });
    }

    /// Keeps what may have to be taken back of the input that the batch has used.
    #[inline]
    pub fn keep(&mut self, used: &[u8]) {
        if let Some(first) = self.marks.first() {
            self.bytes = used[first.end..].to_vec();
        }
    }

    /// Whether requests may be taken back.
    pub fn is_possible(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Returns all but the first `requests` of the fragment to the input.
    pub fn restore(&self, connection: &mut Connection, requests: usize) {
        let mark = self.marks.iter().find(|it| it.requests == requests);
        let mark = mark.expect("a batch ends only with a marked request");
        let later = &self.bytes[mark.end - self.marks[0].end..];
        match connection.input_at.checked_sub(later.len()) {
            Some(at) => {
                connection.input[at..connection.input_at].copy_from_slice(later);
                connection.input_at = at;
            }
            None => {
                _ = connection.input.splice(
                    ..std::mem::take(&mut connection.input_at),
                    later.iter().copied(),
                )
            }
        }
        (
            connection.needs,
            connection.drained_input,
            connection.commands,
        ) = (0, 0, mark.commands);
        connection.parser.restart();
    }
}
