"""Builds alerts and delivers them to channels."""
