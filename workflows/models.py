"""The inputs and results of the three workflows, and the checks of those inputs."""

from difflib import get_close_matches
from typing import Annotated, Any, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    ModelWrapValidatorHandler,
    PrivateAttr,
    ValidationError,
    ValidationInfo,
    model_validator,
)
from temporalio import workflow

from rescind import WhenNew
from rescind.parsing import validate_new_input

with workflow.unsafe.imports_passed_through():
    from activities.airline_seats import BookFlight
    from activities.chat import NOTIFY, Notify
    from activities.docker_containers import DEPLOY_CONTAINER, DeployContainer
    from activities.ecs_services import DEPLOY_SERVICE, DeployService
    from activities.git_branches import CREATE_BRANCH, CreateBranch
    from activities.hotel_stays import BookRoom
    from activities.payments import TransferMoney
    from activities.postgres_schema import ADD_COLUMN, MIGRATE, RENAME_TABLE, AddColumn, Migrate, RenameTable
    from activities.s3_buckets import CREATE_BUCKET, CreateBucket
    from activities.smtp_emails import Address
    from rescind.tools.money import Amount, Currency, with_currency


class ValidatedInput(BaseModel):
    """A workflow input that gets the command line's checks even if it comes from another client, such as the Web UI.

    A replay reads the input again, and by then a check may be stricter, as when a currency has been withdrawn. That
    must not stop an open workflow. So reading the input only stores the error, and `require` raises it in a new run.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    _validation_error: ValidationError | None = PrivateAttr(default=None)

    @model_validator(mode="wrap")
    @classmethod
    def _capture_validation_error(
        cls, data: Any, handler: ModelWrapValidatorHandler[Self], info: ValidationInfo
    ) -> Self:
        instance = handler(data)
        if info.mode == "json" and not info.context:
            try:
                validate_new_input(cls, data)
            except ValidationError as error:
                instance._validation_error = error  # noqa: SLF001  (same class)
        return instance

    def require(self) -> None:
        """Fail the workflow before its first step if the command line would have rejected this input.

        Raises:
            pydantic.ValidationError: The input is invalid, for example an ambiguous amount.
        """
        # The patch records the rejection, and is False in the replay of a run that has accepted its input.
        if self._validation_error and workflow.patched("input-as-on-the-command-line"):
            raise self._validation_error


SCHEMA_CHANGES = ("migrate", "add_column", "rename_table")
DEPLOYMENTS = ("container", "service")


def _validate_tool_name(tool: str) -> None:
    tools = (
        CREATE_BRANCH, CREATE_BUCKET, MIGRATE, ADD_COLUMN, RENAME_TABLE, DEPLOY_CONTAINER, DEPLOY_SERVICE, NOTIFY,
    )  # fmt: skip
    names = sorted(known.name for known in tools)
    if tool not in names:
        nearest = get_close_matches(tool, names) or names
        raise ValueError(f"{tool!r} is not a tool of this workflow. Nearest: {', '.join(nearest)}.")


class Environment(ValidatedInput):
    """The input of `ProvisionEnvironment`, with exactly one schema change and one deployment.

    Attributes:
        branch: The git branch to create.
        bucket: The S3 bucket to create.
        migrate: A schema change written in SQL.
        add_column: A schema change that adds a column.
        rename_table: A schema change that renames a table.
        container: A deployment on Docker.
        service: A deployment on ECS.
        notification: The chat message to send once the environment is ready.
        pre_approved: Names of irreversible tools that may run without approval.
    """

    branch: CreateBranch
    bucket: CreateBucket
    migrate: Migrate | None = None
    add_column: AddColumn | None = None
    rename_table: RenameTable | None = None
    container: DeployContainer | None = None
    service: DeployService | None = None
    notification: Notify
    pre_approved: list[Annotated[str, WhenNew(_validate_tool_name)]] = Field(default_factory=list)

    @model_validator(mode="after")
    def _require_one_change_and_deployment(self) -> Self:
        for choices in (SCHEMA_CHANGES, DEPLOYMENTS):
            present = [name for name in choices if getattr(self, name) is not None]
            if len(present) != 1:
                actual = " and ".join(present) or "none"
                raise ValueError(f"set exactly one of {', '.join(choices)}; got {actual}")
        return self


class Provisioned(BaseModel):
    """The result of `ProvisionEnvironment`: the resources that it created."""

    branch: str
    commit: str
    bucket: str
    deployment: str


class CustomerOrder(ValidatedInput):
    """The input of `FulfilOrder`.

    Attributes:
        order: The order ID in the CRM.
        customer: The Stripe customer ID.
        email: The recipient of the confirmation.
        amount: The price in minor units, or with a currency, such as `42.00 EUR`.
        currency: The Stripe currency code, such as `eur`.
        description: The description of the purchase in the invoice and the email.
        status: The CRM status to set.
    """

    order: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["O-1001"])]
    customer: Annotated[str, Field(pattern=r"^cus_[A-Za-z0-9]+$", examples=["cus_ada"])]
    email: Address
    amount: Amount
    currency: Currency = "eur"
    description: Annotated[str, Field(min_length=1, max_length=500)]
    status: Annotated[str, Field(min_length=1, max_length=64)] = "confirmed"

    _parse_amount_with_currency = model_validator(mode="before")(with_currency)


class Fulfilled(BaseModel):
    """The result of `FulfilOrder`: the IDs of the order, the invoice and the confirmation email."""

    order: str
    invoice: str
    message_id: str


class Trip(ValidatedInput):
    """The input of `BookTrip`. To write one by hand, copy `paid_trip.json`.

    Attributes:
        trip: The business reference of the trip.
        email: The recipient of the confirmation.
        flight: The flight to book.
        hotels: Rooms to book at the supplier that has a lookup API.
        blind_hotels: Rooms to book at the supplier that has none.
        payment: A bank transfer that pays for the bookings. It is the saga's pivot, or point of no return.
        version: Accepted and ignored.
    """

    trip: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["trip-17"])]
    email: Address
    flight: BookFlight
    hotels: list[BookRoom] = Field(default_factory=list[BookRoom])
    blind_hotels: list[BookRoom] = Field(default_factory=list[BookRoom])
    payment: TransferMoney | None = None
    version: int = 2

    @model_validator(mode="after")
    def _require_room(self) -> Self:
        if not (self.hotels or self.blind_hotels):
            raise ValueError("at least one room is required in hotels or blind_hotels")
        return self


class Booked(BaseModel):
    """The result of `BookTrip`: the booking references and the ID of the confirmation email."""

    trip: str
    flight: str
    rooms: list[str]
    message_id: str
