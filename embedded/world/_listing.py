"""Renders a snapshot as tables."""

from collections.abc import Sequence

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from embedded.world._snapshot import World

MAX_TABLE_ROWS = 20  # further rows are only counted


def listing(world: World) -> RenderableType:
    """Render a snapshot as Rich tables."""
    branches = [
        (alias, ref, refs.get(target.removeprefix("ref: "), target)[:12])  # HEAD names a branch
        for alias, refs in world.git.items()
        for ref, target in refs.items()
        if not target.startswith("ref: ") or target.removeprefix("ref: ") in refs
    ]
    objects = [
        (name, ", ".join(f"{key}={value}" for key, value in bucket.tags.items()), key or "", size)
        for name, bucket in world.buckets.items()
        for key, size in ([(key, str(item.size)) for key, item in bucket.objects.items()] or [("", "")])
    ]
    tables = [
        (alias, name, relation.kind, ", ".join(relation.columns), str(sum(relation.rows.values())))
        for alias, database in world.databases.items()
        for name, relation in database.relations.items()
    ]
    return Group(
        render_table("Branches", ("repository", "ref", "commit"), branches),
        render_table("Buckets", ("bucket", "tags", "object", "bytes"), objects),
        render_table("Tables", ("database", "name", "kind", "columns", "rows"), tables),
        render_table("Containers", ("where", "name", "image", "state"), build_container_rows(world)),
        render_table("Machines", ("id", "name", "image", "state"), build_instance_rows(world)),
        render_table("Files", ("file", "permissions and SHA-256"), list(world.files.items())),
        render_table("Messages", ("hook", "text"), [(item.hook, item.text) for item in world.messages]),
        render_table(
            "Sent (irreversible)",
            ("kind", "to", "content"),
            [(item.kind, item.to, item.what) for item in world.sent],
        ),
        *render_business_tables(world),
    )


def render_business_tables(world: World) -> list[RenderableType]:
    """Render orders, bookings, invoices and email."""
    orders = [(name, item.status, item.customer, str(item.total)) for name, item in world.orders.items()]
    booked = [(name, item.what, item.who, str(item.price)) for name, item in world.bookings.items()]
    invoices = [
        (name, item.status, item.customer, str(item.total), str(item.amount_remaining))
        for name, item in world.invoices.items()
    ]
    mails = [(", ".join(item.recipients), item.subject, item.message_id) for item in world.mails]
    return [
        render_table("Orders", ("order", "status", "customer", "total, in the smallest unit"), orders),
        render_table("Bookings", ("booking", "what", "who", "price, in the smallest unit"), booked),
        render_table(
            "Invoices",
            ("invoice", "status", "customer", "total, in the smallest unit", "to be paid"),
            invoices,
        ),
        render_table("Mails", ("to", "subject", "Message-ID"), mails),
    ]


def build_instance_rows(world: World) -> list[tuple[str, ...]]:
    """Return a row per EC2 instance."""
    return [
        (name, item.tags.get("Name", ""), item.image, item.state) for name, item in world.machines.items()
    ]


def build_container_rows(world: World) -> list[tuple[str, ...]]:
    """Return a row per Docker container and ECS service."""
    docker = [("Docker", name, item.image, item.state) for name, item in world.containers.items()]
    services = [
        (
            f"ECS {cluster}",
            name,
            format_images(world, item.task_definition),
            f"{item.status}, {item.desired} wanted",
        )
        for cluster, details in world.clusters.items()
        for name, item in details.services.items()
    ]
    return [*docker, *services]


def format_images(world: World, task_definition: str) -> str:
    """Format a task definition's name and images."""
    details = world.task_definitions.get(task_definition, {})
    return f"{task_definition} ({', '.join(details.values())})"


def render_table(title: str, headings: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> RenderableType:
    """Render a table, or a single line if there are no rows."""
    if not rows:
        return Text(f"{title}: none")
    rendered = Table(title=title, title_justify="left")
    for heading in headings:
        rendered.add_column(heading, overflow="fold")
    for row in rows[:MAX_TABLE_ROWS]:
        rendered.add_row(*map(Text, row))
    if len(rows) > MAX_TABLE_ROWS:
        rendered.caption = f"and {len(rows) - MAX_TABLE_ROWS} more"
    return rendered
