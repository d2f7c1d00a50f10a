"""Fake HTTP providers (CRM, flights, hotels, chat and others) with fault injection, backed by PostgreSQL.

The HTTP providers document their API at `/docs`. Bookings, SMS and transfers honour `Idempotency-Key`, and bookings and
transfers also have lookups. Webhooks and `/hotels/blind/bookings` have neither. Cancelling costs 10% for flights and
20% for hotels, except at the `flexible` rate. `/messages`, `/mails` and `/webhooks/events` list what was received.

To run one service alone, set `RESCIND_SANDBOX_DSN` and run `python -m embedded sandbox`, `mail` or `stripe`.

To inject a fault, send a header such as `Sandbox-Fault: late; seconds=3`, or schedule it with `POST /admin/faults`.
This rule makes the next two flight bookings take effect three seconds after the client has given up:

    {"operation": "flights.book", "fault": "late", "seconds": 3, "calls": 2}

`faults.py` describes every fault and field. `GET /admin/operations` lists the operations, `GET /admin/calls` shows what
happened, and `DELETE /admin/faults` removes the rules. To sell out a flight, send `{"left": 0}` to `PUT
/admin/stock/flights/LH123`.
"""
