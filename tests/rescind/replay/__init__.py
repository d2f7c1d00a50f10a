"""Tests of `rescind replay`."""
