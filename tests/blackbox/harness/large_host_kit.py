"""Imitates a host with many CPUs on a small one."""

import binascii
import itertools

from process_kit import read_exactly

OPTIONS = ("--move-clients", "no", "--save", "")  # clients stay on all cores


def environment(shards):
    """jemalloc's number of arenas on a host with one CPU per shard."""
    return {"_RJEM_MALLOC_CONF": f"narenas:{4 * shards}"}


def key_on_each_shard(shards):
    keys = {}
    for number in itertools.count():
        keys.setdefault(binascii.crc_hqx(b"k%d" % number, 0) % 16384 % shards, b"k%d" % number)
        if len(keys) == shards:
            return [keys[shard] for shard in range(shards)]


def client_on_each_core(server, shards):
    clients = [server.client() for _ in range(shards)]
    assert all(client.call("PING") == b"PONG" for client in clients)
    return clients


def exchange_between_all_pairs(clients, rounds):
    """Each client reads a missing key of each shard, in one pipeline per round."""
    request = b"".join(b"*2\r\n$3\r\nGET\r\n$%d\r\n%s\r\n" % (len(key), key) for key in key_on_each_shard(len(clients)))
    replies = b"$-1\r\n" * len(clients)
    for _ in range(rounds):
        for client in clients:
            client.send_raw(request)
        for client in clients:
            assert read_exactly(client.socket, len(replies)) == replies
