"""The `topology` fixture, and the parametrization of replication tests by what stands at the ends of the link.

A variant is PRIMARY:REPLICA, each a kind of node (sN, r, r8 or v; see replication_kit.py), optionally followed by
-dual (Valkey's dual-channel replication) or -tls. To choose variants:

    REPLICATION_ENDS=s2:s5,v:s4-dual tools/test.sh tests/blackbox/replication

With r:r the tests check themselves: a test that Redis does not pass against itself is wrong.
"""

import os

import pytest
from replication_kit import Topology

pytest.register_assert_rewrite("replication_helpers")

DEFAULT_ENDS = ("s4:r", "r:s4", "s4:s1")
SOAK_ENDS = (
    *DEFAULT_ENDS, "r:r", "s1:r", "r:s1", "s2:s5", "s4:s4", "s2:s4", "s5:s3", "s4:s4-tls",
    *(ends + mode for ends in ("s1:v", "v:s1", "s4:v", "v:s4") for mode in ("", "-dual")),
)
MODES = ("dual", "tls")


def pytest_configure(config):
    config.addinivalue_line(
        "markers",
        "ends(about, default=None, soak=None, only=None): run once per pair of ends. `about` is 'both', 'chain' (primary, replica, "
        "primary), 'primary' or 'replica'; `default` and `soak` replace the usual variants; only(primary, replica) filters them",
    )


def parse(variant):
    ends, *modes = variant.split("-")
    if ends.count(":") != 1 or not set(modes) <= set(MODES):
        raise pytest.UsageError(f"unknown ends {variant!r}: expected PRIMARY:REPLICA, optionally followed by -dual or -tls")
    return *ends.split(":"), modes


def applies(marker, variant):
    """A test about one end runs with Redis or the same kind at the other end, so that it is not repeated."""
    primary, replica, _ = parse(variant)
    other_end = {"both": None, "chain": None, "primary": replica, "replica": primary}[marker.args[0]]
    only = marker.kwargs.get("only")
    return (other_end in (None, "r") or primary == replica) and (only is None or only(primary, replica))


def pytest_generate_tests(metafunc):
    marker = metafunc.definition.get_closest_marker("ends")
    if marker is None:
        return
    variants = marker.kwargs.get("default", DEFAULT_ENDS)
    if chosen := os.environ.get("REPLICATION_ENDS"):
        variants = chosen.split(",")
    elif metafunc.config.option.soak:
        variants = dict.fromkeys((*variants, *marker.kwargs.get("soak", SOAK_ENDS)))
    variants = [one for one in variants if applies(marker, one)]
    assert variants or chosen, f"no ends apply to {metafunc.definition.name}"
    # An empty list would be reported as a skip.
    metafunc.parametrize("topology", variants or [pytest.param(None, marks=pytest.mark.ends("both", deselect=True))], indirect=True)


def pytest_collection_modifyitems(config, items):
    unwanted = [item for item in items if any(marker.kwargs.get("deselect") for marker in item.iter_markers("ends"))]
    config.hook.pytest_deselected(items=unwanted)
    items[:] = [item for item in items if item not in unwanted]


@pytest.fixture
def topology(request, servers):
    """Starts the nodes of a test. Without an `ends` marker both ends are Slotwise with four shards."""
    primary, replica, modes = parse(getattr(request, "param", "s4:s4"))
    if "tls" in modes:
        request.getfixturevalue("tls_everywhere")
    made = Topology(servers, primary, replica, ())
    if "dual" in modes:
        made.valkey_options = ("--dual-channel-replication-enabled", "yes")
    yield made
    made.close()
