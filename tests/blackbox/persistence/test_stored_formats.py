"""Two builds with the same version store the same formats, and those of the last release still load."""

import json
import tarfile
from pathlib import Path

import pytest
import stored_formats
from lossless_kit import LOSSLESS, wait_for_reply, wait_until_in_sync
from persistence_kit import AOF, succeeds, unpack_release
from power_kit import edit_manifest
from support import ROOT, wait_until


def test_a_stored_format_changes_only_with_the_version():
    pinned = json.loads(stored_formats.PINNED.read_text())
    assert stored_formats.describe() == pinned["formats"], "raise the version in Cargo.toml, then run tests/blackbox/harness/stored_formats.py"
    assert stored_formats.version() == pinned["version"], "run tests/blackbox/harness/stored_formats.py"
    assert f"\n## {pinned['version']}\n" in (ROOT / "docs/reference/changelog.md").read_text()


def test_every_format_of_0_3_0_but_the_watermark_is_unchanged():
    """While this holds, the tests that reload today's files also cover those of 0.3.0."""
    released = json.loads(stored_formats.PINNED.with_name("formats-0.3.0.json").read_text())["formats"]
    current = json.loads(stored_formats.PINNED.read_text())["formats"]
    changed = [name for name, old in released.items() if not (set(old) <= set(current[name]) if isinstance(old, list) else old == current[name])]
    assert changed == ["type Watermark"], "add a test that loads this format as 0.3.0 has written it"


@pytest.mark.parametrize("is_truncated", [False, True])
def test_the_watermark_of_0_3_0_and_0_4_0_still_guards_its_aof(servers, scratch, is_truncated):
    """The archive has the directory of a lossless node of 0.4.0, which has set a key twice and shut down."""
    with tarfile.open(stored_formats.PINNED.with_name("watermark-1.tar.xz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # missing before Python 3.11.4
        archive.extractall(scratch)
    directory = scratch / "lossless"
    if is_truncated:
        (directory / "appendonlydir/appendonly.aof.1.1.1.incr.aof").write_bytes(b"")
    for _ in range(2):  # the second start reads what the first has written
        with servers.slotwise("--dir", str(directory), *AOF, *LOSSLESS, "--cluster-enabled", "yes") as server:
            wait_for_reply(server, ("GET", "key"), b"restarted without all" if is_truncated else b"second")
            if not is_truncated:
                wait_until(lambda: (directory / "nodes.conf.watermark").read_bytes().startswith(b"slotwise-watermark 2"), 20, "the new format")


@pytest.mark.parametrize("name", ["snapshot", "log", "base", "lossless"])
def test_every_type_in_the_files_of_the_last_0_2_build_still_loads(servers, client, scratch, name):
    """A server with two shards wrote the samples that do not expire, an index with one document, and a function."""
    unpack_release(3, scratch)
    succeeds("check", scratch / name)
    options = {"snapshot": (), "lossless": (*AOF, *LOSSLESS, "--cluster-enabled", "yes")}.get(name, AOF)
    with servers.slotwise("--dir", str(scratch / name), *options, shards=3) as server, server.client() as loaded:
        if name == "lossless":
            wait_until_in_sync([server])
        keys = {key.decode() for key in loaded.must("KEYS", "*")} - {"doc:1"}
        assert len(keys) == 22
        stored_formats.create(client, keys)
        assert {key: loaded.must("DUMP", key) for key in keys} == {key: client.must("DUMP", key) for key in keys}
        assert loaded.must("FCALL", "one", 0) == 1
        wait_until(lambda: loaded.call("FT.SEARCH", "index", "run", "NOCONTENT") == [1, b"doc:1"], 10, "the index")


@pytest.mark.parametrize(("name", "has_rebooted"), [("journal", False), ("journal", True), ("gap", False)])
def test_the_files_of_a_crashed_0_5_0_still_load(servers, scratch, name, has_rebooted):
    """A server with two shards set the keys 0 to 9 and was killed. In "journal", only the journal has them. In "gap", one append had
    failed and was repeated under a new number."""
    unpack_release(4, scratch)
    boot = "an-earlier-boot" if has_rebooted else Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    edit_manifest(scratch / name, "boot", boot)
    with servers.slotwise("--dir", str(scratch / name), *AOF, "--aof-load-truncated", "no") as server:
        assert server.client().must("MGET", *range(10)) == [b"%d" % number * 3000 for number in range(10)]
