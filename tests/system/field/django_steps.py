"""The five steps of `sql_steps.py` with Django's ORM, on the same tables."""

from django.db import connection, models
from django.db.models import F

import tests.support.django_databases  # noqa: F401  (sets Django up)
from rescind.evidence import Conflict
from rescind.sql import undoable_transaction
from tests.system.field.sql_steps import NoSuchVoucher

PREFIX = "django_"


def define_model(table: str, **fields: models.Field) -> type[models.Model]:
    meta = type("Meta", (), {"app_label": "field", "db_table": table})
    members = {"id": models.TextField(primary_key=True), "Meta": meta, "__module__": __name__}
    return type(table.title(), (models.Model,), members | fields)


User = define_model("users")
Account = define_model("accounts", plan=models.TextField(), balance=models.IntegerField())
Voucher = define_model("vouchers", cents=models.IntegerField())
Quota = define_model("quotas", seats=models.IntegerField())


def create_user(db, user: str) -> None:
    User.objects.create(id=user)


def delete_user(db, user: str) -> None:
    User.objects.filter(id=user).delete()


def set_plan(db, user: str, plan: str) -> str:
    account = Account.objects.select_for_update().get(id=user)
    old, account.plan = account.plan, plan
    account.save()
    return old


def restore_plan(db, user: str, plan: str, old: str) -> None:
    if not Account.objects.filter(id=user, plan=plan).update(plan=old):
        raise Conflict("the plan has changed")


def debit(db, user: str, cents: int) -> None:
    Account.objects.filter(id=user).update(balance=F("balance") - cents)


def credit(db, user: str, cents: int) -> None:
    debit(db, user, -cents)


def redeem_voucher(db, user: str, cents: int) -> None:
    if not Voucher.objects.filter(id=user, cents=cents).delete()[0]:
        raise NoSuchVoucher(user)


def restore_voucher(db, user: str, cents: int) -> None:
    Voucher.objects.create(id=user, cents=cents)


def set_quota(db, user: str, seats: int) -> int | None:
    old = Quota.objects.select_for_update().filter(id=user).values_list("seats", flat=True).first()
    Quota.objects.update_or_create(id=user, defaults={"seats": seats})
    return old


def restore_quota(db, user: str, seats: int, old: int | None) -> None:
    quota = Quota.objects.filter(id=user, seats=seats)
    if not (quota.delete()[0] if old is None else quota.update(seats=old)):
        raise Conflict("the quota has changed")


STEPS = [
    undoable_transaction(connection, do, undo=undo, activity_name=PREFIX + do.__name__, **options)
    for do, undo, options in [
        (create_user, delete_user, {"detect_conflicts": False}),
        (set_plan, restore_plan, {"acts_on": ("plans/{user}",), "lock": True}),
        (debit, credit, {"detect_conflicts": False}),
        (redeem_voucher, restore_voucher, {"rejected": [NoSuchVoucher], "detect_conflicts": False}),
        (set_quota, restore_quota, {"acts_on": ("quotas/{user}",), "lock": True}),
    ]
]
