"""Random clients write, read, publish, subscribe and unsubscribe. One order of their requests must explain all replies and messages.

Every write is an INCR, so replies give the order of the requests for each key. Every message is unique, and so is the key of every SADD,
whose keyspace event counts as a message. The history is linearizable if the graph of what precedes what has no cycle.
"""

import graphlib
import itertools
import json
import math
import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest
from support import ErrorReply, encode, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, 2, 16, "2-epoll"))

KEYS = ["a", "a", "b", "c", "d"]  # on four different shards
EVENTS = ("--notify-keyspace-events", "Es")
SCRIPT = "local replies = {} for i, command in ipairs(cjson.decode(ARGV[1])) do replies[i] = redis.call(unpack(command)) end return replies"


@dataclass(eq=False)
class Request:
    """A command, EXEC or script. Times are ticks of a counter that all clients share."""

    client: int
    form: str
    commands: list
    sent: int = 0
    answered: int = 0
    replies: list = field(default_factory=list)
    received: list = field(default_factory=list, repr=False)  # the messages between the previous request's reply and its own

    def wire(self):
        if self.form == "script":
            keys = [command[1] for command in self.commands if command[0] in ("INCR", "GET", "SADD")]  # MGET's stay undeclared
            return [("EVAL", SCRIPT, len(keys), *keys, json.dumps(self.commands))]
        return [("MULTI",), *self.commands, ("EXEC",)] if self.form == "EXEC" else self.commands

    def messages(self):
        return [command[2] for command in self.commands if command[0] in ("PUBLISH", "SADD")]

    def versions(self, *names):
        """The (key, value) pairs in the replies to these commands."""
        for (name, *keys), reply in zip(self.commands, self.replies):
            if name in names:
                yield from zip(keys, (int(value or 0) for value in (reply if name == "MGET" else [reply])))


def draw_requests(rng, client, subscribes, has_events):
    serial, changes = itertools.count(), itertools.cycle(["SUBSCRIBE", "UNSUBSCRIBE"])

    def read():
        return rng.choice([("GET", rng.choice(KEYS)), ("MGET", *rng.sample(KEYS, 3))])

    def command():
        event, message = (f"{kind}:{client}:{next(serial)}" for kind in ("event", "news"))
        choices = [read(), ("INCR", rng.choice(KEYS)), ("PUBLISH", "news", message), ("SADD", event, event)]
        return rng.choices(choices, [2, 3, 3, has_events])[0]

    while True:
        if subscribes and rng.random() < 0.3:
            change = (next(changes), "news")
            yield Request(client, "EXEC", [change, read()]) if rng.random() < 0.2 else Request(client, "command", [change])
        elif subscribes and rng.random() < 0.8:
            yield Request(client, "command", [rng.choice([("PING",), read()])])
        else:
            form = rng.choices(["command", "EXEC", "script"], [5, 4, 1])[0]
            yield Request(client, form, [command() for _ in range(1 if form == "command" else rng.randint(2, 5))])


def run_pipeline(connection, pipeline, clock):
    data, sent = b"".join(encode(*command) for request in pipeline for command in request.wire()), next(clock)
    connection.send_raw(data)
    for request in pipeline:
        for _ in request.wire():
            while (reply := connection.read()[0]).kind == b">" and reply.value()[0] == b"message":
                request.received.append(reply.value()[2].decode())
            assert not isinstance(reply.value(), ErrorReply), request
        request.sent, request.answered = sent, next(clock)
        request.replies = [reply.value()] if request.form == "command" else reply.value()
    return pipeline


class History:
    """Runs seven clients on `primary`, of which three change their subscriptions. Two more on `observed` stay subscribed."""

    def __init__(self, primary, observed, seed, pipelines, has_events):
        clock, observers = itertools.count(), [observed.client() for _ in range(2)]
        for observer in observers:
            observer.pipeline([("SUBSCRIBE", "news"), *[("SUBSCRIBE", "__keyevent@0__:sadd")] * has_events])

        def run(client):
            rng, session = random.Random(f"{seed}:{client}"), []
            requests = draw_requests(rng, client, client < 3, has_events)
            with primary.client(resp=3) as connection:
                for _ in range(pipelines):
                    session += run_pipeline(connection, list(itertools.islice(requests, rng.choice([1, 1, 2, 6]))), clock)
                return session + run_pipeline(connection, [Request(client, "command", [("UNSUBSCRIBE", "news")])], clock)

        def observe(observer):
            return [message.decode() for message in iter(lambda: observer.read()[0].value()[2], b"end")]

        with ThreadPoolExecutor(9) as pool, primary.client() as last:
            orders = pool.map(observe, observers)
            try:
                self.sessions = list(pool.map(run, range(7)))
                if observed is not primary:  # a replica need not keep the order of unrelated requests
                    assert last.pipeline([("SET", "end", 1), ("WAIT", 1, 0)])[1] == 1
            finally:
                last.must("PUBLISH", "news", "end")
            self.order, other_order = orders
        assert self.order == other_order
        self.end = next(clock)
        self.requests = list(itertools.chain(*self.sessions))
        self.senders = {message: request for request in self.requests for message in request.messages()}
        self.writers = {version: request for request in self.requests for version in request.versions("INCR")}

    def publishers(self):
        """The requests in the order of their messages. Those of one request must be complete, adjacent and in command order."""
        assert sorted(self.order) == sorted(self.senders)
        publishers = []
        for request, messages in itertools.groupby(self.order, self.senders.get):
            assert list(messages) == request.messages(), request
            publishers.append(request)
        return publishers

    def subscriptions(self):
        """Each SUBSCRIBE with its UNSUBSCRIBE and the messages between their confirmations."""
        for session in self.sessions:
            begin, messages = None, []
            for request in session:
                assert begin or not request.received, f"a message without a subscription, before {request}"
                messages += request.received
                if request.commands[0][0] == "SUBSCRIBE":
                    begin = request
                elif request.commands[0][0] == "UNSUBSCRIBE" and begin:
                    yield begin, request, messages
                    begin, messages = None, []


