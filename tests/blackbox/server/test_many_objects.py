"""Do users, libraries, groups, prefixes, clients and databases behave the same when there are many, and indexes take over from scans?

`bench/run.py object_counts` measures what they cost.
"""

import random
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import support
from search_kit import found, wait_for_backfill
from sentinel_kit import with_config_file
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(2)


def test_thousands_of_users_survive_a_rewrite_and_a_restart(servers):
    server = with_config_file(servers.slotwise()).start()
    with server.client() as client:
        requests = [("ACL", "SETUSER", f"user{number}", "on", f">secret{number}", f"~{number}:*", "+get") for number in range(2500)]
        assert set(client.pipeline(requests)) == {b"OK"}
        assert client.must("ACL", "DELUSER", "user7", "user7", "user8", "nobody") == 2
        users = client.must("ACL", "LIST")
        client.must("CONFIG", "REWRITE")
    server.process.kill()
    server.process.wait()
    with server.start().client() as client:
        assert len(users) == 2499
        assert client.must("ACL", "LIST") == users
        assert client.call("AUTH", "user2499", "secret2499") == b"OK"


def test_repeated_patterns_and_passwords_are_merged_as_in_redis(servers, seed):
    choices = random.Random(seed)
    forms = ["~{}", "%R~{}", "%W~{}", "&{}", ">{}", ">{}", "<{}", "(%R~{} ~other %W~1 &{} &1)"]
    with servers.slotwise() as ours, servers.redis8() as redis, ours.client() as client, redis.client() as reference:
        for step in range(200):
            rules = [choices.choice(forms).replace("{}", str(choices.randrange(4))) for _ in range(6)]
            requests = [("ACL", "SETUSER", f"user{step // 4}", *rules), ("ACL", "GETUSER", f"user{step // 4}")]
            assert client.pipeline(requests) == reference.pipeline(requests), rules


def library(name, functions, version):
    lines = [f"redis.register_function('{function}', function() return {version} end)" for function in functions]
    return f"#!lua name={name}\n" + "\n".join(lines)


def test_every_core_follows_the_libraries_however_many_changes_it_has_missed(server, client, seed):
    choices = random.Random(seed)
    model = {}  # the library and the version of each function
    counter = "#!lua name=counter\nlocal calls = 0 redis.register_function('count', function() calls = calls + 1 return calls end)"
    client.must("FUNCTION", "LOAD", counter)
    version = 0
    for calls, changes in enumerate([1, 2, 5, 1, 150, 1, 3, 40, 1, 1], start=1):
        for _ in range(changes):
            version += 1
            name = f"library{choices.randrange(6)}"
            model = {function: owner for function, owner in model.items() if owner[0] != name}
            if choices.randrange(3) == 0:
                client.call("FUNCTION", "DELETE", name)
                continue
            functions = choices.sample([f"F{number}" for number in range(14) if f"F{number}" not in model], 2)
            client.must("FUNCTION", "LOAD", "REPLACE", library(name, functions, version))
            model.update(dict.fromkeys(functions, (name, version)))
        for key in "abcd":
            for function in (f"F{number}" for number in range(14)):
                expected = model[function][1] if function in model else b"ERR Function not found"
                assert client.call("FCALL", function.lower(), 1, key) == expected
        assert client.must("FCALL", "count", 0) == calls


