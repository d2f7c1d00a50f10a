"""CRM tools: read an order and set its status.

`SET_STATUS` in `status.py` pairs `set_status` with the compensation `set_status_back` and the lookup `find_status`.
"""

from activities._http import Unreadable
from activities.crm.find import FIND_ORDER, FindOrder, Order
from activities.crm.status import (
    SET_STATUS,
    OrderStatus,
    SetStatus,
    StatusBefore,
    find_status,
    set_status,
    set_status_back,
)

__all__ = [
    "FIND_ORDER",
    "SET_STATUS",
    "FindOrder",
    "Order",
    "OrderStatus",
    "SetStatus",
    "StatusBefore",
    "Unreadable",
    "find_status",
    "set_status",
    "set_status_back",
]
