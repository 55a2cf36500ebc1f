"""A brute-force model of a large search index of support tickets, and random queries with their expected matches.

The model has no index: each condition tests every ticket. Its scores are those of BM25STD in docs/reference/search-queries.md.

The server evaluates documents in windows of 4,096 IDs, and its shortcuts depend on how the matches are spread over them. So the
tickets have rare and common values. Some values are scattered over all tickets, and others are clustered in neighboring ones.
"""

import json
import math
from dataclasses import dataclass

from search_kit import vector

INDEX = "tickets"
PREFIX = "ticket:"
TENANTS = 300
#: So many consecutive tickets share a project, and so many share a topic word.
PROJECT_TICKETS = 700
TOPIC_TICKETS = 5000
#: The projects repeat, so that each has a few clusters with whole windows between them.
PROJECTS = 40
#: Words and labels have a number below 2 to this power. Low numbers are common, and high ones are rare.
WORD_BITS = 11
LABEL_BITS = 12
#: Squared distances between such coordinates are exact in single precision.
COORDINATE_MAX = 1000
PIPELINE_LENGTH = 1000

FIELD_TYPES = {
    "subject": "TEXT",
    "tenant": "TAG SORTABLE",
    "status": "TAG",
    "project": "TAG",
    "labels": "TAG INDEXMISSING",
    "age": "NUMERIC",
    "created": "NUMERIC SORTABLE",
    "position": "VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2",
    "embedding": "VECTOR HNSW 10 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2 M 6 EF_CONSTRUCTION 24",
}
VECTOR_FIELDS = ("position", "embedding")


def skewed_number(random, bits):
    return random.getrandbits(random.randint(1, bits))


def random_point(random):
    return [random.randrange(COORDINATE_MAX) for _ in range(3)]


def random_ticket(random, number):
    """A ticket as a dictionary. Some fields are absent."""
    subject = [f"word{skewed_number(random, WORD_BITS)}" for _ in range(random.randint(2, 9))]
    if random.random() < 0.2:
        subject.append(f"topic{number // TOPIC_TICKETS}")
    ticket = {
        "subject": subject,
        "tenant": f"t{random.randrange(TENANTS)}",
        "status": "open" if random.random() < 0.15 else "closed",
        "project": f"p{number // PROJECT_TICKETS % PROJECTS}",
        "created": number + random.randrange(50),
        "position": random_point(random),
    }
    if random.random() < 0.7:
        ticket["labels"] = sorted({f"l{skewed_number(random, LABEL_BITS)}" for _ in range(random.randint(1, 3))})
    if random.random() < 0.9:
        ticket["age"] = random.randrange(100)
    if random.random() < 0.1:  # Linking a graph of all tickets would take most of the test's time.
        ticket["embedding"] = random_point(random)
    return ticket


def key_order(key):
    """The order of results that tie."""
    return len(key), key


class Tickets:
    """Writes tickets to a server, and keeps a copy of them in `by_key`. `key_type` is HASH or JSON."""

    def __init__(self, key_type):
        self.key_type = key_type
        self.by_key = {}

    def create_index(self, client):
        schema = []
        for name, field_type in FIELD_TYPES.items():
            path = "$.labels[*]" if name == "labels" else f"$.{name}"
            schema += [path if self.key_type == "JSON" else name, "AS", name, *field_type.split()]
        client.must("FT.CREATE", INDEX, "ON", self.key_type, "PREFIX", 1, PREFIX, "SCHEMA", *schema)

    def write(self, client, random, numbers):
        """Creates or replaces the tickets with these numbers."""
        commands = []
        for number in numbers:
            key = f"{PREFIX}{number}".encode()
            ticket = random_ticket(random, number)
            commands += self.write_commands(key, ticket)
            self.by_key[key] = ticket
        run_all(client, commands)

    def write_commands(self, key, ticket):
        fields = {**ticket, "subject": " ".join(ticket["subject"])}
        if self.key_type == "JSON":
            return [("JSON.SET", key, "$", json.dumps(fields))]
        for name in fields.keys() & VECTOR_FIELDS:
            fields[name] = vector(*fields[name])
        if "labels" in fields:
            fields["labels"] = ",".join(fields["labels"])
        commands = [("HSET", key, *(word for pair in fields.items() for word in pair))]
        if outdated_fields := self.by_key.get(key, {}).keys() - fields.keys():
            commands.append(("HDEL", key, *sorted(outdated_fields)))
        return commands

    def delete(self, client, keys):
        run_all(client, [("DEL", key) for key in keys])
        for key in keys:
            del self.by_key[key]

    def expire(self, client, keys):
        """Lets the keys expire in a millisecond."""
        run_all(client, [("PEXPIRE", key, 1) for key in keys])
        for key in keys:
            del self.by_key[key]

    def remove_labels(self, client, keys):
        """The field of a hash expires in a millisecond. JSON has no such expiry, so its field is deleted."""
        if self.key_type == "JSON":
            run_all(client, [("JSON.DEL", key, "$.labels") for key in keys])
        else:
            run_all(client, [("HPEXPIRE", key, 1, "FIELDS", 1, "labels") for key in keys])
        for key in keys:
            self.by_key[key].pop("labels", None)


def run_all(client, commands):
    for start in range(0, len(commands), PIPELINE_LENGTH):
        for reply in client.pipeline(commands[start:start + PIPELINE_LENGTH]):
            assert reply == b"OK" or not isinstance(reply, bytes), reply


@dataclass
class Query:
    text: str
    #: The score of each matching key.
    scores: dict


