"""The stock and the orders."""

from django.db import models


class Item(models.Model):
    """A product and its stock."""

    name = models.TextField(primary_key=True)
    available = models.PositiveIntegerField()


class Order(models.Model):
    """The sale of one item."""

    item = models.ForeignKey(Item, models.PROTECT)
