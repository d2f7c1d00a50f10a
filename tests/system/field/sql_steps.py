"""An application's tables, and five steps on them: an insert, an update, a counter, a delete and an upsert."""

from sqlalchemy import CheckConstraint, ForeignKey, delete, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from rescind.evidence import Conflict
from rescind.sql import undoable_transaction

sessions = sessionmaker()


class Base(DeclarativeBase):
    """The constraints refuse every step for a user whose ID ends in `r`."""


class User(Base):
    """A row to insert."""

    __tablename__ = "users"
    id: Mapped[str] = mapped_column(CheckConstraint("id not like '%r'"), primary_key=True)


class Account(Base):
    """A setting and a counter."""

    __tablename__ = "accounts"
    __table_args__ = (CheckConstraint("id not like '%r' or (plan, balance) = ('free', 100)"),)
    id: Mapped[str] = mapped_column(primary_key=True)
    plan: Mapped[str]
    balance: Mapped[int]


class Voucher(Base):
    """A row to delete."""

    __tablename__ = "vouchers"
    id: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Hold(Base):
    """A voucher that cannot be redeemed. The server finds that out at COMMIT."""

    __tablename__ = "holds"
    id: Mapped[str] = mapped_column(ForeignKey(Voucher.id, initially="deferred"), primary_key=True)


class Quota(Base):
    """A row that may or may not exist."""

    __tablename__ = "quotas"
    id: Mapped[str] = mapped_column(primary_key=True)
    seats: Mapped[int] = mapped_column(CheckConstraint("id not like '%r' or seats < 10"))


class NoSuchVoucher(Exception):
    """The voucher does not exist or has another value."""


def create_user(db: Session, user: str) -> None:
    db.add(User(id=user))


def delete_user(db: Session, user: str) -> None:
    db.execute(delete(User).filter_by(id=user))


def set_plan(db: Session, user: str, plan: str) -> str:
    account = db.get_one(Account, user, with_for_update=True)
    old, account.plan = account.plan, plan
    return old


def restore_plan(db: Session, user: str, plan: str, old: str) -> None:
    if not db.execute(update(Account).filter_by(id=user, plan=plan).values(plan=old)).rowcount:
        raise Conflict("the plan has changed")


def debit(db: Session, user: str, cents: int) -> None:
    db.execute(update(Account).filter_by(id=user).values(balance=Account.balance - cents))


def credit(db: Session, user: str, cents: int) -> None:
    debit(db, user, -cents)


def redeem_voucher(db: Session, user: str, cents: int) -> None:
    if not db.execute(delete(Voucher).filter_by(id=user, cents=cents)).rowcount:
        raise NoSuchVoucher(user)


def restore_voucher(db: Session, user: str, cents: int) -> None:
    db.add(Voucher(id=user, cents=cents))


def set_quota(db: Session, user: str, seats: int) -> int | None:
    quota = db.get(Quota, user, with_for_update=True)
    old = quota.seats if quota else None
    db.merge(Quota(id=user, seats=seats))
    return old


def restore_quota(db: Session, user: str, seats: int, old: int | None) -> None:
    change = delete(Quota) if old is None else update(Quota).values(seats=old)
    if not db.execute(change.filter_by(id=user, seats=seats)).rowcount:
        raise Conflict("the quota has changed")


STEPS = [
    undoable_transaction(sessions, create_user, undo=delete_user, detect_conflicts=False),
    undoable_transaction(sessions, set_plan, undo=restore_plan, acts_on=("plans/{user}",), lock=True),
    undoable_transaction(sessions, debit, undo=credit, detect_conflicts=False),
    undoable_transaction(
        sessions, redeem_voucher, undo=restore_voucher, rejected=[NoSuchVoucher], detect_conflicts=False
    ),
    undoable_transaction(sessions, set_quota, undo=restore_quota, acts_on=("quotas/{user}",), lock=True),
]
