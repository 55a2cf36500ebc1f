"""A cluster keeps one history when the network between its hosts is cut.

Each round cuts off the primary that has a replica, writing on it all the while, and heals the cut again:

- the minority stops taking writes before the majority has replaced it;
- the majority goes on with the replica in its place;
- once healed there is one history: the old primary follows the new one, and both have the same data;
- every write that WAIT has acknowledged is there.
"""

import random

import pytest
from partition_kit import NODE_TIMEOUT_MS, cluster_on_hosts, one_round

# The majority waits longer than the minority, so that scheduling delays cannot reorder them.
# bench/timing/test_cluster_timing.py checks how soon the minority stops.
MAJORITY_TIMEOUT_MS = 3 * NODE_TIMEOUT_MS


@pytest.mark.root
@pytest.mark.parametrize("kinds", ["ssss", pytest.param("srsr", marks=pytest.mark.soak), pytest.param("rsrs", marks=pytest.mark.soak)])
def test_a_partition_leaves_one_history_with_all_acknowledged_writes(servers, kinds, seed, size):
    chance = random.Random(seed)
    with cluster_on_hosts(servers, kinds) as (network, hosts):
        old, new, number = hosts[0], hosts[3], 0
        for _ in range(size(1, 8)):
            number, _ = one_round(network, hosts, old, new, chance.random() < 0.5, number, MAJORITY_TIMEOUT_MS)
            old, new = new, old
