"""The report's Markdown and its chart of cost against shard count. Nothing here measures."""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from bench.common import paired
from bench.throughput.scaling_chart import BOTTOM, LEFT, PANEL_HEIGHT, PANEL_WIDTH, RIGHT, SEPARATE, SHARDED, TOP, line, marker, text

BEGIN, END = "<!-- Figures: bench/run.py report --publish -->\n", "<!-- End of figures -->\n"
LEGEND = (f"*Ratio* is the median of the rounds' ratios to the better peer, with its {100 * paired.CONFIDENCE:.0f} % confidence interval.\n"
          f"≈ marks a tie: the interval comes within {100 * paired.TIE_MARGIN:.0f} % of 1. Otherwise **bold** marks a loss.")
MARKS: dict[paired.Verdict, str] = {"win": "{}", "tie": "≈{}", "loss": "**{}**"}

Costs = dict[str, dict[int, list[paired.Ratio]]]  # workload, shard count: the ratios to one shard with local keys and with any keys


@dataclass(frozen=True)
class Row:
    title: str
    samples: list[list[float]]  # by product and round; Slotwise first, then the peers
    is_rate: bool = False  # more is better
    headline: str = ""  # the title in the README, if the row appears there


@dataclass
class Section:
    text: str
    rows: list[Row] = field(default_factory=list)
    charts: dict[str, str] = field(default_factory=dict)  # SVG by file name
    columns: list[str] = field(default_factory=list)  # if given, so many consecutive rows share a line, and only the first is shown in full


def rounded(value: float) -> float:
    return float(f"{value:.3g}")


def number(value: float) -> str:
    return f"{rounded(value):,.0f}" if value >= 100 else f"{rounded(value):g}"


def table(head: list[str], rows: list[list[str]]) -> str:
    first, *rest = (f"| {' | '.join(cells)} |" for cells in (head, *rows))
    return "\n".join([first, "|---|" + "--:|" * (len(head) - 1), *rest])


def ratio_text(ratio: paired.Ratio, has_interval: bool = True) -> str:
    median, low, high = (f"{value:.3f}" if value < 0.1 else f"{value:.2f}" for value in ratio)
    return f"{median} ({low}–{high})" if has_interval else median


def marked(content: str, ratio: paired.Ratio, is_rate: bool) -> str:
    return MARKS[ratio.verdict(is_rate)].format(content)


def cells(row: Row, is_full: bool) -> list[str]:
    """Each product's median and the ratio, or one cell with the medians of Slotwise and the better peer."""
    ours, *peers = row.samples
    better = paired.strongest(ours, peers, row.is_rate)
    ratio = paired.ratio(ours, better)
    figure = marked(number(statistics.median(ours)), ratio, row.is_rate)
    if not is_full:
        return [f"{figure} ({number(statistics.median(better))})"]
    return [figure, *(number(statistics.median(peer)) for peer in peers), ratio_text(ratio, len(ours) > 1)]


def comparison(products: list[str], rows: list[Row], columns: Sequence[str] = ()) -> str:
    first, *others = columns or [""]
    lines = [rows[at:at + 1 + len(others)] for at in range(0, len(rows), 1 + len(others))]
    return table([first, *products, "Ratio", *others],
                 [[full.title, *cells(full, True), *(cell for row in rest for cell in cells(row, False))] for full, *rest in lines])


def page(introduction: str, products: list[str], sections: dict[str, Section]) -> str:
    parts = ["# Performance", introduction]
    for heading, section in sections.items():
        parts += [f"## {heading}", section.text]
        if section.rows:
            parts.append(comparison([product.split()[0] for product in products], section.rows, section.columns))
        parts += [f"![By shard count]({name})" for name in section.charts]
    return "\n\n".join(parts) + "\n"


def with_headlines(readme: str, conditions: str, products: list[str], sections: dict[str, Section]) -> str:
    """The README with new figures between its markers."""
    rows = [replace(row, title=row.headline) for section in sections.values() for row in section.rows if row.headline]
    figures = f"\n{comparison(products, rows)}\n\n{conditions}\n{LEGEND} [Performance](docs/performance.md) has the methods and more results.\n\n"
    return readme[:readme.index(BEGIN)] + BEGIN + figures + readme[readme.index(END):]


def cost_panel(workload: str, costs: dict[int, list[paired.Ratio]]) -> list[str]:
    highest = max(ratio.high for pair in costs.values() for ratio in pair)
    magnitude = 10 ** math.floor(math.log10(highest / 4))
    step = next(factor * magnitude for factor in (1, 2, 5, 10) if 4 * factor * magnitude >= highest)

    def at(shards: int, cost: float) -> tuple[float, float]:
        return LEFT + (RIGHT - LEFT) * math.log(shards, max(costs)), BOTTOM - (BOTTOM - TOP) * cost / (4 * step)

    parts = [text(20, 28, workload, weight="bold"), text((LEFT + RIGHT) / 2, BOTTOM + 34, "shards", "middle")]
    for cost in (step * tick for tick in range(5)):
        parts += [line([at(1, cost), at(max(costs), cost)], "#dddddd", 1), text(LEFT - 8, at(1, cost)[1] + 4, f"{cost:g}", "end")]
    parts += [text(at(shards, 0)[0], BOTTOM + 18, str(shards), "middle") for shards in costs]
    for column, color in enumerate((SEPARATE, SHARDED)):
        points = [at(shards, pair[column].median) for shards, pair in costs.items()]
        parts += [line([at(shards, pair[column].low), at(shards, pair[column].high)], color, 1) for shards, pair in costs.items()]
        parts += [line(points, color), *(marker(*point, color, True) for point in points)]
    return parts


def cost_chart(costs: Costs) -> str:
    height = 30 + math.ceil(len(costs) / 2) * PANEL_HEIGHT
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{2 * PANEL_WIDTH}" height="{height}" font-family="sans-serif" font-size="12">',
             '<rect width="100%" height="100%" fill="white"/>', text(20, 24, "CPU per request relative to one shard, with confidence intervals", weight="bold")]
    for x, color, label in ((520, SHARDED, "any keys"), (630, SEPARATE, "local keys")):
        parts += [line([(x, 20), (x + 20, 20)], color), text(x + 26, 24, label)]
    for index, (workload, curve) in enumerate(costs.items()):
        parts += [f'<g transform="translate({index % 2 * PANEL_WIDTH},{30 + index // 2 * PANEL_HEIGHT})">', *cost_panel(workload, curve), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
