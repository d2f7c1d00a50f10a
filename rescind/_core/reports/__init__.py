"""Tells a caller or an operator what became of a saga, and what it waits for."""
