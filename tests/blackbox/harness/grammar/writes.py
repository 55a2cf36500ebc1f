"""Adjustments to the grammar for write workloads: commands to leave out, and extra ones with their weights."""

SKIPPED = {
    # These end the connection, wait, or concern the server rather than keys.
    "QUIT", "RESET", "HELLO", "AUTH", "CLIENT", "CONFIG", "DEBUG", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "MONITOR",
    "SHUTDOWN", "COMMAND", "WAIT", "WAITAOF", "PUBSUB", "SLOWLOG", "LATENCY", "MEMORY", "ACL",
}
MORE = [
    ("SPOP", lambda d: [d.key("t")]), ("SPOP", lambda d: [d.key("t"), str(d.random.randint(0, 9)).encode()]),
    ("SWAPDB", lambda d: [b"0", b"1"]), ("FLUSHDB", lambda d: []), ("SELECT", lambda d: [str(d.random.randint(0, 2)).encode()]),
    ("PEXPIRE", lambda d: [d.key(), str(d.random.choice((1, 30, 100000))).encode()]),
    ("XAUTOCLAIM", lambda d: [d.key("r"), b"g1", b"c1", b"0", b"0"]),
]
MORE_WEIGHTS = [3, 3, 0.2, 0.1, 4, 3, 1]
