"""The frozen programs have tests of their own, which `test_programs.py` runs."""

collect_ignore = ["programs"]
