"""The two steps of a sale."""

from django.db import connection
from django.db.models import F

from rescind import Create, Increment
from rescind.sql import undoable_transaction
from shop.models import Item, Order


def take_item(db, item: str) -> None:
    if not Item.objects.filter(name=item).update(available=F("available") - 1):
        raise Item.DoesNotExist(item)


def return_item(db, item: str) -> None:
    Item.objects.filter(name=item).update(available=F("available") + 1)


TAKE = undoable_transaction(
    connection, take_item, undo=return_item, writes=Increment(), rejected=[Item.DoesNotExist]
)


def create_order(db, item: str) -> int:
    return Order.objects.create(item_id=item).pk


def delete_order(db, order: int) -> None:
    Order.objects.filter(pk=order).delete()


ORDER = undoable_transaction(connection, create_order, undo=delete_order, writes=Create())
ACTIVITIES = [*ORDER.activities, *TAKE.activities]
