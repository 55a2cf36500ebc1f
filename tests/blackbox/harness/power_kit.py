"""Imitates a power failure by editing the manifest of an AOF."""

import re
from pathlib import Path

from cluster_kit import kill


def manifest(directory):
    return Path(directory, "appendonlydir", "slotwise.manifest")


def crc64(data):
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return crc


def edit_manifest(directory, field, value):
    body = manifest(directory).read_text().rpartition("end ")[0]
    body = re.sub(rf"(?m)^{field} .*$", f"{field} {value}", body)
    manifest(directory).write_text(f"{body}end {crc64(body.encode()):016x}\n")


def lose_power(server, directory=None):
    """Kills the server, and makes the next start find that the machine has rebooted."""
    kill(server)
    edit_manifest(directory or server.dir, "boot", "an-earlier-boot")
