"""Runs a command under a filter of system calls, such as container runtimes and hardened systemd units set.

usage: filtered.py (--refuse NAMES | --kill NAMES | --profile FILE) COMMAND ARG ...

NAMES are separated by commas: calls that are refused with EPERM, or for which the process is ended. FILE is a seccomp
profile in the form of Docker, containerd and Podman, as a process without capabilities gets it; rules that look at a
call's arguments count as if they held.
"""

import ctypes
import errno
import json
import os
import platform
import re
import struct
import sys
from pathlib import Path

ALLOW, REFUSE, KILL = 0x7FFF0000, 0x00050000, 0x80000000
LOAD, EQUALS, RETURN = 0x20, 0x15, 0x06
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS = 22, 38


def numbers():
    """Every call's number, out of the headers of the system's C library."""
    machine = platform.machine()
    names = [f"/usr/include/{machine}-linux-gnu/asm/unistd_64.h", "/usr/include/asm/unistd_64.h",
             "/usr/include/asm-generic/unistd.h"]
    for name in names:
        if os.path.exists(name):
            found = re.findall(r"#define __NR(?:3264)?_(\w+)\s+(\d+)", Path(name).read_text())
            return {call: int(number) for call, number in found}
    sys.exit("the numbers of system calls are not known here: install linux-libc-dev")


def of_profile(path):
    """What a profile says for each call, and for all others."""
    profile = json.loads(Path(path).read_text())
    actions = {}
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine())
    for rule in profile["syscalls"]:
        only = rule.get("includes", {})
        if only.get("caps") or architecture not in only.get("arches", [architecture]):
            continue
        action = ALLOW if rule["action"] == "SCMP_ACT_ALLOW" else REFUSE | rule.get("errnoRet", errno.EPERM)
        for name in rule["names"]:
            actions.setdefault(name, action)
    return actions, REFUSE | profile.get("defaultErrnoRet", errno.EPERM)


def install(actions, otherwise):
    """Puts the filter over this process and all that it starts."""
    known = numbers()
    program = struct.pack("HBBI", LOAD, 0, 0, 0)
    for name, action in actions.items():
        if name in known:
            program += struct.pack("HBBI", EQUALS, 0, 1, known[name]) + struct.pack("HBBI", RETURN, 0, 0, action)
    program += struct.pack("HBBI", RETURN, 0, 0, otherwise)
    buffer = ctypes.create_string_buffer(program, len(program))
    head = struct.pack("HxxxxxxQ", len(program) // 8, ctypes.addressof(buffer))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    if libc.prctl(PR_SET_SECCOMP, 2, ctypes.create_string_buffer(head, len(head)), 0, 0) != 0:
        sys.exit(f"no filter can be set here: {os.strerror(ctypes.get_errno())}")


def main():
    if len(sys.argv) < 4 or sys.argv[1] not in ("--refuse", "--kill", "--profile"):
        sys.exit(__doc__)
    way, what, command = sys.argv[1], sys.argv[2], sys.argv[3:]
    if way == "--profile":
        install(*of_profile(what))
    else:
        action = KILL if way == "--kill" else REFUSE | errno.EPERM
        install({name: action for name in what.split(",")}, ALLOW)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
