"""Benchmarks. Timings are comparable only within one run."""
