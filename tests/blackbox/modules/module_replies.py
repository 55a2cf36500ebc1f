"""Decides whether two replies to a module command agree, apart from ties, rounding, error wording and the intended differences."""

import json
import math
import re

from support import ErrorReply

TS_SIZES = {b"memoryUsage", b"chunkCount"}
INDEX_FIELDS = [b"index_name", b"index_options", b"index_definition", b"attributes"]

#: The intended differences. Each pattern matches the description of a difference, which is the command and then both values.
INTENDED = {
    "beside some filters, Redis divides a word's score by its position": r"(@[np]:|@g:\{\w+[|*]).* SCORER (TFIDF\S*|BM25) .*\n(?!.*total)",
    "with INORDER, Redis lets one word stand for two words of the query": r"\b(([a-z]{3})\w* \2|coat jacket|jacket coat|coats jacket).*(inorder|INORDER)",
    "with SLOP, Redis misses a pair whose first word matches both words of the query":
        r"FT.SEARCH i (coats jacket|jacket coats|coat jackets|jackets coat) .*SLOP",
    "despite a field modifier, Redis lets a phrase continue in the next field": r'FT.SEARCH i @t:"night run"',
    "Redis does not rank a filtered vector range by distance": r"FT.HYBRID.* RADIUS \S+ FILTER(?!.*LINEAR)",
    "with a field modifier, Redis scores a correction by all fields": r"FT.SPELLCHECK i @.*\n.*': \[0\] ",
    "Redis does not always find the shortest text of a double": r"TDIGEST\..*\n.*has b'(-?\d+\.\d{,4})\d', Redis b'\1\d(9{6,}|0{6,})\d'$",
    "Redis mixes bytes and characters in the score of a suggestion": r"FT.SUGGET \w+ \S*[éü]",
    "Redis scores some fuzzy suggestions of the prefix's length as exact matches": r"FT.SUGGET \w+ HELL FUZZY",
    "with LATEST, Redis can omit all samples of a reverse range that ends before the open bucket": r"(MREVRANGE|REVRANGE a:rule) \S+ \d+ LATEST",
    "with LATEST, Redis has no buckets in a reverse range of a series whose source was deleted": r"REVRANGE.* LATEST .*AGGREGATION.*\n.*Redis \[\]$",
    "Redis omits the empty twa buckets before the sample that LATEST adds": r"(M(REV)?RANGE|RANGE a:rule) .* LATEST .* twa .*EMPTY",
    "first, last and EMPTY have the corrections of Redis 8.10": r"REVRANGE.* (first|last) |RANGE(?! (\S+ )?- \+).* EMPTY",
    "with a filter, Redis interpolates twa from other samples, at times far outside their range": r"RANGE.* FILTER_BY.* twa ",
}


def intention(found):
    """The reason for a difference, if it is intended."""
    return next((reason for reason, pattern in INTENDED.items() if re.search(pattern, found)), None)


def as_map(reply):
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2]))


def unordered(_, reply):
    return reply if isinstance(reply, dict) else sorted(reply, key=repr)


def by_score(hits, score, key):
    """The scores in order, and the hits by key. Those with equal scores may be in any order."""
    return [[score(it) for it in hits], {key(it): it for it in hits}]


def outline(reply):
    """Replaces each summary by whether it has fragments and highlights. The servers choose different fragments."""
    if isinstance(reply, dict):
        return {name: [it.endswith((b"... ", b"/")), b"<b>" in it] if name in (b"t", b"b") else outline(it) for name, it in reply.items()}
    return [outline(it) for it in reply] if isinstance(reply, list) else reply


def search_reply(command, reply):
    if "SUMMARIZE" in command:
        return outline(search_reply([], reply))
    if isinstance(reply, dict):
        is_scored = "WITHSCORES" in command
        return reply | {b"results": by_score(reply[b"results"], lambda it: it[b"score"], lambda it: it[b"id"])} if is_scored else reply
    if "WITHSCORES" in command:
        return {"total": reply[0], "results": by_score([list(it) for it in zip(reply[1::2], reply[2::2])], lambda it: it[1], lambda it: it[0])}
    return [as_map(it) if isinstance(it, list) else it for it in reply]


