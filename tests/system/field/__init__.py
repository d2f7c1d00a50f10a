"""The field trial: real servers and clients, behind a proxy that loses and delays their traffic."""
