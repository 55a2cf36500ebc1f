"""Enables pytest's detailed assertion messages in this folder's shared module."""

import pytest

pytest.register_assert_rewrite("packaging_kit")
