"""Tells failures that docs/compatibility.md announces (arrays, modules) from all others."""

import re

TYPES = {
    "arrays": r"AR[A-Z]+",
    "modules": r"(FT|TS)\.[A-Z]+",
}
UNKNOWN = r"unknown command '?{0}\b|\b{0} command doesn't exist"


def left_out(said):
    """The type that a failed test has asked for, if it is one that is left out."""
    return next((name for name, commands in TYPES.items() if re.search(UNKNOWN.format(f"(?:{commands})"), said, re.I)), None)
