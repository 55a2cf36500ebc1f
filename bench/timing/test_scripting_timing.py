"""Time bounds of scripts. tests/blackbox/transaction/test_scripting.py checks the behaviour."""

import re

import pytest
from support import Client


@pytest.mark.shards(1, 4)
def test_a_command_that_a_long_script_calls_is_charged_less_than_half_of_its_time(client: Client) -> None:
    client.must("EVAL", "local first = os.clock() while os.clock() - first < 0.3 do end return redis.call('GET', KEYS[1])", 1, "k")
    spent = dict(re.findall(rb"cmdstat_(\w+):calls=1,usec=(\d+)", client.must("INFO", "commandstats")))
    assert int(spent[b"get"]) * 2 < int(spent[b"eval"])
