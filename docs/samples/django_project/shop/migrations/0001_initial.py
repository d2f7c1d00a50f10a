"""Creates the shop's tables and Rescind's marker table."""

from django.db import migrations, models

from rescind.sql import marker_table_ddl


class Migration(migrations.Migration):
    """The marker table has no model."""

    initial = True
    operations = (
        migrations.CreateModel(
            "Item",
            [("name", models.TextField(primary_key=True)), ("available", models.PositiveIntegerField())],
        ),
        migrations.CreateModel(
            "Order",
            [("id", models.AutoField(primary_key=True)), ("item", models.ForeignKey("Item", models.PROTECT))],
        ),
        migrations.RunSQL(marker_table_ddl()),
    )
