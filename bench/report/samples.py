"""The raw results of a run of the report. They hold no wording, so the page can be written again without measuring again."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from bench.report.interference import Interference

SLOTWISE, REDIS, VALKEY, DRAGONFLY = "slotwise", "redis", "valkey", "dragonfly"
IO_THREADS = "+io-threads"  # appended to the name of Redis or Valkey when it runs with an I/O thread for each CPU

# One figure, such as the rate of one workload: for each server, its value in each round. All values of a round were measured back to back.
Rounds = dict[str, list[float]]
# A section's results, by the name of the workload and then by the name of the figure.
Samples = dict[str, dict[str, Rounds]]


@dataclass(frozen=True)
class Conditions:
    """Everything that two runs must have in common before their sections may share a page."""

    versions: dict[str, str]  # by server
    build_times: dict[str, int]  # the modification time of each server's binary, which tells two builds of one version apart
    library_versions: dict[str, str]  # by job queue library
    cpus: int
    cpu_model: str
    kernel: str
    shards: int
    io_backend: str
    is_quick: bool
    rounds: int
    seconds: float
    keys: int
    elements: int


@dataclass
class Results:
    conditions: Conditions
    sections: dict[str, Samples] = field(default_factory=dict)
    interference: dict[str, Interference] = field(default_factory=dict)  # by section

    def save(self, path: Path) -> None:
        """Replaces the file atomically, so that an interrupted run keeps its finished sections."""
        unfinished = path.with_suffix(".tmp")
        unfinished.write_text(json.dumps(asdict(self), separators=(",", ":")).replace("]},", "]},\n") + "\n")
        unfinished.replace(path)


def load(path: Path) -> Results:
    saved = json.loads(path.read_text())
    interference = {name: Interference(*shares) for name, shares in saved["interference"].items()}
    return Results(Conditions(**saved["conditions"]), saved["sections"], interference)


def shortened(samples: Samples) -> Samples:
    """Keeps five significant digits of each value. Further digits are noise, and would triple the size of the file."""
    def shorten(rounds: Rounds) -> Rounds:
        return {server: [float(f"{value:.5g}") for value in values] for server, values in rounds.items()}

    return {workload: {figure: shorten(rounds) for figure, rounds in figures.items()} for workload, figures in samples.items()}
