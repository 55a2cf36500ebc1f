"""This folder's fixtures, and pytest's detailed assertion messages in its shared modules."""

import pytest

pytest.register_assert_rewrite("image_kit", "manual_kit", "packaging_kit", "web_kit")


@pytest.fixture
def machine(scratch):
    from manual_kit import Machine  # after its registration above

    machine = Machine(scratch)
    yield machine
    for server in machine.servers.values():  # before their directories are removed
        if server.alive():
            server.process.kill()
            server.process.wait()