class Queries:
    """Makes queries for tickets that no longer change."""

    def __init__(self, tickets, random):
        self.tickets = tickets.by_key
        self.random = random
        self.keys = list(self.tickets)
        self.average_length = sum(len(ticket["subject"]) for ticket in self.tickets.values()) / len(self.tickets)

    def any_ticket(self):
        """A source of values that occur."""
        return self.tickets[self.random.choice(self.keys)]

    def bm25(self, frequencies, idf=None):
        """The scores for one term, given its frequency in each ticket that has it."""
        if idf is None:
            idf = math.log(1 + (len(self.tickets) - len(frequencies) + 0.5) / (len(frequencies) + 0.5))
        scores = {}
        for key, frequency in frequencies.items():
            relative_length = len(self.tickets[key]["subject"]) / self.average_length
            scores[key] = idf * 2.2 * frequency / (frequency + 1.2 * (0.25 + 0.75 * relative_length))
        return scores

    def unscored(self, text, is_match):
        return Query(text, {key: 0.0 for key, ticket in self.tickets.items() if is_match(ticket)})

    def everything(self):
        return Query("*", self.bm25(dict.fromkeys(self.tickets, 1), idf=1))

    def word(self, word):
        frequencies = {key: ticket["subject"].count(word) for key, ticket in self.tickets.items() if word in ticket["subject"]}
        return Query(word, self.bm25(frequencies))

    def tags(self, field, *values):
        scores = {}
        for value in values:
            if field == "labels":
                frequencies = {key: 1 for key, ticket in self.tickets.items() if value in ticket.get(field, ())}
            else:
                frequencies = {key: 1 for key, ticket in self.tickets.items() if ticket[field] == value}
            scores = add_scores(scores, self.bm25(frequencies))
        return Query(f"@{field}:{{{'|'.join(values)}}}", scores)

    def between(self, field, low, high):
        return self.unscored(f"@{field}:[{low} {high}]", lambda ticket: low <= ticket.get(field, -1) <= high)

    def negation(self, query):
        return Query(f"-({query.text})", {key: 0.0 for key in self.tickets if key not in query.scores})

    def random_tags(self):
        field = self.random.choice(["tenant", "tenant", "status", "project", "labels"])
        values = set()
        for _ in range(self.random.choice([1, 1, 1, 2, 3])):
            value = self.any_ticket().get(field, ["absent"])
            values.add(self.random.choice(value) if field == "labels" else value)
        return self.tags(field, *sorted(values))

    def random_range(self):
        if self.random.random() < 0.5:
            low = self.random.randrange(100)
            return self.between("age", low, low + self.random.choice([0, 3, 15, 60]))
        low = self.any_ticket()["created"]
        return self.between("created", low, low + self.random.choice([30, 1000, 10_000, 40_000]))

    def random_text(self):
        subject = self.any_ticket()["subject"]
        first, second = subject[:2]
        kind = self.random.choice(["word", "word", "word", "phrase", "prefix"])
        if kind == "phrase" and first != second:
            both = intersection(self.word(first), self.word(second))
            return Query(f'"{first} {second}"', {
                key: score for key, score in both.scores.items()
                if (first, second) in zip(self.tickets[key]["subject"], self.tickets[key]["subject"][1:])
            })
        if kind == "prefix":
            # Three digits keep the expansions far below their limit. Without a weight, the model need not choose among them.
            prefix = f"word{self.random.randrange(100, 200)}"
            return self.unscored(f"({prefix}*)=>{{$weight: 0}}", lambda ticket: any(word.startswith(prefix) for word in ticket["subject"]))
        return self.word(self.random.choice(subject))

    def random_condition(self):
        """A condition without words."""
        kind = self.random.choice(["tags", "tags", "tags", "range", "range", "negated tags", "missing"])
        if kind == "negated tags":
            return self.negation(self.random_tags())
        if kind == "missing":
            return self.unscored("ismissing(@labels)", lambda ticket: "labels" not in ticket)
        return self.random_tags() if kind == "tags" else self.random_range()

    def random_filter(self):
        """Tags and further conditions without words, which is the kind of query that the server prunes most."""
        query = self.random_tags()
        for _ in range(self.random.choice([0, 1, 1, 1, 2])):
            query = intersection(query, self.random_condition())
        return query

    def random_tree(self, depth):
        if depth == 0:
            return self.random_text() if self.random.random() < 0.5 else self.random_condition()
        left = self.random_tree(self.random.randrange(depth))
        right = self.random_tree(self.random.randrange(depth))
        operator = self.random.choice(["and", "and", "and", "or", "optional", "and not", "weight"])
        if operator == "or":
            return Query(f"({left.text}) | ({right.text})", add_scores(left.scores, right.scores))
        if operator == "optional":
            return Query(f"({left.text}) ~({right.text})", {key: score + right.scores.get(key, 0.0) for key, score in left.scores.items()})
        if operator == "and not":
            return intersection(left, self.negation(right))
        both = intersection(left, right)
        if operator == "weight":
            return Query(f"({both.text})=>{{$weight: 3}}", {key: 3 * score for key, score in both.scores.items()})
        return both

    def random_query(self):
        return self.random_filter() if self.random.random() < 0.5 else self.random_tree(self.random.choice([0, 1, 1, 2]))


def add_scores(left, right):
    """The scores of a union."""
    return {**left, **{key: left.get(key, 0.0) + score for key, score in right.items()}}


def intersection(left, right):
    return Query(f"({left.text}) ({right.text})", {key: score + right.scores[key] for key, score in left.scores.items() if key in right.scores})
