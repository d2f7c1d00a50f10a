"""The field trial: real servers and clients, behind a proxy that loses and delays their traffic.

It runs steps against Debian's PostgreSQL and Redis with their real clients, and a payment with httpx. A proxy
loses one request or response per saga, or delivers the request up to 20 seconds after the client has given up. The saga
then commits, fails, or is cancelled or terminated. A run is wrong if the server's data contradicts the saga's first
final status. With the manual's declarations, no run may be wrong or hang, and an undo whose response is lost must be
verified or send an alert. The trial uses real delays, and `pytest -s` prints its verdicts.
"""
