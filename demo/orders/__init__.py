"""The same saga written twice: on plain Temporal in `by_hand.py`, and with Rescind in `workflow.py`.

`shop.py`, `activities.py` and `workflow.py` are the files that `rescind init` writes. A test keeps them equal.
"""

from temporalio.workflow import unsafe

with unsafe.imports_passed_through():
    from demo.orders import shop
    from rescind._old_import_paths import install_aliases

_OLD_SHOP_NAMES = (
    "ACTIVITIES FILE ask call_back charge create_record do find_parcel find_payment find_record refund release "
    "reserve ship stands"
)
install_aliases(
    {f"{shop.__name__}:{name}": f"demo.orders._old_shop:{name}" for name in _OLD_SHOP_NAMES.split()}
)
