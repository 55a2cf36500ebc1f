//! A reply's way out: when a reply may leave, and the code that holds it until then.
//!
//! # When a reply may leave
//!
//! A handler writes its reply into the connection's output buffer at once, but nothing is sent at once. A client that has seen a reply
//! relies on it, so **a reply may leave only when everything that it reveals has been made as safe as the configuration promises, and
//! everything that it must follow has left.** That holds for reads as well, because a GET can reveal another client's write.
//!
//! A condition that holds output is called a *gate*. Gates hold output, never a shard: the shards keep executing other requests. There are
//! six kinds of gates. Each kind has its own condition, and output leaves when it has passed all gates that apply. A gate can also hold
//! what would reveal the same writes by another way, such as an acknowledgement to another core or the values that MIGRATE sends.
//!
//! | Gate | Applies | Opens when | File |
//! |---|---|---|---|
//! | disk gate | while an AOF is on a slow disk, or after a split transaction | the log data is written, and all shards have logged that transaction | `disk_gates.rs` |
//! | journal gate | with `appendfsync always` | the journal has synced the writes, so that its *watermark* has passed them | `journal_gates.rs` |
//! | append gate | to writes, while an append to the AOF is failing | all logs have stored what they had kept | `append_gates.rs` |
//! | commit gate | in lossless mode | the in-sync replicas have the writes, and the primary's lease is valid | `commit_gates.rs` |
//! | push gate | to requests that cause messages or invalidations | the receivers' cores have sent those pushes | `push_acks.rs` |
//! | subscription gate | to requests that change tracking or subscriptions | all shards know the change | `confirmations.rs` |
//!
//! A connection's output (`net/output.rs`) is a sequence of numbered blocks. For each kind of gate, it stores the first block that is held
//! (`net::Hold`), and only the blocks before all of these can be sent. So replies always leave in order. While its replies are held, a
//! connection also runs no further requests (`net::AwaitedGates`), which bounds the memory that they take. Only changes of subscriptions
//! may continue: their replies travel with the change, and `confirmations.rs` limits their number.
//!
//! Two things can be *committed*. A split transaction is committed when all its shards have logged it, which disk and journal gates wait
//! for. In lossless mode, a write is committed when the in-sync replicas have it, which commit gates wait for.
//!
//! Output leaves in two steps, which are both in `send.rs`. They run at the end of each iteration of the event loop (`Core::turn`), and
//! also during a long iteration:
//!
//! 1. `Core::log_changes` appends the iteration's writes to the AOF and the replication stream. It adds a disk gate if necessary.
//! 2. `Core::send_replies` visits each connection that has new output. It adds journal and commit gates if necessary, and passes the
//!    output that no gate holds to the ring, which is the core's interface to io_uring or epoll.
//!
//! A gate that opens in a later iteration puts its connections back on the list that the second step visits.
//!
//! # A GET
//!
//! 1. `Core::on_receive` gets the bytes, and `Core::run_input` (`request/pipeline.rs`) parses and plans the request.
//! 2. If this core owns the key's shard, `Core::dispatch` runs the handler, which writes the reply into the output buffer. It does the same
//!    if the owner sleeps and this core can borrow the shard. Otherwise the request joins a batch and runs on the other core. When the
//!    batch has returned, `Core::finish_batch` writes the reply.
//! 3. `Connections::queue_output` puts the connection on the list of those with output.
//! 4. With the default configuration no gate applies, so `Core::send_replies` passes the reply to the ring at the end of that iteration.
//!
//! # A SET with `appendfsync always`
//!
//! 1. The request takes the same way in. Admission records in `Connection::exposure` on which shard its reply depends. The handler changes
//!    the key, records the write as an *effect* in the shard, and writes `+OK` into the output buffer.
//! 2. `Core::log_changes` appends the effect to the queue of the journal, which is shared by all cores. If the key is on another shard,
//!    the core that ran the request has done this before it returned the reply.
//! 3. `Core::send_replies` calls `Context::gate_until_durable`. The journal's position for that shard is beyond the watermark, so the reply
//!    is put behind a journal gate. `Context::submit_journal` then wakes the journal's thread, and the core serves other clients.
//! 4. That thread writes the queued appends of all cores with one sync, advances the watermark, and wakes the cores that wait for it.
//! 5. In its next iteration, the core calls `Core::open_journal_gates`, which releases the reply and resumes the connection.
//!    `Core::send_replies` then passes the `+OK` to the ring.
//!
//! # Files
//!
//! - `send.rs`: the two steps at the end of an iteration, and the sends themselves. Start here
//! - `disk_gates.rs`: disk gates. `round.rs` tracks whether they are in use, `gate_list.rs` opens them in a safe order, and
//!   `unaffected.rs` finds the replies that need not wait for them
//! - `journal_gates.rs`: journal gates
//! - `append_gates.rs`: append gates
//! - `commit_gates.rs`: commit gates. `dependencies.rs` finds out which writes a reply depends on
//! - `push_acks.rs`: push gates
//! - `confirmations.rs`: subscription gates

pub(crate) mod append_gates;
pub(crate) mod commit_gates;
mod confirmations;
mod dependencies;
pub(crate) mod disk_gates;
pub(crate) mod gate_list;
pub(crate) mod journal_gates;
pub(crate) mod push_acks;
pub(crate) mod round;
mod send;
pub(crate) mod unaffected;
