"""This folder's fixtures, and pytest's detailed assertion messages in its shared modules."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("example_kit", "helm_kit", "image_kit", "manual_kit", "packaging_kit", "web_kit")


@pytest.fixture(scope="module")
def image(request):
    from image_kit import build_on_host, build_with_buildah  # after its registration above

    with ExitStack() as stack:
        yield (build_with_buildah if request.config.option.soak else build_on_host)(stack)


@pytest.fixture
def machine(scratch):
    from manual_kit import Machine  # after its registration above

    machine = Machine(scratch)
    yield machine
    for server in machine.servers.values():  # before their directories are removed
        if server.alive():
            server.process.kill()
            server.process.wait()
