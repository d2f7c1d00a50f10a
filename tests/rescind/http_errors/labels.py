"""The manual's step for an SDK that raises one class for every status."""

from temporalio import activity

from rescind import idempotency_key, undoable
from rescind.evidence import Evidence, http
from tests.rescind.http_errors import labels_sdk as sdk


def classify_sdk_error(error: BaseException) -> Evidence | None:
    if not isinstance(error, sdk.ApiError):
        return None  # the outcome is unknown, as after a timeout
    headers = {name.lower(): value for name, value in error.headers.items()}
    return http.proves_status(error.status, headers)


@activity.defn
def buy_label(order: str) -> str:
    return sdk.create_label(order, reference=idempotency_key())


def find_label() -> str | None:
    return next(iter(sdk.search_labels(reference=idempotency_key())), None)


@activity.defn
def void_label(label: str) -> None:
    try:
        sdk.delete_label(label)
    except sdk.ApiError as error:
        if error.status != 404:  # only a 404 means that nothing is left to undo
            raise


undoable(
    buy_label,
    undo=void_label,
    lookup=find_label,
    idempotent=False,
    undoes_remainder=True,
    classify_error=classify_sdk_error,
)
