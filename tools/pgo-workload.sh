#!/bin/sh
# The training run of tools/build-pgo.sh: common commands, values of 1 to 256 KB and job queues, with and without pipelining,
# the AOF and a replica.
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

train_common_commands() {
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
}

train_value_sizes() {
    for kilobytes in 1 4 16 48 256; do
        options="-p $port -c 10 -q -r 200 -d $((kilobytes * 1024)) -n $((500 + 16000 / kilobytes))"
        # shellcheck disable=SC2086 # the options are a list of words
        {
            redis-benchmark $options -t set,get
            redis-benchmark $options -P 8 -t set,get
            redis-benchmark $options -n 1000 MGET key:__rand_int__ key:__rand_int__ key:__rand_int__ key:__rand_int__
        } >/dev/null
    done
}

# Sends the lines of standard input once for each job, one request at a time. Each # becomes the number of the job.
# The replies go to the given file, and an error among them ends the training.
for_each_job() {
    awk -v jobs="$jobs" '
        { lines[NR] = $0 }
        END { for (job = 0; job < jobs; job++) for (i = 1; i <= NR; i++) { line = lines[i]; gsub(/#/, job, line); print line } }' |
        redis-cli -p "$port" >"$1"
    if grep -m 1 -E '^(ERR|WRONGTYPE|NOSCRIPT|EXECABORT)' "$1" >&2; then return 1; fi
}

# The requests of a producer and a worker, in the manner of Celery, RQ and BullMQ. Their load is light, so the cores sleep and
# borrow shards, which redis-benchmark rarely makes them do.
train_job_queues() {
    jobs=3000
    payload=$(printf '%0900d' 0)
    add_job=$(redis-cli -p "$port" SCRIPT LOAD "
        local id = redis.call('INCR', KEYS[1])
        local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, name = ARGV[2]}))
        if redis.call('EXISTS', ARGV[1] .. id) == 1 or redis.call('HEXISTS', KEYS[2], 'paused') == 1 then return nil end
        redis.call('HMSET', ARGV[1] .. id, 'data', ARGV[3], 'opts', cjson.encode(options), 'priority', 0)
        redis.call('LPUSH', KEYS[3], id)
        redis.call('XADD', KEYS[4], 'MAXLEN', '~', 1000, '*', 'event', 'waiting', 'jobId', id)
        redis.call('ZADD', KEYS[5], 0, id)
        return tostring(id)")
    run_job=$(redis-cli -p "$port" SCRIPT LOAD "
        redis.call('ZRANGEBYSCORE', KEYS[3], 0, 1, 'LIMIT', 0, 100)
        local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
        if not id then return {} end
        local key = ARGV[1] .. id
        redis.call('SET', key .. ':lock', ARGV[2], 'PX', 30000)
        redis.call('HINCRBY', key, 'attempts', 1)
        cjson.decode(redis.call('HMGET', key, 'opts', 'priority')[1])
        redis.call('LREM', KEYS[2], -1, id)
        redis.call('ZADD', KEYS[3], tonumber(id), id)
        redis.call('DEL', key .. ':lock')
        return {redis.call('HGETALL', key), id}")

    for_each_job "$work/worker" <<END &
BRPOP tasks tasks:3 tasks:6 tasks:9 1
MULTI
ZADD unacked_index # #
HSET unacked # $payload
EXEC
GET result:#
MULTI
SETEX result:# 100 done
PUBLISH result:# done
ZREM unacked_index #
HDEL unacked #
EXEC
BLMOVE queue running LEFT RIGHT 1
WATCH job:#
HGETALL job:#
MULTI
HSET job:# status finished ended_at #
XADD results:# MAXLEN ~ 10 * type 1
EXPIRE job:# 100
LREM running 1 #
ZADD finished # #
EXEC
BZPOPMIN jobs:marker 1
EVALSHA $run_job 3 jobs:waiting jobs:active jobs:completed jobs: token
PUBLISH round #
LPUSH turns #
END
    worker=$!
    redis-cli -p "$port" SUBSCRIBE round result:1 >/dev/null &
    subscriber=$!
    for_each_job "$work/producer" <<END
LPUSH tasks $payload
MULTI
SADD queues queue
HSET job:# status queued data $payload
RPUSH queue #
EXEC
EVALSHA $add_job 5 jobs:id jobs:meta jobs:waiting jobs:events jobs:marker jobs: name $payload
BLPOP turns 1
END
    wait "$worker"
    kill "$subscriber"
    wait "$subscriber" 2>/dev/null || true
    # Workers that fork open a connection for each job, and clients subscribe to the result of each.
    redis-benchmark -p "$port" -c 2 -q -k 0 -n "$jobs" CLIENT SETINFO LIB-NAME worker >/dev/null 2>&1
    redis-benchmark -p "$port" -c 2 -q -n "$jobs" -r "$jobs" SUBSCRIBE result:__rand_int__ >/dev/null
    redis-benchmark -p "$port" -c 2 -q -n "$jobs" -r "$jobs" UNSUBSCRIBE result:__rand_int__ >/dev/null
}

train() {
    train_job_queues
    train_common_commands
    train_value_sizes
    stop
}

echo "Training with one shard"
start --port "$port" --shards 1
train
echo "Training with two shards, the AOF and a replica"
start --port "$port" --shards 2 --appendonly yes
start --port $((port + 1)) --shards 2 --replicaof 127.0.0.1 "$port"
train
