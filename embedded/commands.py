"""The commands of `python -m embedded`."""

import os
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import psutil
import typer
from rich.console import Console
from rich.table import Table

from embedded._fakes import find_fakes
from embedded.environment import addresses, environment
from embedded.stack import Stack
from embedded.state import Description, recorded, running
from rescind_dev.errors import StandInError
from rescind_dev.keep import keep_until_stopped
from rescind_dev.ports import LOOPBACK
from rescind_dev.processes import end_all

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

app = typer.Typer(
    add_completion=False, no_args_is_help=True, description="Run local fakes of all external services."
)
Folder = Annotated[
    Path, typer.Option(envvar="RESCIND_DIRECTORY", description="Directory for service data and addresses.")
]
DIRECTORY = Path(".rescind")
Database = Annotated[
    str,
    typer.Option(
        envvar="RESCIND_SANDBOX_DSN", show_envvar=True, description="DSN of the providers' database."
    ),
]


@app.command()
def up(
    directory: Folder = DIRECTORY,
    ui_port: Annotated[
        int | None,
        typer.Option(description="Port of the Web UI; 0 picks a free port. [default: 8233 if it is free]"),
    ] = None,
) -> None:
    """Run all fake services until Ctrl-C or SIGTERM."""
    console = Console()
    try:
        keep_until_stopped(Stack(directory, ui_port=ui_port), partial(show, console))
    except StandInError as error:
        console.print(f"[red]{error}[/red]", soft_wrap=True)
        raise typer.Exit(1) from None
    console.print("All fake services are stopped; their data is kept.")


def show(console: Console, stack: Description) -> None:
    """Print the address and process ID of each service."""
    table = Table(title=f"Fake services in {stack.directory}")
    for heading in ("service", "address", "pid"):
        table.add_column(heading, overflow="fold")
    for name, service in stack.services.items():
        table.add_row(name, service.address, str(service.process.pid))
    table.add_row("Temporal's Web UI", stack.web_ui, "")
    table.add_row("containers", f"{stack.containers.name}: {stack.containers.why}", "")
    table.add_row("git", str(stack.directory / "git" / "app.git"), "")
    console.print(table)
    for note in stack.notes:
        console.print(note, soft_wrap=True)
    console.print("Ctrl-C stops them and keeps their data.")


@app.command()
def down(directory: Folder = DIRECTORY) -> None:
    """Stop the fake services that use this directory."""
    description = recorded(Path(os.path.realpath(directory)))
    owner = description.owner.process() if description else None
    if description is None or owner is None:
        orphans = end_all(description.services.values()) if description else []
        typer.echo(
            f"Stopped orphaned processes: {', '.join(orphans)}."
            if orphans
            else "No fake services are running."
        )
        return
    owner.terminate()
    try:
        owner.wait(60)
    except psutil.TimeoutExpired:
        typer.echo(f"Process {owner.pid} runs the fake services and did not exit within a minute.", err=True)
        raise typer.Exit(1) from None
    typer.echo(f"Stopped the fake services of process {owner.pid}; their data is kept.")


@app.command()
def world(directory: Folder = DIRECTORY) -> None:
    """Print the branches, buckets, tables, containers and messages in the fake services."""
    from embedded.world import listing, snapshot  # noqa: PLC0415 - the providers' clients take a second to import

    Console().print(listing(snapshot(environment(_require_running_stack(directory)))))


@app.command("put")
def put_file(bucket: str, file: Path, directory: Folder = DIRECTORY) -> None:
    """Upload a file to a bucket, to simulate a change made outside any saga."""
    with _open_external_s3_client(directory) as s3:
        s3.put_object(Bucket=bucket, Key=file.name, Body=file.read_bytes())
    typer.echo(f"Uploaded {file.name} to {bucket}.")


@app.command("take")
def take_file(bucket: str, name: str, directory: Folder = DIRECTORY) -> None:
    """Delete a file from a bucket."""
    with _open_external_s3_client(directory) as s3:
        s3.delete_object(Bucket=bucket, Key=name)
    typer.echo(f"Deleted {name} from {bucket}.")


@contextmanager
def _open_external_s3_client(directory: Path) -> Generator[S3Client]:
    """Yield an S3 client independent of the tools. Exit with 1 on an S3 or file error."""
    import boto3  # noqa: PLC0415 - no other command needs it
    from botocore.exceptions import ClientError  # noqa: PLC0415

    try:
        settings = find_fakes(directory, "RESCIND_S3_ENDPOINT")
        yield boto3.client(
            "s3",
            endpoint_url=settings["RESCIND_S3_ENDPOINT"],
            region_name=settings["AWS_DEFAULT_REGION"],
            aws_access_key_id=settings["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=settings["AWS_SECRET_ACCESS_KEY"],
        )
    except StandInError as error:
        typer.echo(error, err=True)
        raise typer.Exit(1) from None
    except (ClientError, OSError) as error:
        typer.echo(f"Nothing was changed: {error}", err=True)
        raise typer.Exit(1) from None


def _require_running_stack(directory: Path) -> Description:
    description = running(directory)
    if description is None:
        typer.echo("No fake services are running. Start them with `make up`.", err=True)
        raise typer.Exit(1)
    return description


@app.command()
def address(directory: Folder = DIRECTORY) -> None:
    """Print the addresses of the running fake services as shell `export` lines."""
    for name, value in addresses(_require_running_stack(directory)).items():
        typer.echo(f"export {name}='{value}'")


@app.command()
def sandbox(
    database: Database,
    host: str = LOOPBACK,
    port: int = 8080,
    mail_port: Annotated[
        int | None, typer.Option(description="Serve `mail` too, in the same process.")
    ] = None,
    stripe_port: Annotated[int | None, typer.Option(description="Serve `stripe` too.")] = None,
) -> None:
    """Serve the fake providers (CRM, flights, hotels, chat and others) and the fault injection API."""
    _serve_providers(database, host, sandbox=port, mail=mail_port, stripe=stripe_port)


@app.command()
def mail(database: Database, host: str = LOOPBACK, port: int = 8025) -> None:
    """Serve a fake SMTP server that stores the email it receives."""
    _serve_providers(database, host, mail=port)


@app.command()
def stripe(database: Database, host: str = LOOPBACK, port: int = 8420) -> None:
    """Serve a fake Stripe API in test mode."""
    _serve_providers(database, host, stripe=port)


def _serve_providers(database: str, host: str, **ports: int | None) -> None:
    import asyncio  # noqa: PLC0415 - the other commands need neither

    from embedded.providers import serve  # noqa: PLC0415 - FastAPI takes a second to import

    asyncio.run(serve(database, host, {name: port for name, port in ports.items() if port is not None}))


@app.command()
def aws(
    data: Annotated[Path, typer.Option(description="Journal file that persists the state.")],
    host: str = LOOPBACK,
    port: int = 5000,
) -> None:
    """Serve fake S3, ECS and EC2 APIs."""
    from embedded.botocore_files import read_once  # noqa: PLC0415 - no other command needs botocore

    read_once()
    from embedded.aws import serve  # noqa: PLC0415 - moto takes a second to import, and reads those files meanwhile

    serve(host, port, data)
