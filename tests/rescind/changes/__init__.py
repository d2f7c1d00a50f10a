"""Tests of `rescind.history`."""
