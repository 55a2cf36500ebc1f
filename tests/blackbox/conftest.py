"""Enables pytest's detailed assertion messages in the shared modules that tests import."""

import pytest

pytest.register_assert_rewrite("dataset_kit", "process_kit", "replication_kit", "sentinel_kit")
