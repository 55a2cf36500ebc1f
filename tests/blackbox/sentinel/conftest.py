"""Runs the Sentinel tests over mixes of Slotwise, Redis and Valkey nodes."""

import pytest
from sentinel_kit import Deployment

# The kinds of the primary and its two replicas.
MIXES = ["s4,r,s1"]
SOAK_MIXES = ["r,s4,s4", "s2,s2,r", "s1,v,s4"]


@pytest.fixture(params=[*MIXES, *(pytest.param(mix, marks=pytest.mark.soak) for mix in SOAK_MIXES)])
def deployment(request, servers):
    made = Deployment(servers, request.param)
    yield made
    made.close()
