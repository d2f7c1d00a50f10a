"""The options, local-service discovery and operator commands behind `worker.py` and `starter.py`.

An application with its own configuration and command line needs none of this package.
"""
