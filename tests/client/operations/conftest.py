"""Enables pytest's detailed assertion messages in this folder's shared modules."""

import pytest

pytest.register_assert_rewrite("image_kit", "packaging_kit", "web_kit")
