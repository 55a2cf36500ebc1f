"""HAProxy, with the chart's configuration, forwards only to the right members of its own group."""

import re
import subprocess
import sysconfig

import programs
import pytest
from example_kit import pod_of
from helm_kit import NAME, TIMING, Release, only, render
from network_kit import ip
from support import ROOT, wait_until

pytestmark = pytest.mark.root

HAPROXY = ROOT / "target/haproxy"
VALUES = {"mode": "group", "directives": TIMING, "readOnlyService": {"enabled": True}, "backup": {"enabled": True}}


def start_proxy(release, own_address, member_addresses):
    """Runs HAProxy on the host "proxy". The members' addresses replace their names, because there is no DNS server here."""
    text = only(release.objects, "ConfigMap")["data"]["haproxy.cfg"].replace("parse-resolv-conf", "nameserver none 127.0.0.1:53")
    text = re.sub(r"^( *server \S+-(\d)) \S+", lambda line: f"{line[1]} {member_addresses[int(line[2])]}:6379", text, flags=re.M)
    (release.dir / "haproxy.cfg").write_text(text.replace(" init-addr none", ""))
    environment = release.environment("proxy", pod_of(only(release.objects, "Deployment"))["containers"][0])
    environment |= {"IP": own_address, "LD_LIBRARY_PATH": str(HAPROXY / "usr/lib" / sysconfig.get_config_var("MULTIARCH"))}
    command = [programs.require("ip"), "netns", "exec", release.namespaces["proxy"], programs.require(HAPROXY / "usr/sbin/haproxy")]
    with (release.dir / "haproxy.log").open("w") as log:
        process = subprocess.Popen([*command, "-db", "-f", release.dir / "haproxy.cfg"], env=environment, stdout=log, stderr=log)
    release.callback(process.wait)
    release.callback(process.kill)


def ask(release, address, port, *words):
    """Runs redis-cli on the host "proxy"."""
    command = ["ip", "netns", "exec", release.namespaces["proxy"], "env", f"REDISCLI_AUTH={release.password}", "redis-cli", "-h", address, "-p", str(port)]
    return subprocess.run([*command, *words], capture_output=True, text=True, timeout=60).stdout.strip()


def run_id(info):
    return next((line for line in info.split() if line.startswith("run_id:")), None)


@pytest.mark.parametrize("family", [4, 6], ids=["ipv4", "ipv6"])
def test_the_proxy_follows_a_failover_and_uses_only_its_pods_address_family(image, scratch, family):
    with Release(image, scratch, VALUES) as release:
        def reached_through(port):
            """The pods that several connections to that port reach."""
            return {pods_by_id.get(run_id(ask(release, addresses["proxy"], port, "info", "server"))) for _ in range(6)}

        def leads_to_the_right_pods(running):
            primaries = {pod for pod in running if release.cli(pod, "role").startswith("master")}
            return reached_through(6379) == primaries and reached_through(6380) == running - primaries and primaries

        release.install()
        pods_by_id = {run_id(release.cli(pod, "info", "server")): pod for pod in release.pods}
        release.connect("proxy", release.new_address())
        addresses = dict(release.addresses)
        if family == 6:
            for number, (namespace, _) in enumerate(release.network.hosts):
                [host] = [host for host in addresses if release.namespaces[host] == namespace]
                addresses[host] = f"fd00::{number + 1}"
                ip("-n", namespace, "addr", "add", f"{addresses[host]}/64", "dev", f"{release.network.tag}i{number}", "nodad")
        start_proxy(release, addresses["proxy"], [addresses[pod] for pod in release.pods])

        [old] = wait_until(lambda: leads_to_the_right_pods(set(release.pods)), 60, "the proxy to find all members")
        assert ask(release, "127.0.0.1", 6379, "set", "key", "value") == "OK", "kubectl port-forward connects to this address"
        sockets = subprocess.check_output(["ip", "netns", "exec", release.namespaces["proxy"], "ss", "-Hltn6"], text=True)
        assert len(sockets.splitlines()) == (2 if family == 6 else 0)

        release.containers[old].stop("KILL")
        wait_until(lambda: leads_to_the_right_pods(set(release.pods) - {old}), 90, "the proxy to follow the failover")


@pytest.mark.parametrize("mode", ["single", "group"])
def test_the_proxy_and_the_backup_ignore_strangers_at_the_addresses_of_the_members(image, scratch, mode):
    """The strangers have the same password, and their group has the same name."""
    with Release(image, scratch, VALUES) as release:
        strangers = render({"mode": mode, "directives": TIMING, "auth": {"existingSecret": NAME}}, release="other")
        release.apply([one for one in strangers if one["kind"] in ("Service", "StatefulSet")])
        addresses = [release.addresses[pod] for pod in release.pods]
        release.connect("proxy", release.new_address())
        start_proxy(release, release.addresses["proxy"], addresses * 3)

        def refusals():
            return re.findall(r"Server (\S+) is DOWN, reason: Layer7 wrong status", (scratch / "haproxy.log").read_text())

        wait_until(lambda: len(set(refusals())) == 6, 60, "both listeners to reject all three addresses")
        for port in (6379, 6380):
            assert ask(release, release.addresses["proxy"], port, "ping") == ""

        if mode == "group":
            with release.hosts.open("a") as hosts:
                print(addresses[0], f"{NAME}-sentinel", file=hosts)
            status, log = release.outcome(only(release.objects, "CronJob"))
            assert status == 1 and "No member of this group answers" in log