def hybrid_reply(command, reply):
    hits = [as_map(it) for it in as_map(reply)[b"results"]]
    return hits if "SORTBY" in command else by_score(hits, lambda it: it[b"__score"], lambda it: it[b"__key"])


def rows(reply):
    """Without the total, which in Redis is not the number of rows."""
    return reply[b"results"] if isinstance(reply, dict) else [as_map(it) for it in reply[1:]]


def page(reply):
    return {"rows": rows(reply[0]), "is last": reply[1] == 0}


def edit_distance(a, b):
    row = list(range(len(b) + 1))
    for x in a:
        above, row = row, [row[0] + 1]
        for at, y in enumerate(b):
            row.append(min(above[at] + (x != y), above[at + 1] + 1, row[at] + 1))
    return row[-1]


def corrections(reply, keeps):
    if isinstance(reply, dict):
        terms = {term: [[score, word] for it in words for word, score in it.items()] for term, words in reply[b"results"].items()}
    else:
        terms = {term: words for _, term, words in reply}
    return [[term, by_score([it for it in words if keeps(term, it[1])], lambda it: it[0], lambda it: it[1])[::-1]] for term, words in terms.items()]


def both_corrections(command, ours, theirs):
    """Redis also suggests its internal terms for stems and synonym groups, and some words beyond the distance."""
    most = int(command[command.index("DISTANCE") + 1]) if "DISTANCE" in command else 1
    return corrections(ours, lambda *_: True), corrections(theirs, lambda term, word: word[:1] not in b"+~" and edit_distance(term, word) <= most)


NORMALIZERS = {
    "FT.SEARCH": search_reply,
    "FT.HYBRID": hybrid_reply,
    "FT.AGGREGATE": lambda command, reply: page(reply) if "WITHCURSOR" in command else rows(reply),
    "FT.CURSOR": lambda command, reply: page(reply) if "READ" in command else reply,
    "FT.INFO": lambda _, reply: {name: as_map(reply)[name] for name in INDEX_FIELDS},
    "FT.SYNDUMP": lambda _, reply: as_map(reply),
    "TS.INFO": lambda _, reply: {name: value for name, value in as_map(reply).items() if name not in TS_SIZES},
    # Redis lists several paths in random order.
    "JSON.GET": lambda command, reply: json.dumps(json.loads(reply), sort_keys=True) if len(command) == 4 else reply,
    **dict.fromkeys(["FT._LIST", "FT.TAGVALS", "FT.DICTDUMP", "TS.QUERYINDEX", "TS.MGET", "TS.MRANGE", "TS.MREVRANGE"], unordered),
}


def differs_by_rounding(ours, theirs):
    """Equal numbers must have the same notation, except for a 17th digit."""
    try:
        a, b = float(ours), float(theirs)
    except (TypeError, ValueError):
        return False
    is_rounded = a != b or isinstance(ours, bytes) and min(len(ours), len(theirs)) >= 16 and (b"E" in ours) == (b"E" in theirs)
    return math.isnan(a) and math.isnan(b) or is_rounded and math.isclose(a, b, rel_tol=2e-6, abs_tol=1e-6)


def first_difference(ours, theirs):
    if type(ours) is type(theirs):
        if isinstance(ours, dict) and ours.keys() == theirs.keys():
            return next((f"{key}: {it}" for key in ours if (it := first_difference(ours[key], theirs[key]))), None)
        if isinstance(ours, list) and len(ours) == len(theirs):
            return next((f"[{at}] {it}" for at, it in enumerate(map(first_difference, ours, theirs)) if it), None)
        if ours == theirs or isinstance(ours, ErrorReply) or not isinstance(ours, int) and differs_by_rounding(ours, theirs):
            return None
    return f"Slotwise has {ours!r:.300}, Redis {theirs!r:.300}"


def difference(command, ours, theirs):
    """Describes the first difference, if there is one."""
    if type(ours) is type(theirs) and ours is not None and not isinstance(ours, ErrorReply):
        if command[0] == "FT.SPELLCHECK":
            ours, theirs = both_corrections(command, ours, theirs)
        elif normalize := NORMALIZERS.get(command[0]):
            ours, theirs = normalize(command, ours), normalize(command, theirs)
    found = first_difference(ours, theirs)
    return found and f"{' '.join(it if isinstance(it, str) else it.hex() for it in command):.300}\n    {found}"
