"""Tests of the reader of all input."""
