"""The report's Markdown and its chart of cost against shard count. Nothing here measures."""

import math
from dataclasses import dataclass, field

from bench.throughput.scaling_chart import BOTTOM, LEFT, PANEL_HEIGHT, PANEL_WIDTH, RIGHT, SEPARATE, SHARDED, TOP, line, marker, text

BEGIN, END = "<!-- Figures: bench/run.py report --publish -->\n", "<!-- End of figures -->\n"
LEGEND = "**Bold** marks where Slotwise is behind the better peer."

Costs = dict[str, dict[int, list[float]]]  # workload, shard count: microseconds with local keys and with any keys


@dataclass(frozen=True)
class Row:
    title: str
    values: list[float]  # Slotwise first, then the peers
    is_rate: bool = False  # more is better
    is_headline: bool = False  # also in the README


@dataclass
class Section:
    text: str
    rows: list[Row] = field(default_factory=list)
    charts: dict[str, str] = field(default_factory=dict)  # SVG by file name


def rounded(value: float) -> float:
    return float(f"{value:.3g}")


def number(value: float) -> str:
    return f"{rounded(value):,.0f}" if value >= 100 else f"{rounded(value):g}"


def table(head: list[str], rows: list[list[str]]) -> str:
    first, *rest = (f"| {' | '.join(cells)} |" for cells in (head, *rows))
    return "\n".join([first, "|---|" + "--:|" * (len(head) - 1), *rest])


def comparison(products: list[str], rows: list[Row]) -> str:
    def cells(row: Row) -> list[str]:
        ours, *peers = map(rounded, row.values)
        loses = ours < max(peers) if row.is_rate else ours > min(peers)
        return [row.title, f"**{number(ours)}**" if loses else number(ours), *map(number, peers)]

    return table(["", *products], [cells(row) for row in rows])


def page(introduction: str, products: list[str], sections: dict[str, Section]) -> str:
    parts = ["# Performance", introduction]
    for heading, section in sections.items():
        parts += [f"## {heading}", section.text]
        if section.rows:
            parts.append(comparison(products, section.rows))
        parts += [f"![{heading}: chart by shard count]({name})" for name in section.charts]
    return "\n\n".join(parts) + "\n"


def with_headlines(readme: str, host: str, products: list[str], sections: dict[str, Section]) -> str:
    """The README with new figures between its markers."""
    rows = [row for section in sections.values() for row in section.rows if row.is_headline]
    note = f"One run with default settings on {host}, shared with the clients and replicas.\n{LEGEND}"
    figures = f"\n{comparison(products, rows)}\n\n{note} [Performance](docs/performance.md) has the methods and more results.\n\n"
    return readme[:readme.index(BEGIN)] + BEGIN + figures + readme[readme.index(END):]


def cost_panel(workload: str, costs: dict[int, list[float]]) -> list[str]:
    highest = max(map(max, costs.values()))
    magnitude = 10 ** math.floor(math.log10(highest / 4))
    step = next(factor * magnitude for factor in (1, 2, 5, 10) if 4 * factor * magnitude >= highest)

    def at(shards: int, cost: float) -> tuple[float, float]:
        return LEFT + (RIGHT - LEFT) * math.log(shards, max(costs)), BOTTOM - (BOTTOM - TOP) * cost / (4 * step)

    parts = [text(20, 28, workload, weight="bold"), text((LEFT + RIGHT) / 2, BOTTOM + 34, "shards", "middle")]
    for cost in (step * tick for tick in range(5)):
        parts += [line([at(1, cost), at(max(costs), cost)], "#dddddd", 1), text(LEFT - 8, at(1, cost)[1] + 4, f"{cost:g} µs", "end")]
    parts += [text(at(shards, 0)[0], BOTTOM + 18, str(shards), "middle") for shards in costs]
    for column, color in enumerate((SEPARATE, SHARDED)):
        points = [at(shards, pair[column]) for shards, pair in costs.items()]
        parts += [line(points, color), *(marker(*point, color, True) for point in points)]
    return parts


def cost_chart(costs: Costs) -> str:
    height = 30 + math.ceil(len(costs) / 2) * PANEL_HEIGHT
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{2 * PANEL_WIDTH}" height="{height}" font-family="sans-serif" font-size="12">',
             '<rect width="100%" height="100%" fill="white"/>', text(20, 24, "CPU per request by shard count", weight="bold")]
    for x, color, label in ((400, SHARDED, "any keys"), (520, SEPARATE, "local keys")):
        parts += [line([(x, 20), (x + 20, 20)], color), text(x + 26, 24, label)]
    for index, (workload, curve) in enumerate(costs.items()):
        parts += [f'<g transform="translate({index % 2 * PANEL_WIDTH},{30 + index // 2 * PANEL_HEIGHT})">', *cost_panel(workload, curve), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
