"""Enables pytest's detailed assertion messages in this folder's shared modules."""

import pytest

pytest.register_assert_rewrite("mocha")
