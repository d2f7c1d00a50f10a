"""Encryption and sensitive fields."""
