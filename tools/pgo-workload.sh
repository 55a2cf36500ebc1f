#!/bin/sh
# The training run of tools/build-pgo.sh: common commands, with and without pipelining, the AOF and a replica.
#
#   tools/pgo-workload.sh SERVER       uses the loopback ports PORT, by default 16390, and the next
set -euf
server=${1:?give the path of the server}
port=${PORT:-16390}
work=$(mktemp -d)
pids=""

# A server writes its profile when it exits.
stop() {
    for pid in $pids; do
        if kill "$pid" 2>/dev/null; then wait "$pid"; fi
    done
    pids=""
}
trap 'stop; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

# Starts a server. Its own socket shows that it is ready, and so that the port is not another program's.
start() {
    directory=$(mktemp -d -p "$work")
    "$server" --bind 127.0.0.1 --dir "$directory" --unixsocket "$directory/socket" --loglevel warning --repl-diskless-sync-delay 0 "$@" &
    pids="$pids $!"
    until redis-cli -s "$directory/socket" PING >/dev/null 2>&1; do
        kill -0 $!
        sleep 0.1
    done
}

benchmark() {
    redis-benchmark -p "$port" -c 10 -q -P 16 -n 30000 "$@" >/dev/null
    redis-benchmark -p "$port" -c 10 -q -n 2000 "$@" >/dev/null
}

train() {
    benchmark -r 50000 -d 64 -t ping_mbulk,set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,lrange_100,mset
    benchmark -r 1000 EVAL "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])" 1 script:__rand_int__ value
    sed 's/#/__rand_int__/g' <<'END' | while read -r range command; do
50000 SET session:# value EX 100
50000 MGET key:# key:# key:# key:#
50000 EXPIRE key:# 100
50000 DEL session:#
60 HSET hash:# field:# value
60 HGET hash:# field:#
60 HGETALL hash:#
50000 HINCRBY counters # 1
60 SADD set:# member:#
60 SISMEMBER set:# member:#
60 SMEMBERS set:#
60 ZADD small:# # member:#
60 ZRANGE small:# 0 19 WITHSCORES
50000 ZADD ranking # member:#
50000 ZRANK ranking member:#
50000 ZRANGEBYSCORE ranking # +inf WITHSCORES LIMIT 0 10
50000 XADD events MAXLEN ~ 1000 * field #
50000 XRANGE events - + COUNT 10
50000 PUBLISH channel #
END
        # shellcheck disable=SC2086 # the command is a list of words
        benchmark -r "$range" $command
    done
    stop
}

echo "Training with one shard"
start --port "$port" --shards 1
train
echo "Training with two shards, the AOF and a replica"
start --port "$port" --shards 2 --appendonly yes
start --port $((port + 1)) --shards 2 --replicaof 127.0.0.1 "$port"
train
