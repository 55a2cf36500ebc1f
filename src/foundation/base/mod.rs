//! The ground floor: small facilities that know nothing of commands, shards or sockets.
//!
//! - `accounting.rs`: the global allocator, which counts the memory of every thread for `used_memory`
//! - `address_space.rs`: adapts the allocators to `ulimit -v`
//! - `affinity.rs`: starts threads on the right CPUs
//! - `allocator.rs`: what only the allocator can do: report on itself and give unused memory back
//! - `background_drop.rs`: frees large temporary data on another thread
//! - `bits.rs`: sets of named bits: one declaration gives the constants, their words and the set operations
//! - `budget.rs`: the memory budget of a request
//! - `bytes.rs`: copying and loading short byte strings without a call to `memcpy`
//! - `clock.rs`: time
//! - `collate.rs`: texts in the order of a language: what SORT with ALPHA compares by (`locale-collate`)
//! - `control_group.rs`: the limits that control groups put on this process
//! - `crc64.rs`: CRC-64 with the Jones polynomial: the checksum of snapshots and DUMP payloads
//! - `data_file.rs`: creates data files and directories that other users cannot read
//! - `fault.rs`: faults in machine code (a bad address, a bad instruction, a division by zero), and SIGABRT
//! - `geo.rs`: points on the globe as integers of 52 bits, distances between them, and the cells that cover an area
//! - `glob.rs`: glob patterns as KEYS, SCAN MATCH, PSUBSCRIBE and CONFIG GET read them
//! - `grisu.rs`: doubles as text with exactly the digits of Redis
//! - `hash.rs`: the one hash function of keys and members
//! - `huge_pages.rs`: transparent huge pages (`disable-thp`)
//! - `in_flight.rs`: counts the memory that requests hold only for a moment
//! - `key_link.rs`: the process-wide table of links between keys
//! - `long_double.rs`: the 80-bit floating-point number of x86, in software
//! - `lzf.rs`: LZF, the compression of strings in snapshots and of the inner nodes of lists
//! - `maps.rs`: when to shrink a hash map
//! - `module.rs`: the Redis modules that are built in
//! - `murmur.rs`: MurmurHash2, the hash of HyperLogLogs and the probabilistic types
//! - `niced.rs`: finds the niced threads that yield their CPUs to this process
//! - `number.rs`: numbers as text, exactly as Redis 7.2 reads and writes them
//! - `printf.rs`: doubles as C's `%g` prints them
//! - `password.rs`: the form in which passwords are stored
//! - `pool.rs`: threads for blocking work, started on demand
//! - `program.rs`: what every program does around its `main`, and its standard streams
//! - `random.rs`: the random numbers of one shard
//! - `relocate.rs`: moves allocations out of sparsely used slabs, for active defragmentation
//! - `reserve_thread.rs`: a thread that is started in advance, for saving data at the thread limit
//! - `seeds.rs`: the seeds of tests with chance in them
//! - `seldom.rs`: log lines that anybody can cause who reaches a port
//! - `sha1.rs`: SHA-1 (FIPS 180-4): the names of scripts
//! - `simd.rs`: vector instructions, detected at run time
//! - `slot.rs`: key to hash slot, as Redis Cluster defines it: CRC16 (XMODEM) of the key, or of its hash tag, modulo
//!   16384
//! - `sort.rs`: sorting that adds little code, for use off the request path
//! - `sys.rs`: system calls that the standard library has no safe form for
//! - `system.rs`: what the system says about this process and this machine: CPU time, memory, its own name
//! - `test_mode.rs`: tells the crates that the process runs unit tests
//! - `title.rs`: what `ps` shows of the process
//! - `wire.rs`: the binary encoding of what cluster nodes exchange for queries
//! - `words.rs`: words and quotes

pub mod accounting;
pub mod address_space;
pub mod affinity;
pub mod allocator;
pub mod background_drop;
pub mod bits;
pub mod budget;
pub mod bytes;
pub mod clock;
pub mod collate;
pub mod control_group;
pub mod crc64;
pub mod data_file;
pub mod fault;
pub mod geo;
pub mod glob;
pub mod grisu;
pub mod hash;
pub mod huge_pages;
pub mod in_flight;
pub mod key_link;
pub mod long_double;
pub mod lzf;
pub mod maps;
pub mod module;
pub mod murmur;
pub mod niced;
pub mod number;
pub mod password;
pub mod pool;
pub mod printf;
pub mod program;
pub mod random;
pub mod relocate;
pub mod reserve_thread;
#[cfg(any(test, debug_assertions))]
pub mod seeds;
pub mod seldom;
pub mod sha1;
#[cfg(any(test, debug_assertions))]
pub mod sim_scheduler;
#[cfg(any(test, debug_assertions))]
pub mod sim_sockets;
pub mod simd;
pub mod slot;
pub mod sort;
pub mod sys;
pub mod system;
pub mod test_mode;
pub mod title;
pub mod wire;
pub mod words;
