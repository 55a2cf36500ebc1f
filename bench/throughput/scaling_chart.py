"""Draws the curves of scaling.py as an SVG file, one panel for each workload."""

import math
from dataclasses import dataclass
from html import escape

COLUMNS_MAX = 3
PANEL_WIDTH, PANEL_HEIGHT, HEADER_HEIGHT = 380, 290, 90
LEFT, RIGHT, TOP, BOTTOM = 62, 360, 48, 240  # of the plot within a panel
SHARDED, SEPARATE, LINEAR = "#0072b2", "#d55e00", "#888888"
LABEL_DISTANCE_MIN = 22


@dataclass(frozen=True)
class Point:
    shards: int
    rate: float
    is_saturated: bool


@dataclass(frozen=True)
class Curve:
    """Both lists ascend from one shard."""

    workload: str
    variant: str
    sharded: list[Point]
    separate: list[Point]


def text(x: float, y: float, content: str, anchor: str = "start", weight: str = "normal") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-weight="{weight}">{escape(content.replace("`", ""))}</text>'


def line(points: list[tuple[float, float]], color: str, width: int = 2) -> str:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="{width}" stroke-dasharray="{4 if color == LINEAR else 0}"/>'


def marker(x: float, y: float, color: str, is_filled: bool) -> str:
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3.5" stroke="{color}" stroke-width="1.5" fill="{color if is_filled else "white"}"/>'


def rate_label(rate: float) -> str:
    return next((f"{rate / unit:g}{suffix}" for unit, suffix in ((1e6, "M"), (1e3, "k")) if rate >= unit), f"{rate:g}")


def panel(curve: Curve) -> list[str]:
    largest, base = curve.sharded[-1].shards, curve.sharded[0].rate
    highest = max(point.rate for point in curve.sharded + curve.separate)
    magnitude = 10 ** math.floor(math.log10(highest / 5))
    step = next(factor * magnitude for factor in (1, 2, 5, 10) if 5 * factor * magnitude >= highest)
    steps = math.ceil(highest / step)

    def at(shards: float, rate: float) -> tuple[float, float]:
        return LEFT + (RIGHT - LEFT) * shards / largest, BOTTOM - (BOTTOM - TOP) * rate / (steps * step)

    parts = [text(20, 16, curve.workload, weight="bold"), text(20, 32, curve.variant), text((LEFT + RIGHT) / 2, BOTTOM + 34, "shards", "middle")]
    for rate in (step * number for number in range(steps + 1)):
        parts += [line([at(0, rate), at(largest, rate)], "#dddddd", 1), text(LEFT - 8, at(0, rate)[1] + 4, rate_label(rate), "end")]
    labeled = math.inf
    for point in reversed(curve.sharded):
        if labeled - (x := at(point.shards, 0)[0]) >= LABEL_DISTANCE_MIN:
            parts.append(text(x, BOTTOM + 18, str(point.shards), "middle"))
            labeled = x
    linear_end = min(largest, steps * step / base)
    parts.append(line([at(0, 0), at(linear_end, base * linear_end)], LINEAR, 1))
    for points, color in ((curve.separate, SEPARATE), (curve.sharded, SHARDED)):
        parts.append(line([at(point.shards, point.rate) for point in points], color))
        parts += [marker(*at(point.shards, point.rate), color, point.is_saturated) for point in points]
    return parts


def chart(curves: list[Curve], conditions: str) -> str:
    columns = min(COLUMNS_MAX, max(2, len(curves)))
    width, height = columns * PANEL_WIDTH, HEADER_HEIGHT + math.ceil(len(curves) / columns) * PANEL_HEIGHT
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="12">',
             '<rect width="100%" height="100%" fill="white"/>',
             text(20, 24, "Requests per second by shard count", weight="bold"), text(20, 42, conditions)]
    for x, color, label in ((20, SHARDED, "one server"), (140, SEPARATE, "separate one-shard servers"), (360, LINEAR, "linear scaling")):
        parts += [line([(x, 62), (x + 20, 62)], color), text(x + 26, 66, label)]
    parts += [marker(500, 62, SHARDED, False), text(512, 66, "server not saturated")]
    for index, curve in enumerate(curves):
        row, column = divmod(index, columns)
        parts += [f'<g transform="translate({column * PANEL_WIDTH},{HEADER_HEIGHT + row * PANEL_HEIGHT})">', *panel(curve), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
