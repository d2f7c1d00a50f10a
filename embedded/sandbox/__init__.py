"""Fake HTTP providers (CRM, flights, hotels, chat and others) with fault injection, backed by PostgreSQL."""
