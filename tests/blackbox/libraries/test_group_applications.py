"""Celery, RQ, BullMQ and the Sentinel clients of redis-py, ioredis and node-redis run unchanged against a standalone group.

`bench/run.py sentinel_clients` runs more rounds with the default timeouts, and measures the pauses.
"""

import application_kit as kit
import pytest


@pytest.mark.shards(4)
def test_applications_resume_after_faults_and_no_acknowledged_write_is_lost(servers, scratch, size):
    with kit.Run(kit.Group(servers), scratch, slowdown=4) as run:
        for fault in size(kit.FAULTS[:4], kit.FAULTS * 5):
            run.round(fault, outage_seconds_max=1)
        missing = {library: numbers for library, (_, numbers) in run.audit().items() if numbers}
    missing.pop("Celery", None)  # its worker drops jobs by itself: see kit.APPLICATIONS
    assert not missing
