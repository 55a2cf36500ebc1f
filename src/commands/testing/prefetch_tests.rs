//! What is prefetched for real commands.

use slotwise_dispatch::prefetch::Reads;
use slotwise_dispatch::table::commands;

#[test]
fn the_named_element_follows_from_the_declaration() {
    for (names, reads) in [
        (
            "HGET HSET HINCRBY HDEL SADD SISMEMBER ZSCORE ZRANK ZREM",
            Reads::Second,
        ),
        ("ZADD ZINCRBY HEXPIRE HTTL", Reads::Last),
        ("HGETALL SMEMBERS ZRANGE SINTER BF.ADD", Reads::Elements),
        (
            "GET SET LPUSH HLEN SCARD ZCARD SINTERCARD PING",
            Reads::Nothing,
        ),
    ] {
        for name in names.split(' ') {
            assert_eq!(
                commands().find(name.as_bytes()).unwrap().reads,
                reads,
                "{name}"
            );
        }
    }
}
