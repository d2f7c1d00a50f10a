"""Tests of `rescind.sql`."""
