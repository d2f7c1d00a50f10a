"""The activities and tools that the worker registers. Add new steps here."""

from collections.abc import Callable

from activities.airline_seats import book_seats, cancel_seats
from activities.chat import NOTIFY
from activities.crm import FIND_ORDER, SET_STATUS
from activities.docker_containers import DEPLOY_CONTAINER
from activities.ecs_services import DEPLOY_SERVICE
from activities.flights import BOOK_FLIGHT
from activities.git_branches import CREATE_BRANCH
from activities.hotel_stays import book_blind_stay, book_stay, cancel_blind_stay, cancel_stay
from activities.hotels import BOOK_ROOM, BOOK_ROOM_BLIND
from activities.operations import NOTICES
from activities.payments import TRANSFER_MONEY
from activities.postgres_schema import ADD_COLUMN, MIGRATE, RENAME_TABLE
from activities.s3_buckets import CREATE_BUCKET
from activities.sms import SEND_SMS
from activities.smtp_emails import SEND_EMAIL
from activities.stripe_invoices import CREATE_INVOICE
from rescind import Catalogue
from rescind.tools.ec2 import LAUNCH_INSTANCE
from rescind.tools.files import WRITE_FILE
from rescind.tools.git import FIND_BRANCH
from rescind.tools.s3 import FIND_BUCKET, PUT_OBJECT
from rescind.tools.webhook import POST_EVENT

ACTIVITIES: list[Callable[..., object]] = [
    book_seats,
    cancel_seats,
    book_stay,
    cancel_stay,
    book_blind_stay,
    cancel_blind_stay,
    *NOTICES,
]
"""The plain activities, including those declared with `undoable` and their compensations."""

TOOLS = Catalogue(
    [
        CREATE_BRANCH,
        CREATE_BUCKET,
        PUT_OBJECT,
        RENAME_TABLE,
        ADD_COLUMN,
        MIGRATE,
        DEPLOY_CONTAINER,
        DEPLOY_SERVICE,
        NOTIFY,
        SET_STATUS,
        CREATE_INVOICE,
        SEND_EMAIL,
        BOOK_FLIGHT,
        BOOK_ROOM,
        BOOK_ROOM_BLIND,
        LAUNCH_INSTANCE,
        WRITE_FILE,
        POST_EVENT,
        SEND_SMS,
        TRANSFER_MONEY,
        FIND_ORDER,
        FIND_BRANCH,
        FIND_BUCKET,
    ]
)
"""The steps declared with `Tool`. The starter offers them to plans, agents and MCP clients."""
