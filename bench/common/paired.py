"""Paired samples: how to compare servers on a host whose speed drifts.

In each round every server gives one short sample, in random order. Drift affects the samples of a round alike, so it cancels in their
ratio. The result is the median of those ratios, with the confidence interval of the sign test, which assumes no distribution.
"""

import math
import random
import statistics
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple, TypeVar

CONFIDENCE = 0.9
ROUNDS_FOR_CONFIDENCE = 5  # with fewer, even the range of all ratios has less than CONFIDENCE
# All rounds use the same processes, so the interval misses what differs between two starts of a server, such as its memory layout.
# A difference is therefore clear only if the whole interval is more than this margin away from 1.
MARGIN = 0.03

Subject = TypeVar("Subject")
Sample = TypeVar("Sample")
Verdict = Literal["better", "no clear difference", "worse"]


def alternate(subjects: Sequence[Subject], sample: Callable[[Subject], Sample], rounds: int) -> list[list[Sample]]:
    """The samples by subject and round."""
    samples: list[list[Sample]] = [[] for _ in subjects]
    for _ in range(rounds):
        for index in random.sample(range(len(subjects)), len(subjects)):
            samples[index].append(sample(subjects[index]))
    return samples


class Ratio(NamedTuple):
    median: float
    low: float
    high: float

    def verdict(self, is_rate: bool) -> Verdict:
        """For a rate more is better, otherwise less."""
        if self.low <= 1 + MARGIN and self.high >= 1 - MARGIN:
            return "no clear difference"
        return "better" if (self.low > 1) == is_rate else "worse"


def trimmed(count: int) -> int:
    """How many of `count` sorted values can go from each end while the rest still covers the true median with CONFIDENCE."""
    dropped, tail = 0, 1
    while 2 * (tail := tail + math.comb(count, dropped + 1)) / 2**count <= 1 - CONFIDENCE:
        dropped += 1
    return dropped


def quotient(ours: float, theirs: float) -> float:
    if theirs == 0:
        return math.inf if ours else 1.0
    return ours / theirs


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> Ratio:
    """Of samples that are paired by round, and not negative."""
    ratios = sorted(quotient(*pair) for pair in zip(ours, theirs, strict=True))
    dropped = trimmed(len(ratios))
    return Ratio(statistics.median(ratios), ratios[dropped], ratios[-1 - dropped])


def strongest(ours: Sequence[float], others: Sequence[Sequence[float]], is_rate: bool) -> Sequence[float]:
    """The samples among `others` against which ours do worst."""
    return (min if is_rate else max)(others, key=lambda theirs: ratio(ours, theirs).median)
