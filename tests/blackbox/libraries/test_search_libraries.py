"""redisvl, redis-om, langchain-redis and langgraph-checkpoint-redis work unchanged.

The scenarios are in search/. They run in a virtual environment of their own, and in one process, because the imports take seconds.
"""

import re
import subprocess
from pathlib import Path

import programs
import pytest
from support import ROOT

SCENARIOS = Path(__file__).with_name("search")


@pytest.mark.shards(1, 4)
def test_the_documented_uses_of_the_search_libraries(server):
    python = programs.require(ROOT / "target/venv-search/bin/python")
    url = f"redis://127.0.0.1:{server.port}"
    # Nothing is inherited: LangChain's variables could turn on its tracing service.
    environment = {"REDIS_URL": url, "REDIS_OM_URL": url, "OPENBLAS_NUM_THREADS": "1"}
    done = subprocess.run([python, "-W", "ignore", "-m", "unittest", "discover", "-p", "with_*.py"], cwd=SCENARIOS, env=environment,
                          stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    scenarios = sum(len(re.findall(r"def test_", path.read_text())) for path in SCENARIOS.glob("with_*.py"))
    assert f"Ran {scenarios} tests" in done.stderr
