"""The manual's links and source paths exist, its indexes are complete, and its generated pages are current."""

import functools
import os
import re
import subprocess
import sys
from urllib.parse import unquote

import pytest
import support
from manual_kit import FENCE, HEADING, prose
from support import ROOT

INDEXES = ["README.md", "bench/README.md", "tests/README.md", "tools/README.md"]
PAGES = [*INDEXES, *sorted(str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md"))]
SOURCE_FOLDERS = (".ci", "bench", "config", "deploy", "docs", "src", "tests", "tools")
FOREIGN_PATHS = ("target/", "src/redis-server")  # build output, and a path in Redis's checkout
LINK = re.compile(r"""\]\(([^)\s]+)[^)]*\)|^\[[^]]+\]: +(\S+)|\b(?:href|src|srcset)="([^"]+)\"""", re.M)


def anchors(page):
    """The anchors that GitHub generates for the headings of a page."""
    found = set()
    for heading in HEADING.findall(prose(page)):
        name = re.sub(r"[^\w -]", "", re.sub(r"\]\([^)]*\)", "", heading).strip().lower()).replace(" ", "-")
        anchor, repeats = name, 0
        while anchor in found:
            repeats += 1
            anchor = f"{name}-{repeats}"
        found.add(anchor)
    return found


def broken_links(page):
    broken = []
    for groups in LINK.findall(re.sub(r"`[^`\n]*`", "", prose(page))):
        link = "".join(groups)
        if re.match(r"[a-z]+:", link):
            continue
        path, _, anchor = unquote(link).partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (anchor and target.suffix == ".md" and anchor not in anchors(target)):
            broken.append(link)
    return broken


@functools.cache
def source_tree():
    """Every source file and folder, as "/src/lib.rs" or "/src/engine"."""
    paths = [*ROOT.iterdir(), *(path for folder in SOURCE_FOLDERS for path in (ROOT / folder).rglob("*"))]
    return [f"/{path.relative_to(ROOT)}" for path in paths]


def missing_sources(page):
    """Source paths in a page that do not exist. A path may omit leading folders, as in `engine/core.rs` or `core.rs`.

    A word is a source path if it ends in .rs, .py or .sh, or if it is code that starts with a top-level folder or a module of src/.
    """
    text = re.sub(r"\]\([^)]*\)|\w+://\S+", " ", page.read_text())
    code = [block for _, block in FENCE.findall(text)] + re.findall(r"`([^`\n]+)`", FENCE.sub("", text))
    folders = "|".join(re.escape(name) for name in (*SOURCE_FOLDERS, *(path.name for path in (ROOT / "src").iterdir() if path.is_dir())))
    start = r"(?<![\w./*$~>-])"
    named = re.findall(start + r"[\w.*][\w./*-]*\.(?:rs|py|sh)\b", text) + re.findall(start + rf"(?:{folders})/[\w./*-]*", "\n".join(code))

    def exists(name):
        pattern = re.compile("/" + re.escape(name.rstrip("/.").removeprefix("./")).replace(r"\*", "[^/]*") + "$")
        return any(pattern.search(path) for path in source_tree())

    return sorted({name for name in named if not name.startswith(FOREIGN_PATHS) and not exists(name)})


@pytest.mark.parametrize("page", PAGES)
def test_links_and_anchors_exist(page):
    assert broken_links(ROOT / page) == []


@pytest.mark.parametrize("page", PAGES)
def test_source_paths_exist(page):
    assert missing_sources(ROOT / page) == []


def test_the_checks_report_what_is_broken(scratch):
    page = scratch / "page.md"
    page.write_text(
        "# The `I/O` backend\n[a](#the-io-backend) [b](page.md#comment) [c](gone.md) ![d](gone.png) [e](https://example.com/gone.rs)\n"
        "`src/lib.rs`, `lib.rs`, `tests/blackbox/harness/*_kit.py`, `gone.rs`, `src/gone/`\n```sh\n# comment\ntools/gone.sh\n```\n"
    )
    assert broken_links(page) == ["page.md#comment", "gone.md", "gone.png"]
    assert missing_sources(page) == ["gone.rs", "src/gone/", "tools/gone.sh"]


def test_the_pages_that_messages_and_comments_name_exist():
    files = [path for folder in ("config", "deploy", "src", "tools") for path in (ROOT / folder).rglob("*") if path.is_file() and path.suffix != ".pyc"]
    named = {(name.decode(), str(path.relative_to(ROOT))) for path in files for name in re.findall(rb"\bdocs/[\w/-]+\.md", path.read_bytes())}
    assert named and sorted(pair for pair in named if not (ROOT / pair[0]).exists()) == []


@pytest.mark.parametrize("index, pattern", [("README.md", "docs/*.md"), ("docs/reference/README.md", "[a-z]*.md")])
def test_every_page_is_in_its_index(index, pattern):
    folder, text = (ROOT / index).parent, (ROOT / index).read_text()
    assert [page.name for page in folder.glob(pattern) if f"]({page.relative_to(folder)})" not in text] == []


def test_the_index_of_tools_lists_every_file():
    listed = re.findall(r"^\| `([^`]+)` \|", (ROOT / "tools/README.md").read_text(), re.M)
    assert sorted([*listed, "README.md"]) == sorted(path.name for path in (ROOT / "tools").glob("[!.]*") if path.is_file())


def test_the_generated_references_are_current(scratch):
    environment = dict(os.environ, SLOTWISE=support.default_slotwise(), SLOTWISE_OPTIONS="")
    subprocess.run([sys.executable, ROOT / "tools/reference.py", "--out", scratch], env=environment, check=True)
    for name in ("commands.md", "directives.md", "execution.md", "metrics.md", "slotwise-dump.md"):
        assert (ROOT / "docs/reference" / name).read_text().splitlines() == (scratch / name).read_text().splitlines(), "run tools/reference.py"
