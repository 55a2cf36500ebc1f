"""Draws the CPU time per request against the shard count, as an SVG file with one panel for each workload."""

import math

from bench.common import paired
from bench.throughput.scaling_chart import BOTTOM, LEFT, PANEL_HEIGHT, PANEL_WIDTH, RIGHT, SEPARATE, SHARDED, TOP, line, marker, text

Costs = dict[str, dict[int, list[paired.Ratio]]]  # by workload and shard count: the ratios to one shard with local keys and with any keys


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
             '<rect width="100%" height="100%" fill="white"/>', text(20, 24, "CPU time per request relative to one shard (lower is better)", weight="bold")]
    for x, color, label in ((520, SHARDED, "any keys"), (630, SEPARATE, "local keys")):
        parts += [line([(x, 20), (x + 20, 20)], color), text(x + 26, 24, label)]
    for index, (workload, curve) in enumerate(costs.items()):
        parts += [f'<g transform="translate({index % 2 * PANEL_WIDTH},{30 + index // 2 * PANEL_HEIGHT})">', *cost_panel(workload, curve), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
