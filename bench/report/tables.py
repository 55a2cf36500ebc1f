"""Turns samples into Markdown tables whose figures cannot contradict each other.

The host's speed drifts, and the ratio of two medians is not the median of the paired ratios. Two rules follow from that:

- A table never shows an absolute figure for a peer. A reader could divide Slotwise's figure by it, and would not get the printed ratio.
- A comparison of rates shows no absolute figure at all. A reader would compare it with a rate that was measured minutes later.
"""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from bench.common import paired
from bench.report.samples import DRAGONFLY, IO_THREADS, REDIS, SLOTWISE, VALKEY, Rounds

PEERS = (REDIS, VALKEY, DRAGONFLY)  # in the order of the columns
NOT_MEASURED = "not measured"


def number(value: float) -> str:
    """With three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def ratio_digits(value: float) -> str:
    """Two decimals, or two significant digits for a small ratio."""
    return f"{value:#.2g}" if value < 0.1 else f"{value:.2f}"


def printed_ratio(ours: Sequence[float], theirs: Sequence[float]) -> paired.Ratio:
    """The paired ratio, rounded as the page prints it. Verdicts use the rounded values, so that a reader can check them."""
    return paired.Ratio(*(float(ratio_digits(value)) for value in paired.ratio(ours, theirs)))


def ratio_cell(ours: Sequence[float], theirs: Sequence[float], is_rate: bool) -> str:
    """The ratio, its interval if there was more than one round, and the verdict. A loss is bold."""
    ratio = printed_ratio(ours, theirs)
    interval = f" ({ratio_digits(ratio.low)}–{ratio_digits(ratio.high)})" if len(ours) > 1 else ""
    verdict = ratio.verdict(is_rate)
    cell = f"{ratio_digits(ratio.median)}{interval}, {verdict}"
    return f"**{cell}**" if verdict == "worse" else cell


def strongest_setting(rounds: Rounds, peers: Sequence[str], is_rate: bool) -> Sequence[float] | None:
    """Among the settings in which these peers ran, the samples against which Slotwise does worst. None if none of the peers was measured."""
    settings = [rounds[name] for peer in peers for name in (peer, peer + IO_THREADS) if name in rounds]
    return paired.strongest(rounds[SLOTWISE], settings, is_rate) if settings else None


def with_direction(measure: str, is_rate: bool) -> str:
    return f"{measure} ({'higher' if is_rate else 'lower'} is better)"


def table(head: list[str], rows: list[list[str]]) -> str:
    first, *rest = (f"| {' | '.join(cells)} |" for cells in (head, *rows))
    return "\n".join([first, "|" + "---|" * len(head), *rest])


@dataclass(frozen=True)
class Comparison:
    """A table of Slotwise's ratio to each peer."""

    measure: str  # the heading of the first column
    rows: dict[str, Rounds]  # by title
    standalone_title: str  # describes a row outside its section; {} stands for the row's title
    is_rate: bool = False
    # Whether a column shows Slotwise's own median. Only for sizes, and for times whose rows were all measured in the same rounds.
    shows_median: bool = False

    def __post_init__(self) -> None:
        assert not (self.is_rate and self.shows_median), "an absolute rate would be compared with those of other tables"

    def cell(self, rounds: Rounds, peer: str) -> str:
        theirs = strongest_setting(rounds, [peer], self.is_rate)
        return NOT_MEASURED if theirs is None else ratio_cell(rounds[SLOTWISE], theirs, self.is_rate)

    def __str__(self) -> str:
        peers = [peer for peer in PEERS if any(peer in rounds for rounds in self.rows.values())]
        head = [with_direction(self.measure, self.is_rate), *(["Slotwise"] if self.shows_median else []), *(f"Ratio to {peer.title()}" for peer in peers)]
        lines = []
        for title, rounds in self.rows.items():
            median = [number(statistics.median(rounds[SLOTWISE]))] if self.shows_median else []
            lines.append([title, *median, *(self.cell(rounds, peer) for peer in peers)])
        return table(head, lines)
