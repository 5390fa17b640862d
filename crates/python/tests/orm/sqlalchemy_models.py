"""The SQLAlchemy models, which also create the tables for `django_models`."""

import uuid

from sqlalchemy import (
    BigInteger,
    FetchedValue,
    ForeignKey,
    Integer,
    String,
    TypeDecorator,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

CASELESS = (
    String(20)
    .with_variant(String(20, collation="NOCASE"), "sqlite")
    .with_variant(String(20, collation="caseless"), "postgresql")
)


class Token(TypeDecorator[int]):
    impl = BigInteger
    cache_ok = True


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]
    fence: Mapped[int | None] = mapped_column(BigInteger)


class Savings(Account):
    __tablename__ = "savings"
    account_ptr_id: Mapped[int] = mapped_column(ForeignKey("account.id"), primary_key=True)


class Entry(Base):
    __tablename__ = "entry"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))


class Refund(Entry):
    __tablename__ = "refund"
    entry_ptr_id: Mapped[int] = mapped_column(ForeignKey("entry.id"), primary_key=True)
    fence: Mapped[int] = mapped_column(BigInteger)


class Card(Base):
    __tablename__ = "card"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))
    label: Mapped[str] = mapped_column(String(20))
    balance: Mapped[int]
    fence: Mapped[int] = mapped_column(BigInteger)


class Person(Base):
    __tablename__ = "person"
    id: Mapped[int] = mapped_column(primary_key=True)
    password: Mapped[int]


class Customer(Person):
    __tablename__ = "customer"
    person_ptr_id: Mapped[int] = mapped_column(ForeignKey("person.id"), primary_key=True)
    balance: Mapped[int]
    fence: Mapped[int] = mapped_column(BigInteger)


class Member(Customer):
    __tablename__ = "member"
    customer_ptr_id = mapped_column(ForeignKey("customer.person_ptr_id"), primary_key=True)
    points: Mapped[int]


class Patron(Member):
    __tablename__ = "patron"
    member_ptr_id = mapped_column(ForeignKey("member.customer_ptr_id"), primary_key=True)


class Seat(Base):
    __tablename__ = "seat"
    place = mapped_column(Integer, primary_key=True)
    hall = mapped_column(Integer, primary_key=True)
    fence: Mapped[int] = mapped_column("token", Token)
    __mapper_args__ = {"primary_key": [hall.column, place.column]}  # Not the order of the table.


class Tag(Base):
    __tablename__ = "tag"
    name: Mapped[str] = mapped_column(CASELESS, primary_key=True)
    fence: Mapped[int] = mapped_column(BigInteger().with_variant(Integer, "sqlite"))


class Device(Base):
    __tablename__ = "device"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True)
    fence: Mapped[int] = mapped_column(BigInteger)


class Page(Base):
    __tablename__ = "page"
    id: Mapped[int] = mapped_column(primary_key=True)
    kind: Mapped[str] = mapped_column(String(20))
    version: Mapped[int] = mapped_column()
    title: Mapped[str | None] = mapped_column(String(20))
    edited: Mapped[int | None] = mapped_column(onupdate=1)
    fence: Mapped[int] = mapped_column(BigInteger)
    __mapper_args__ = {
        "polymorphic_on": kind,
        "polymorphic_identity": "page",
        "version_id_col": version,
    }


class Draft(Page):
    __mapper_args__ = {"polymorphic_identity": "draft"}


class Narrow(Base):
    __tablename__ = "narrow"
    id: Mapped[int] = mapped_column(primary_key=True)
    fence: Mapped[int]


class Unmanaged(DeclarativeBase):
    pass


class Unmigrated(Unmanaged):
    __tablename__ = "narrow"
    id: Mapped[int] = mapped_column(primary_key=True)
    fence: Mapped[int] = mapped_column(BigInteger)


class Deferred(Unmanaged):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(deferred=True)
    fence: Mapped[int] = mapped_column(BigInteger)


class VersionedCard(Unmanaged):
    __tablename__ = "card"
    id: Mapped[int] = mapped_column(primary_key=True)
    fence: Mapped[int] = mapped_column(BigInteger)
    xmin = mapped_column(String, system=True, server_default=FetchedValue())
    __mapper_args__ = {"version_id_col": xmin, "version_id_generator": False}


class AnyAccount(Unmanaged):
    """Is loaded with an outer join to the table of its subclass."""

    __table__ = Account.__table__
    __mapper_args__ = {"with_polymorphic": "*"}


class AnySavings(AnyAccount):
    __table__ = Savings.__table__


class AccountInSubquery(Unmanaged):
    """Is loaded from a subquery, as the models of concrete inheritance are."""

    __table__ = Account.__table__
    __mapper_args__ = {"with_polymorphic": ("*", __table__.select().subquery())}
