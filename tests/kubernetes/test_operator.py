"""What an operator does to a release, with real pods and under load. No acknowledged write may be lost. The pauses are printed."""

import base64
import json
import os
from contextlib import contextmanager

import pytest
from helm_kit import output_of
from release_kit import NAME, POD_COUNTS, Application, Release, wait_for

MODES = pytest.mark.parametrize("mode", POD_COUNTS)
OLD_PASSWORD = "old-password"
NEW_PASSWORD = "new-password"
# The changelog's step for a cluster whose previous release cannot log in on the bus.
OPEN_BUS = "cluster-bus-port-protected-mode no"


@contextmanager
def step(application, title):
    """Checks after a step that writes work again and that none is lost."""
    since = application.now()
    yield since
    application.wait_for_writes()
    pauses = {route: application.longest_pause(route, since) for route in application.routes}
    shown = ", ".join(f"{end - start:.1f} s through {route}" for route, (start, end) in pauses.items())
    print(f"{application.release.mode}, {title}: longest pause {shown}; all {application.check_writes()} writes kept", flush=True)


def install_previous_release(release):
    release.kubectl("create", "secret", "generic", "credentials", f"--from-literal=password={OLD_PASSWORD}")
    release.values["auth"] = {"existingSecret": "credentials"}
    release.password = OLD_PASSWORD
    previous = {"chart": "SLOTWISE_PREVIOUS_CHART", "image": "SLOTWISE_PREVIOUS_IMAGE"}
    release.deploy("install", **{argument: os.environ[name] for argument, name in previous.items() if os.environ.get(name)})


def upgrade(release):
    release.values["podAnnotations"] = {"upgraded": "yes"}  # restarts the pods also if the chart and the image stay the same
    directives = release.values["directives"]
    release.values["directives"] = [*directives, OPEN_BUS] if release.mode == "cluster" else directives
    release.deploy("upgrade")
    release.values["directives"] = directives  # for the next upgrade


def kill_primary(release):
    primary = release.primary()
    release.cli(primary, "debug", "panic")  # process 1 of a container ignores SIGKILL from inside
    release.replace_pods([primary])
    release.wait_until_healthy()


def restart_all(release, application, since):
    old_addresses = dict(release.addresses().values())
    addresses = release.replace_pods(release.pods)
    assert addresses != old_addresses
    resolved = None if release.mode == "single" else application.wait_for_names(addresses)
    if release.mode == "cluster":
        wait_for(lambda: all("cluster_state:ok" in release.cli(pod, "cluster", "info") for pod in release.pods), "every node to serve")
        print(f"cluster: every node serves at most {application.now() - resolved:.1f} s after DNS has given the new addresses", flush=True)
    release.wait_until_healthy()
    if resolved:
        _, resumed = application.longest_pause(application.routes[0], since)
        print(f"{release.mode}: writes resume {resumed - resolved:.1f} s after DNS has given the new addresses", flush=True)


def store_password(release, key):
    release.kubectl("patch", "secret", "credentials", "--patch", json.dumps({"stringData": {key: NEW_PASSWORD}}))


def rotate_password(release, application):
    if release.mode == "single":
        [pod] = release.pods
        assert release.cli(pod, "acl", "setuser", "default", f">{NEW_PASSWORD}") == "OK"
        store_password(release, "password")
        application.use_password(NEW_PASSWORD)
        assert release.cli(pod, "config", "set", "requirepass", NEW_PASSWORD) == "OK"
    else:
        store_password(release, "new")
        release.values["auth"] |= {"secondPasswordKey": "new"}
        release.deploy("upgrade")
        application.use_password(NEW_PASSWORD)
        release.values["auth"] |= {"passwordKey": "new", "secondPasswordKey": "password"}
        release.deploy("upgrade")
        store_password(release, "password")
        release.values["auth"] = {"existingSecret": "credentials"}
        release.deploy("upgrade")
    release.password = NEW_PASSWORD
    for pod in release.pods:
        assert release.cli(pod, "auth", OLD_PASSWORD).startswith("WRONGPASS")


def restore_backup(release, application, directory):
    application.stop()
    release.back_up()
    for pod in release.pods:
        release.cli(pod, "flushall")  # the replicas refuse
    assert release.cli(release.primary(), "dbsize") == "0"
    headings = {"single": ["Restore a single server"], "group": ["Restore a group"], "cluster": ["Shell functions for a cluster", "Restore a cluster"]}
    release.follow(directory, ["Prepare the restore", *headings[release.mode], "Finish the restore"], backup="'/backups/slotwise-*'")
    release.wait_until_healthy()
    application.start()


@MODES
def test_a_release_keeps_every_write_through_its_life(mode, tmp_path):
    with Release(mode) as release:
        install_previous_release(release)
        application = Application(release)
        application.start()
        with step(application, "upgrade"):
            upgrade(release)
        with step(application, "crash of a primary"):
            kill_primary(release)
        with step(application, "restart of all pods") as since:
            restart_all(release, application, since)
        with step(application, "new password"):
            rotate_password(release, application)
        with step(application, "restore"):
            restore_backup(release, application, tmp_path)


@MODES
def test_a_new_release_has_a_generated_password(mode):
    with Release(mode) as release:
        release.deploy("install")
        release.password = base64.b64decode(release.get("secret", NAME)["data"]["password"]).decode()
        application = Application(release)
        assert application.shell(f"redis-cli -h {NAME} ping").startswith("NOAUTH")
        application.start()
        with step(application, "upgrade without a change"):
            release.deploy("upgrade")


def test_a_rollback_repairs_a_broken_single_server(tmp_path):
    with Release("single") as release:
        install_previous_release(release)
        application = Application(release)
        application.start()
        release.follow(tmp_path, ["Let a rollback repair a single server"])
        upgrade(release)
        with step(application, "rollback"):
            running = release.addresses()
            release.values["directives"] = ["maxmemory-polcy allkeys-lru"]
            output_of(release.helm("upgrade", "--no-hooks"))
            wait_for(lambda: release.addresses().keys() - running.keys(), "the broken pod")
            output_of(release.run("helm", "rollback", NAME, "--wait", "--timeout", "5m"))
            release.wait_until_healthy()