@pytest.mark.parametrize("groups", [4, 24])
def test_acked_and_delref_equal_a_model(client, seed, groups):
    choices = random.Random(seed)
    entries, last_read, pending = [], {}, {}

    def remove(entry, policy):
        """Applies a policy to the model, and returns the reply of XDELEX."""
        if policy == "ACKED" and any(last_read[group] < entry or entry in pending[group] for group in pending):
            return 2
        if policy == "DELREF":
            for owned in pending.values():
                owned.discard(entry)
        if entry not in entries:
            return -1
        entries.remove(entry)
        return 1

    def trim(policy, first_kept):
        return [remove(entry, policy) for entry in list(entries) if entry < first_kept].count(1)

    for newest in range(1, 101):
        entries.append(newest)
        policy = choices.choice(["ACKED", "ACKED", "DELREF"])
        client.must("XADD", "stream", policy, "MINID", max(0, newest - 30), newest, "field", "value")
        trim(policy, newest - 30)
        for group in choices.sample(range(groups), groups // 2):
            if group not in pending:
                client.must("XGROUP", "CREATE", "stream", group, "$")
                last_read[group], pending[group] = newest, set()
            elif choices.randrange(30) == 0:
                client.must("XGROUP", "DESTROY", "stream", group)
                del last_read[group], pending[group]
            else:
                unread = [entry for entry in entries if entry > last_read[group]]
                last_read[group] = max(unread, default=last_read[group])
                acknowledged = [entry for entry in unread if choices.randrange(groups) > 0]
                pending[group].update(set(unread) - set(acknowledged))
                client.pipeline([("XREADGROUP", "GROUP", group, "consumer", "STREAMS", "stream", ">"), ("XACK", "stream", group, 0, *acknowledged)])
        entry = choices.randint(max(1, newest - 20), newest)
        assert client.must("XDELEX", "stream", policy, "IDS", 1, entry) == [remove(entry, policy)]
        owners = [group for group in pending if pending[group]]
        if owners:
            group = choices.choice(owners)
            entry = pending[group].pop()
            assert client.must("XACKDEL", "stream", group, policy, "IDS", 1, entry) == [abs(remove(entry, policy))]
        if newest % 10 == 0:
            assert client.must("XTRIM", "stream", "MINID", newest - 5, policy) == trim(policy, newest - 5)
            for group, owned in pending.items():
                listed = client.must("XPENDING", "stream", group, "-", "+", 1000)
                assert [row[0] for row in listed] == [b"%d-0" % entry for entry in sorted(owned)]
            assert [row[0] for row in client.must("XRANGE", "stream", "-", "+")] == [b"%d-0" % entry for entry in entries]


def short_text(choices, length_max):
    return "".join(choices.choices("ab", k=choices.randint(0, length_max)))


def test_indexes_with_nested_prefixes_follow_their_keys_while_others_come_and_go(client, seed):
    choices = random.Random(seed)
    keys = {short_text(choices, 4) + ":" for _ in range(60)}
    prefixes_by_index, index_by_alias = {}, {}
    for step in range(60):
        index = f"index{choices.randrange(5)}"
        if index in prefixes_by_index:
            client.must("FT.DROPINDEX", index)
            del prefixes_by_index[index]
            index_by_alias = {alias: target for alias, target in index_by_alias.items() if target != index}
        else:
            prefixes = [choices.choice("ab") + short_text(choices, 2) if choices.randrange(15) else "" for _ in range(2)]
            client.must("FT.CREATE", index, "PREFIX", 2, *prefixes, "SCHEMA", "step", "NUMERIC")
            prefixes_by_index[index] = tuple(prefixes)
            alias = f"alias{choices.randrange(3)}"
            client.must("FT.ALIASUPDATE", alias, index)
            index_by_alias[alias] = index
            wait_for_backfill(client, index)
        client.pipeline([("HSET", key, "step", step) for key in keys])
        for index, prefixes in prefixes_by_index.items():
            assert found(client, f"@step:[{step} {step}]", index) == sorted(key for key in keys if key.startswith(prefixes))
            aliases = sorted(alias.encode() for alias, target in index_by_alias.items() if target == index)
            assert client.must("FT.ALIASLIST", index) == aliases


def test_a_key_is_announced_to_the_clients_of_all_its_prefixes(server, client, seed):
    choices = random.Random(seed)
    with ExitStack() as stack:
        listeners = {stack.enter_context(server.client(resp=3)): None for _ in range(12)}
        for _ in range(40):
            listener = choices.choice(list(listeners))
            listeners[listener] = short_text(choices, 3)
            listener.must("CLIENT", "TRACKING", "OFF")
            listener.must("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", listeners[listener])
            key = short_text(choices, 4)
            client.must("SET", key, "value")
            for listener, prefix in listeners.items():
                if prefix is not None and key.startswith(prefix):
                    assert listener.read()[0].value() == [b"invalidate", [key.encode()]]
                assert listener.call("PING") == b"PONG"


def test_clients_are_found_by_their_ids_while_others_come_and_go(server, client, seed):
    choices = random.Random(seed)
    clients, killed = {}, []
    with ExitStack() as stack:
        for _ in range(100):
            newcomer = stack.enter_context(server.client())
            clients[newcomer.must("CLIENT", "ID")] = newcomer
            if len(clients) > 6:
                killed.append(choices.choice(list(clients)))
                assert client.must("CLIENT", "KILL", "ID", killed[-1]) == 1
                del clients[killed[-1]]
            lines = client.must("CLIENT", "LIST", "ID", *killed, *clients).splitlines()
            assert [line.split()[0] for line in lines] == [b"id=%d" % number for number in clients]
        for number, blocked in clients.items():
            blocked.send("BLPOP", "list", 0)
            wait_until(lambda number=number: client.must("CLIENT", "UNBLOCK", number, "ERROR"), 5, "the client to block")
            assert isinstance(blocked.read()[0].value(), ErrorReply)


def keyspace_counts(client):
    """The keys, and those with a TTL, of each database in INFO."""
    lines = [line.split(":") for line in client.must("INFO", "keyspace").decode().split() if line.startswith("db")]
    return {int(name[2:]): [int(field.split("=")[1]) for field in fields.split(",")[:2]] for name, fields in lines}


def test_high_databases_are_counted_expired_and_evicted(servers, seed):
    choices = random.Random(seed)
    model = {db: {} for db in (0, 15, 16, 17, 500, 999)}  # whether each key has a TTL

    def check():
        expected = {db: [len(keys), sum(keys.values())] for db, keys in model.items() if keys}
        wait_until(lambda: keyspace_counts(client) == expected, 5, f"the counts {expected}")

    with servers.slotwise("--databases", "1000", "--enable-debug-command", "yes") as server, server.client() as client:
        for step in range(150):
            db, other = choices.sample(list(model), 2)
            key = choices.randrange(6)
            client.must("SELECT", db)
            action = choices.randrange(12)
            if action == 0:
                client.must("SWAPDB", db, other)
                model[db], model[other] = model[other], model[db]
            elif action == 1:
                client.must("FLUSHDB")
                model[db].clear()
            elif action == 2:
                client.must("SET", key, "value", "PX", 2)
                model[db].pop(key, None)
            else:
                model[db][key] = action % 2 == 0
                client.must("SET", key, "value", *(("EX", 1000) if model[db][key] else ()))
            if step == 100:
                client.must("DEBUG", "RELOAD")
            check()
        client.must("CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", 1)
        model = {db: {key: False for key, has_ttl in keys.items() if not has_ttl} for db, keys in model.items()}
        check()  # A write is accepted as long as any shard has a key to evict.
        assert client.call("SET", "refused", "value").startswith(b"OOM")
        check()


def test_the_benchmark_prints_its_table():
    run = Path(support.ROOT, "bench", "run.py")
    command = [sys.executable, run, "object_counts", "--slotwise", support.default_slotwise(), "--counts", "2", "4", "--without-redis"]
    done = subprocess.run([*command, "--only", "^users$|groups"], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    assert "| users | ACL SETUSER |" in done.stdout
    assert "| XTRIM with ACKED, per object |" in done.stdout
