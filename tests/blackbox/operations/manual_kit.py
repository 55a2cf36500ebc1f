"""Reads the examples of the manual, and runs them line by line on loopback, with their ports and directories substituted."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import ports
import programs
import support
from support import ROOT

FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
# Commands that run until they are interrupted, or open a window.
INTERACTIVE = re.compile(r"--stat\b|--latency\b|-cli.* PSUBSCRIBE |^top |^xdg-open ")
HEADING = re.compile(r"^#+ +(.+)$", re.M)


def prose(page):
    """The text of a page, with code blocks blanked out so that offsets stay valid."""
    return FENCE.sub(lambda block: " " * len(block[0]), page.read_text())


def commands(page, heading=None, count=None):
    """The command lines between a heading and the next one, or in its first `count` blocks; without a heading, in the page's first block."""
    text = (ROOT / page).read_text()
    if heading:
        headings = list(HEADING.finditer(prose(ROOT / page)))
        begin = next((one.end() for one in headings if one[1] == heading), None)
        assert begin, f"{page} has no heading {heading!r}"
        text = text[begin:next((one.start() for one in headings if one.start() > begin), None)]
    blocks = [block for language, block in FENCE.findall(text) if language == "sh"]
    script = "".join(blocks[:count] if heading else blocks[:1]).replace("\\\n", " ")
    lines = [line.strip() for line in script.splitlines() if shlex.split(line, comments=True) and not INTERACTIVE.search(line)]
    assert lines, f"{page} has no commands under {heading!r}"
    return lines


def program_text(page, language):
    """The only code block of a page in this language."""
    [block] = (block for block_language, block in FENCE.findall((ROOT / page).read_text()) if block_language == language)
    return block


class Machine:
    """Runs the manual's commands with /etc and /var below a scratch directory, and with free ports."""

    SERVERS = ("slotwise", "redis-server", "tools/run.sh")
    # Anything else fails the test, so that an edit of the manual cannot install packages or stop the machine's services.
    TOOLS = ("redis-cli", "redis-benchmark", "valkey-cli", "slotwise-cli", "slotwise-dump", "cp", "curl", "find", "gzip", "mkdir", "printf", "until")

    def __init__(self, root):
        self.root = root
        self.ports = {port: ports.free_port() for port in (6379, 6380, 9121, 9122, 26379)}
        self.servers = {}
        self.redis = "r"
        self.password = None  # of the default user, as in REDISCLI_AUTH
        for folder in ("bin", "etc/redis", "etc/slotwise", "tmp", "var/backups", "var/lib/redis"):
            (root / folder).mkdir(parents=True)
        (root / "bin/slotwise-dump").symlink_to(programs.require(str(Path(support.default_slotwise()).with_name("slotwise-dump"))))
        (root / "slotwise-cli").symlink_to(support.default_slotwise())
        self.wrap("slotwise", support.default_slotwise())
        self.wrap("slotwise-cli", root / "slotwise-cli")
        # -e turns an error reply into an exit status; a later -p overrides the default port.
        self.wrap("redis-cli", programs.require("redis-cli"), "-e", "-p", self.ports[6379])

    def wrap(self, name, *command):
        """Makes a command available to the examples under a name."""
        script = self.root / "bin" / name
        script.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
        script.chmod(0o755)

    def run(self, lines):
        """Runs command lines and returns the output of each."""
        return [self.run_line(line) for line in lines]

    def run_line(self, line):
        line = re.sub(r"\b(6379|6380|9121|9122|26379)\b", lambda port: str(self.ports[int(port[0])]), line)
        line = re.sub(r"""(?<=[ =>"'])(?=/)""", lambda _: shlex.quote(str(self.root)), line)
        program, *arguments = shlex.split(line, comments=True)
        assert "-h" not in arguments and set(re.findall(r"\d+(?:\.\d+){3}", " ".join(arguments).replace(str(self.root), ""))) <= {"127.0.0.1"}, (
            f"this test runs commands only against loopback: {line}"
        )
        if program == "export":
            name, self.password = arguments[0].split("=")
            assert name == "REDISCLI_AUTH", f"this test cannot run: {line}"
            return ""
        if program in self.SERVERS and "--check-config" not in arguments:
            return self.start(program, arguments)
        assert program in (*self.TOOLS, "slotwise"), f"this test cannot run: {line}"
        assert program != "curl" or arguments[1].startswith("localhost:"), f"this test runs commands only against loopback: {line}"
        environment = dict(os.environ, PATH=f"{self.root / 'bin'}:{os.environ['PATH']}", no_proxy="*")
        if self.password:
            environment["REDISCLI_AUTH"] = self.password
        # timeout(1) ends the whole process group, including the children of a loop.
        shell = ["timeout", str(support.WAIT_SECONDS_MIN), "sh", "-c", line]
        done = subprocess.run(shell, cwd=self.root, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        if "SHUTDOWN" in arguments:
            assert self.servers[self.ports[6379]].process.wait(support.STOP_SECONDS_MAX) == 0
        return done.stdout.strip()

    def start(self, program, arguments):
        """Starts a server as if in another terminal, and waits until it is ready."""
        if program == "tools/run.sh":
            arguments = [str(ROOT / "config/slotwise.conf"), *arguments]
        if "--port" not in arguments:
            arguments = [*arguments, "--port", str(self.ports[26379 if "--sentinel" in arguments else 6379])]
        binary = programs.peer(self.redis) if program == "redis-server" else support.default_slotwise()
        server = support.Server(Path(binary).name, [binary, *arguments, "--bind", "127.0.0.1"])
        server.port = int(arguments[arguments.index("--port") + 1])
        server.login = (self.password,) if self.password and server.port != self.ports[26379] else ()
        self.servers[server.port] = server.start()
        return ""

    def configure(self, name, appendonly, extra=""):
        """Writes /etc/NAME/NAME.conf and starts that server."""
        data = self.root / "var/lib" / name
        data.mkdir(exist_ok=True)
        (self.root / f"etc/{name}/{name}.conf").write_text(f'dir "{data}"\nappendonly {appendonly}\nrepl-diskless-sync-delay 0\n{extra}')
        self.run_line(f"{'redis-server' if name == 'redis' else name} /etc/{name}/{name}.conf")

    def crash_and_restart(self, port, name):
        """Kills a server, and starts it with nothing but /etc/NAME/NAME.conf."""
        server = self.servers[self.ports[port]]
        server.process.kill()
        server.process.wait()
        server.command[1:] = [str(self.root / f"etc/{name}/{name}.conf")]
        server.start()

    def call(self, *command, port=6379):
        with self.servers[self.ports[port]].client() as client:
            return client.must(*command)

    def is_slotwise(self, port=6379):
        return b"slotwise_version:" in self.call("INFO", "server", port=port)

    def fill(self):
        """Writes keys on all shards and returns the contents."""
        self.call("MSET", *(word for number in range(100) for word in (f"key:{number}", number)))
        self.call("HSET", "hash", "field", "value")
        self.call("RPUSH", "list", "a", "b")
        return self.contents()

    def contents(self, port=6379):
        read = {b"string": ("GET",), b"hash": ("HGETALL",), b"list": ("LRANGE", 0, -1)}
        with self.servers[self.ports[port]].client() as client:
            kinds = {key: read[client.must("TYPE", key)] for key in client.must("KEYS", "*")}
            return {key: client.must(command, key, *rest) for key, (command, *rest) in kinds.items()}
