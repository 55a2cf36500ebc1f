"""The figures in the README: five that are fixed, and the clearest loss of the whole report."""

from typing import NamedTuple

from bench.common import paired
from bench.report import page
from bench.report.samples import DRAGONFLY, REDIS, SLOTWISE, VALKEY, Results, Rounds
from bench.report.tables import Comparison, printed_ratio, ratio_digits, strongest_setting, table

BEGIN, END = "<!-- Figures: bench/run.py report --publish -->\n", "<!-- End of figures -->\n"


class ReadmeError(Exception):
    """The figures cannot be put into the README. The message gives the reason."""


class Figure(NamedTuple):
    title: str
    rounds: Rounds
    is_rate: bool

    @property
    def ratio(self) -> paired.Ratio:
        """To the better of Redis and Valkey. The performance page prints the same ratio in that peer's column."""
        theirs = strongest_setting(self.rounds, [REDIS, VALKEY], self.is_rate)
        assert theirs is not None, "every comparison includes Redis and Valkey"
        return printed_ratio(self.rounds[SLOTWISE], theirs)

    @property
    def is_loss(self) -> bool:
        return self.ratio.verdict(self.is_rate) == "worse"

    @property
    def certain_loss(self) -> float:
        """The factor by which Slotwise is behind even at the favorable end of the confidence interval."""
        return paired.quotient(1, self.ratio.high) if self.is_rate else self.ratio.low

    def in_digits(self) -> str:
        """The ratio, with its interval if the figure has more than one round."""
        median, low, high = map(ratio_digits, self.ratio)
        return f"{median} ({low}–{high})" if len(self.rounds[SLOTWISE]) > 1 else median

    def in_words(self) -> str:
        median, verdict = self.ratio.median, self.ratio.verdict(self.is_rate)
        if verdict == "no clear difference":
            return verdict
        if median >= 2:
            difference = f"{ratio_digits(median)} times as high"
        else:
            difference = f"{round(100 * abs(median - 1), 1):g} % {'higher' if median > 1 else 'lower'}"
        return f"**worse: {difference}**" if self.is_loss else f"better: {difference}"


def fixed_figures(results: Results) -> list[Figure]:
    sections = results.sections
    return [
        Figure("GETs per second, without pipelining", sections["throughput"]["get"]["rate"], is_rate=True),
        Figure("GETs per second, in pipelines of 16", sections["throughput"]["get-pipelined"]["rate"], is_rate=True),
        Figure("SETs per second with `appendfsync everysec`, in pipelines of 16", sections["writes"]["set-pipelined"]["rate"], is_rate=True),
        Figure("Longest wait of other clients during HGETALL of a large hash", sections["stalls"]["hgetall"]["wait_ms"], is_rate=False),
        Figure("Memory for short strings with a TTL", sections["memory"]["strings-ttl"]["bytes"], is_rate=False),
    ]


def figures(results: Results) -> list[Figure]:
    """The fixed figures, and the clearest loss among all others. At least one of the returned figures is a loss."""
    chosen = fixed_figures(results)
    comparisons = [part for parts in page.sections(results).values() for part in parts if isinstance(part, Comparison)]
    others = [Figure(comparison.standalone_title.format(title), rounds, comparison.is_rate)
              for comparison in comparisons for title, rounds in comparison.rows.items() if not any(rounds is fixed.rounds for fixed in chosen)]
    if losses := [figure for figure in others if figure.is_loss]:
        chosen.append(max(losses, key=lambda figure: figure.certain_loss))
    if not any(figure.is_loss for figure in chosen):
        raise ReadmeError("the README must show a loss, but Slotwise is not clearly behind Redis or Valkey in any row")
    return chosen


def with_figures(readme: str, results: Results) -> str:
    """The README with new text between its markers."""
    if BEGIN not in readme or END not in readme:
        raise ReadmeError(f"README.md lacks the line {BEGIN.strip()} or the line {END.strip()}")
    conditions = results.conditions
    slotwise, redis, valkey = (page.product(conditions, server) for server in (SLOTWISE, REDIS, VALKEY))
    head = ["Measurement", "Ratio", "Result"]
    rows = [[figure.title, figure.in_digits(), figure.in_words()] for figure in figures(results)]
    more = "all results, a comparison with Dragonfly" if DRAGONFLY in conditions.versions else "all results"
    block = (f"\nEach ratio compares {slotwise} with the better of {redis} and {valkey}. Its confidence interval is in parentheses.\n"
             f"A difference counts as clear only if the whole interval is more than {100 * paired.MARGIN:.0f} % away from 1.\n\n"
             f"{table(head, rows)}\n\n"
             f"The servers shared {conditions.cpus} CPUs with their clients, and the first three rows use 50 clients and small values.\n"
             f"[Performance](docs/performance.md) has {more} and the command that measures your own machine.\n\n")
    return readme[:readme.index(BEGIN)] + BEGIN + block + readme[readme.index(END):]