def check_linearizable(history):
    predecessors = defaultdict(list)  # of requests and of times

    def chain(*nodes):
        for earlier, later in itertools.pairwise(node for node in nodes if node is not None):
            if earlier is not later:
                predecessors[later].append(earlier)

    for sequence in range(history.end), history.publishers(), *history.sessions:
        chain(*sequence)
    for request in history.requests:
        chain(request.sent, request, request.answered)
        for key, value in request.versions("INCR", "GET", "MGET"):
            chain(history.writers[key, value] if value else None, request, history.writers.get((key, value + 1)))

    news = [message for message in history.order if message.startswith("news")]
    ranks = {message: rank for rank, message in enumerate(news)}
    senders, empty = dict(enumerate(map(history.senders.get, news))), []
    for begin, end, messages in history.subscriptions():
        if not messages:
            empty.append((begin, end))
            continue
        first, last = ranks[messages[0]], ranks[messages[-1]]
        assert messages == news[first : last + 1], f"a gap or another order after {begin}"
        chain(senders.get(first - 1), begin, senders[first], senders[last], end, senders.get(last + 1))

    def linearize():
        try:
            return list(graphlib.TopologicalSorter(predecessors).static_order())
        except graphlib.CycleError as error:
            cycle = [str(node) for node in error.args[1] if isinstance(node, Request)]
        pytest.fail("each of these requests must precede the next:\n" + "\n".join(cycle))

    # If a subscription has received nothing, the last message before its end also precedes its beginning.
    latest = {sender: rank for rank, sender in senders.items()}
    for node in linearize():
        latest[node] = max(latest.get(other, -1) for other in (node, *predecessors[node]))
    for begin, end in empty:
        chain(senders.get(latest[end]), begin)
    linearize()


def check_replies_follow_messages(history):
    """A message precedes the reply to whatever its subscriber sends after any client has seen an effect of its request."""
    seen = defaultdict(lambda: math.inf)
    for request in history.requests:
        versions = [*request.versions("GET", "MGET"), *((key, value - 1) for key, value in request.versions("INCR"))]
        for cause in request, *map(history.writers.get, versions), *map(history.senders.get, request.received):
            seen[cause] = min(seen[cause], request.answered)
    for session in history.sessions:
        for previous, request in itertools.pairwise(session):
            for sender in map(history.senders.get, request.received):
                assert previous.sent < seen[sender], f"the reply to {previous} has overtaken the message of {sender}"


def start(servers, *arguments):
    server = servers.slotwise(*arguments).start()
    with server.client() as client:
        client.call("CONFIG", "SET", "move-clients", "no")  # keeps clients on every core; Redis refuses it
    return server


@pytest.fixture(params=[False, True], ids=["messages", "events"])
def has_events(request):
    return request.param


@pytest.mark.parametrize("arguments", [(), ("--appendonly", "yes", "--appendfsync", "always")], ids=["default", "always"])
def test_one_order_explains_all_replies_and_messages(servers, arguments, has_events, seed, size):
    server = start(servers, *arguments, *EVENTS * has_events)
    history = History(server, server, seed, size(250, 5000), has_events)
    check_linearizable(history)
    check_replies_follow_messages(history)


def test_messages_on_a_replica_follow_the_order_of_each_connection_and_key(servers, has_events, seed, size):
    primary = start(servers, "--repl-diskless-sync-delay", "0")
    replica = start(servers, "--replicaof", "127.0.0.1", str(primary.port), *EVENTS * has_events)
    with primary.client() as writer, replica.client() as reader:
        writer.must("SET", "synced", 1)
        wait_until(lambda: reader.call("GET", "synced") == b"1", 10, "the full sync")
    history = History(primary, replica, seed, size(250, 5000), has_events)
    ranks = {request: rank for rank, request in enumerate(history.publishers())}
    by_key = defaultdict(list)
    for (key, _), writer in sorted(history.writers.items()):
        by_key[key].append(writer)
    for sequence in *history.sessions, *by_key.values():
        for earlier, later in itertools.pairwise(request for request in sequence if request in ranks):
            assert ranks[earlier] <= ranks[later], f"the messages of {later} have overtaken those of {earlier}"
