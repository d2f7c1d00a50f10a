"""Tests of the example application's own tools."""
