"""What a call's error proves, and what an alert advises declaring. `steps/` has the errors of real clients."""

import re
import sqlite3
from types import SimpleNamespace
from typing import Any

import httpx
import psycopg
import pytest
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind import undoable_remote
from rescind._core.adapters._catch_alls import find_catch_alls
from rescind._core.adapters._decline_advice import (
    OwnError,
    describe_for_advice,
    format_advice,
    format_stall_advice,
)
from rescind._core.adapters._declines import (
    ErrorKind,
    classify_call_error,
    describe_call_error,
    find_statuses,
    is_client_decline,
    is_denial,
    is_inconclusive,
    is_interruption,
    is_lost_response,
    is_own_failure,
    is_timeout,
    quotes_lost_response,
)
from rescind._core.adapters._error_types import ErrorTypes
from rescind._core.adapters._remote import find_remote_declaration
from rescind._core.contract._stored_texts import read_advice
from rescind.evidence import REFUSED, Refused, Unproven
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)
from tests.rescind.worker.provider import ERRORS, OPTIONS, ModelRetry, RpcError, TrackerError, declare
from tests.rescind.worker.script import unwrap_lookup


def chain(*errors: str | BaseException) -> Any:
    """Return the first error, raised from the next. Text stands for another service's failure of that type."""
    error = ApplicationError("failed", type=errors[0]) if isinstance(errors[0], str) else errors[0]
    error.__cause__ = chain(*errors[1:]) if errors[1:] else None
    return error


def define(name: str, base: type = Exception, module: str = "shop", **attributes: Any) -> Any:
    return type(name, (base,), {"__module__": module, **attributes})


def declare_step(words: str) -> Any:
    """Declare a step as the scripts in `worker/rules` do. A `remote` or `nexus` step takes no options."""
    kind, *options = words.split()
    if kind in ("tool", "undoable"):
        return declare(kind, **{option[1:]: option[0] == "+" for option in options})
    service = "Bank" if kind == "nexus" else None
    undoable_remote(
        "Charge",
        service=service,
        undo="Refund",
        lookup="Find",
        creates=True,
        idempotent=True,
        undo_idempotent=True,
    )
    return find_remote_declaration(service, "Charge", "bank").tool


def list_options(advice: str) -> str:
    """Reduce advice to the code that it names. A bare `rejected=` asks for an exception of the author's own."""
    return " ".join(
        re.findall(r"\w+=(?:[\w.]*\w|\[.*?\])?|evidence\.\w+|`\w+`", unwrap_lookup(advice))
    ).replace('"', "")


HTTPX = "HTTPError HTTPStatusError RequestError TransportError TimeoutException NetworkError"
DB_API = "Error DatabaseError OperationalError"


@pytest.mark.parametrize(
    ("module", "names", "classifier"),
    [
        ("builtins", "BaseException Exception OSError", "http"),
        ("pydantic_ai.exceptions", "ModelRetry ToolFailed", "http"),
        ("langchain_core.tools.base", "ToolException", "http"),
        ("temporalio.exceptions", "ApplicationError", None),
        ("httpx", HTTPX, "http"),
        ("httpx2", HTTPX, None),
        ("requests.exceptions", "RequestException HTTPError ConnectionError Timeout", None),
        ("aiohttp", "ClientError ClientResponseError ClientConnectionError ClientOSError", None),
        ("urllib.error", "URLError HTTPError", None),
        ("urllib3.exceptions", "HTTPError RequestError MaxRetryError", None),
        ("http.client", "HTTPException", None),
        ("botocore.exceptions", "ClientError BotoCoreError HTTPClientError", "aws"),
        ("boto3.exceptions", "Boto3Error S3UploadFailedError", "aws"),
        ("stripe._error", "StripeError APIError APIConnectionError", "stripe"),
        ("docker.errors", "DockerException APIError", "docker"),
        ("openai", "OpenAIError APIError APIStatusError APIConnectionError", None),
        ("anthropic", "AnthropicError APIError APIStatusError APIConnectionError", None),
        ("aiosmtplib.errors", "SMTPException", "smtp"),
        ("psycopg", DB_API, "postgres"),
        ("psycopg2", DB_API, "postgres"),
        ("django.db.utils", DB_API, "postgres"),
        ("asyncpg.exceptions._base", "PostgresError", "postgres"),
        ("sqlalchemy.exc", "SQLAlchemyError DBAPIError DatabaseError OperationalError", "postgres"),
    ],
)
def test_general_classes_of_a_client_are_catch_alls(module: str, names: str, classifier: str | None) -> None:
    classes = [define(name, module=module) for name in ("CardError", *names.split())]
    assert find_catch_alls(*classes) == dict.fromkeys(names.split(), classifier)


def test_name_alone_is_a_catch_all_of_its_best_known_client_unless_it_is_common() -> None:
    assert find_catch_alls("HTTPError", "ClientError") == {"HTTPError": "http", "ClientError": "aws"}
    assert not find_catch_alls("Error", "ConnectionError", "Timeout", "HTTPException", "StatusError")
    assert not find_catch_alls(define("HTTPError"), define("HTTPError", module="httpx_shop"), ConnectionError)


@pytest.mark.parametrize(
    "names",
    [
        "ReadTimeout ReadError WriteError RemoteProtocolError",  # httpx
        "ConnectionError ChunkedEncodingError IncompleteRead RemoteDisconnected",  # requests and urllib
        "ServerDisconnectedError ClientOSError ClientPayloadError",  # aiohttp
        "ConnectionResetError ConnectionAbortedError BrokenPipeError SSLError SSLEOFError",  # sockets
        "OperationalError AutoReconnect ConnectionClosedError ConnectionLostError",  # databases
        "DeadlineExceeded SocketException ConnectionClosedException",  # gRPC and Java
        "CancelledError StopIteration PayloadsTooLarge",  # the worker
    ],
)
def test_interruption_is_known_by_its_name_however_it_is_wrapped(names: str) -> None:
    for name in names.split():
        error = chain("PaymentFailed", RuntimeError(), name)
        assert is_lost_response(error), name
        assert is_inconclusive(error, has_lookup=False), name


@pytest.mark.parametrize(
    ("error", "is_lost"),
    [
        (ERRORS["lost_commit"](), True),
        (define("ProtocolViolationError", module="asyncpg.exceptions")("server conn crashed?"), True),
        (define("StatementCompletionUnknown", module="psycopg2.errors")(), True),
        (chain("ProtocolViolation"), True),
        (ERRORS["pool_full"](), False),
        (define("ProtocolViolation")("the patient has missed a dose"), False),
        (ERRORS["grpc_deadline"](), True),
        (RPCError("Timeout expired", RPCStatusCode.DEADLINE_EXCEEDED, b""), True),
        (Exception("(<Status.DEADLINE_EXCEEDED: 4>, 'Deadline exceeded', None)"), True),
        (ApplicationError("rpc error: code = DeadlineExceeded desc = context deadline exceeded"), True),
        (Exception("StatusCode.NOT_FOUND: the card's issuer sent StatusCode.DEADLINE_EXCEEDED"), False),
        (Exception("DEADLINE_EXCEEDED: the booking has closed"), False),
    ],
)
def test_lost_commit_and_grpc_deadline_count_wherever_a_timeout_does(error, is_lost):
    for check in (is_interruption, is_lost_response, is_timeout):
        assert check(error) is is_lost, check


@pytest.mark.parametrize(
    ("error", "is_open"),
    [
        (RpcError("UNAVAILABLE", "Received http2 header with status: 504"), True),
        (RpcError("UNAVAILABLE", "booked, but the mailer failed to connect to all addresses"), True),
        (RpcError("INTERNAL", "Stream removed (RST_STREAM (Received RST_STREAM with error code 2))"), True),
        (RpcError("UNKNOWN", "failed to connect to all addresses"), True),
        (RpcError("CANCELLED"), True),
        (RpcError("DATA_LOSS"), True),
        (
            RpcError("RESOURCE_EXHAUSTED", "CLIENT: Received message larger than max (5242880 vs. 4194304)"),
            True,
        ),
        (RPCError("h2 protocol error", RPCStatusCode.INTERNAL, b""), True),
        (Exception("(<Status.UNAVAILABLE: 14>, 'Received :status = 502', None)"), True),
        (ApplicationError("rpc error: code = Canceled desc = context canceled"), True),
        (ApplicationError("UNAVAILABLE: io exception", type="io.grpc.StatusRuntimeException"), True),
        (ApplicationError("14 UNAVAILABLE: Connection dropped", type="Error"), True),
        (ApplicationError('Status(StatusCode="Unavailable", Detail="Bad gRPC response")'), True),
        (RpcError("UNAVAILABLE", "failed to connect to all addresses; last error: UNKNOWN"), False),
        (RpcError("UNAVAILABLE", "DNS resolution failed for bank:443"), False),
        (RpcError("RESOURCE_EXHAUSTED", "quota exceeded"), False),
        (RpcError("FAILED_PRECONDITION", "the issuer sent StatusCode.UNAVAILABLE"), False),
        (RPCError("tcp connect error", RPCStatusCode.UNAVAILABLE, b""), False),
        (ApplicationError("14 UNAVAILABLE: No connection established", type="Error"), False),
        (ApplicationError("UNAVAILABLE: the seat is taken", type="SoldOut"), False),
        (ApplicationError("room 12 UNAVAILABLE: it is taken", type="SoldOut"), False),
        (Exception("(<Status.CANCELLED: 3>, 'the order is closed')"), False),
        *(
            (psycopg.errors.lookup(code)("reworded"), True)
            for code in ("08006", "57P01", "58000", "58030", "XX000")
        ),
        *((psycopg.errors.lookup(code)("reworded"), False) for code in ("08004", "23505", "40001", "P0001")),
        (type("Any", (Exception,), {"__module__": "psycopg2.errors", "pgcode": "XX000"})(), True),
        (ApplicationError("(EDBHANDLEREXITED) connection to database closed", type="InternalError_"), True),
        (ApplicationError("FATAL: pool statement timeout (SQLSTATE 58000)", type="PgError"), True),
        (ApplicationError("ERROR: duplicate key (SQLSTATE 23505)", type="PgError"), False),
    ],
)
def test_grpc_status_or_sqlstate_decides_whether_the_outcome_is_open(error, is_open):
    wrapped = chain("PaymentFailed", error)
    assert is_inconclusive(wrapped, has_lookup=False) is is_open
    assert is_lost_response(wrapped) is is_open


def test_failure_to_connect_does_not_explain_a_later_deadline():
    assert is_lost_response(chain(ERRORS["grpc_deadline"](), "ConnectError"))


def test_interruption_is_also_known_by_its_class() -> None:
    assert is_interruption(define("TooSlow", TimeoutError)())
    assert is_interruption(ExceptionGroup("one of two requests failed", [ValueError()]))
    assert is_interruption(SystemExit())


def test_decline_with_a_similar_name_is_no_interruption() -> None:
    assert not is_interruption(chain("AlreadyCancelledError", "ConnectionLimitError", "ReadErrorsDenied"))


def test_chain_of_errors_is_followed_without_from_and_may_be_circular() -> None:
    first, second = ValueError(), ValueError()
    first.__context__, second.__cause__ = second, first
    assert not is_interruption(first)
    second.__cause__ = TimeoutError()
    assert is_interruption(first)


@pytest.mark.parametrize(
    "names",
    [
        "ConnectError ConnectTimeout PoolTimeout",  # httpx
        "ConnectTimeoutError NewConnectionError NameResolutionError EndpointConnectionError",  # urllib3 and boto3
        "ConnectionTimeoutError ClientConnectorError ClientConnectorDNSError",  # aiohttp
        "gaierror ConnectionRefusedError SSLCertVerificationError SMTPConnectError SMTPConnectTimeoutError",
    ],
)
def test_failure_to_connect_explains_its_wrappers_and_causes(names: str) -> None:
    for name in names.split():
        assert not is_lost_response(chain("APIConnectionError", name, TimeoutError())), name


def test_failure_to_connect_does_not_explain_another_requests_error() -> None:
    names = "ReadTimeout WriteError SocketTimeoutError RemoteDisconnected ProtocolError ConnectionClosedError"
    for name in names.split():
        assert is_lost_response(chain(name, "ConnectError")), name
        assert is_lost_response(chain("ConnectError", name)), name
    assert is_lost_response(chain(TimeoutError(), "ConnectError"))
    assert is_lost_response(chain("ConnectError", ERRORS["http_504"]()))


RESPONSES = {
    "httpx's message": lambda status: Exception(f"Server error '{status} Failed' for url"),
    "urllib's message": lambda status: Exception(f"HTTP Error {status}: Failed"),
    "axios's message": lambda status: Exception(f"Request failed with status code {status}"),
    "requests' message": lambda status: Exception(f"{status} Server Error: Failed for url"),
    "aiohttp's message": lambda status: Exception(f"{status}, message='Failed'"),
    "urllib3's message": lambda status: Exception(f"too many {status} error responses"),
    "status_code": lambda status: define("Failed", status_code=status)(),
    "status": lambda status: define("Failed", status=status)(),
    "http_status": lambda status: define("Failed", http_status=status)(),
    "a response": lambda status: define("Failed", response=SimpleNamespace(status=status))(),
    "boto3": lambda status: define("Failed", response={"ResponseMetadata": {"HTTPStatusCode": status}})(),
}


@pytest.mark.parametrize("respond", RESPONSES.values(), ids=RESPONSES)
def test_5xx_response_is_inconclusive_and_that_of_a_gateway_is_lost(respond: Any) -> None:
    def fail(status: int) -> Exception:
        return chain("PaymentFailed", respond(status), ValueError())

    assert [each for each in (499, 500, 599, 600) if is_inconclusive(fail(each), has_lookup=False)] == [
        500,
        599,
    ]
    assert [each for each in (402, 502, 504) if is_lost_response(fail(each))] == [502, 504]


def test_other_number_is_no_status() -> None:
    error = define("Declined", code=550, status="failed")("only 504 left, failed with status code 5041")
    assert not is_inconclusive(error, has_lookup=True)


UNREAD_RESPONSES = {
    **{name: (chain(name), True) for name in ("KeyError", "IndexError", "LookupError")},
    **{
        f"a wrapped {name}Error": (chain(ERRORS["final"](), f"{name}Error"), True)
        for name in ("JSONDecode", "Decoding", "ContentType", "Parse", "Expat", "XMLSyntax")
    },
    "a subclass of KeyError": (define("NoField", KeyError)(), True),
    "the author's verdict": (ApplicationError("no such item", type="KeyError", non_retryable=True), False),
    "a decline that quotes pydantic": (ValueError("Field required [type=missing]"), False),
    "a decline with a similar name": (chain("AddressParseError"), False),
    "no error": (None, False),
}


@pytest.mark.parametrize(("error", "is_open"), UNREAD_RESPONSES.values(), ids=UNREAD_RESPONSES)
def test_failure_to_read_a_response_is_inconclusive_only_with_a_lookup(error: Any, is_open: bool) -> None:
    assert is_inconclusive(error, has_lookup=True) is is_open
    assert not is_inconclusive(error, has_lookup=False)


@pytest.mark.parametrize(
    ("step", "error", "nothing_happened", "try_again"),
    [
        # A listed class that carries a lost response leaves the outcome unknown, and the list decides about retries.
        ("undoable +lookup_by_key +rejects_sdk", "sdk_504", False, False),
        ("undoable -lookup_by_key +refuses_sdk", "sdk_502", False, True),
        ("undoable -lookup +rejects_sdk +http", "sdk_504", False, False),
        # Otherwise the list is believed.
        ("undoable +lookup_by_key +rejects_sdk", "sdk_422", True, False),
        ("undoable -lookup +rejects_offline", "issuer_offline", True, False),
        ("undoable +lookup_by_key +rejected", "declined_504", True, False),
        # A classifier sees the cause of an answer to the model, but a lookup has the last word.
        ("undoable -lookup +http", "model_404", True, False),
        ("tool -lookup +http", "model_404", True, False),
        ("undoable +http", "model_404", False, False),
    ],
)
def test_declaration_classifies_a_calls_error(
    step: str, error: str, nothing_happened: bool, try_again: bool
) -> None:
    evidence = classify_call_error(declare_step(step), ERRORS[error]())
    assert evidence.nothing_happened is nothing_happened
    assert evidence.try_again is try_again


@pytest.mark.parametrize(
    ("step", "error"),
    [
        pytest.param("tool", "http_402", id="nothing is declared"),
        pytest.param("undoable +rejects_sdk", "model_422", id="a list does not see the cause"),
        pytest.param("undoable +aws", "model_404", id="the classifier is another client's"),
        pytest.param("undoable +http", "model_after_404", id="the answer is raised without from"),
        pytest.param("undoable +http", "wrapped_402", id="the wrapper is not for the model"),
    ],
)
def test_error_stays_unclassified(step: str, error: str) -> None:
    assert classify_call_error(declare_step(step), ERRORS[error]()) is None


@pytest.mark.parametrize(
    ("listed", "error", "stated"),
    [
        pytest.param([httpx.ReadTimeout], ERRORS["read_timeout"](), Refused, id="a specific type"),
        pytest.param(["TrackerError"], ERRORS["sdk_502"](), Unproven, id="a listed class with a 502"),
        pytest.param(["TrackerError"], ERRORS["sdk_503"](), Refused, id="the same with a 503"),
        pytest.param([], ERRORS["sdk_502"](), None, id="a 502 that is not listed"),
        pytest.param([], ModelRetry(), Refused, id="its own answer to the model"),
        pytest.param([], ERRORS["model_timeout"](), None, id="an answer that wraps an error"),
        pytest.param([], ERRORS["model_after_404"](), None, id="an answer while it handles an error"),
        pytest.param([], ValueError(), None, id="an error that is not listed"),
    ],
)
def test_function_tool_of_an_agent_follows_the_same_rules(listed: Any, error: Exception, stated: Any) -> None:
    refused = ErrorTypes.read("charge", "refused", listed)
    found = refused.state_evidence(declare_step("undoable +lookup_by_key"), error)
    assert (found and type(found)) is stated


def test_classifier_sees_through_a_subclass_of_the_answer_to_the_model() -> None:
    error = chain(define("AskAgain", ModelRetry)(), PermissionError())
    assert classify_call_error(declare_step("undoable -lookup +classify_error"), error) == REFUSED


def test_classifier_is_not_asked_about_a_missing_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, error = [], ModelRetry()
    monkeypatch.setitem(OPTIONS, "classify_error", asked.append)
    classify_call_error(declare.__wrapped__("undoable", classify_error=True), error)
    assert asked == [error]


def test_lost_response_needs_no_lookup_if_the_classifier_rules_out_an_effect() -> None:
    tool = declare("undoable", rejects_sdk=True, classify_error=True)
    error = type("LoginFailed", (TrackerError, PermissionError), {})(504)
    assert classify_call_error(tool, error).nothing_happened


@pytest.mark.parametrize(
    ("error", "recorded"),
    [
        pytest.param(ERRORS["http_402"](), "Own", id="a decline"),
        pytest.param(ERRORS["fault_500"](), "!Own", id="a SOAP fault needs a listing"),
        pytest.param(chain(ValueError(), ERRORS["http_500"]()), "!Own", id="so does a built-in wrapper"),
        pytest.param(define("Fault", status=500)(), "!Own", id="and the application's class"),
        pytest.param(define("Fault", module="botocore.a.b", status=500)(), None, id="a client's own 500"),
        pytest.param(ERRORS["wrapped_504"](), None, id="a gateway's error"),
        pytest.param(chain("Own", ERRORS["http_500"](), ERRORS["http_503"]()), None, id="a 500 after a 503"),
        pytest.param(ERRORS["gave_up"](), None, id="a timeout"),
        pytest.param(KeyError("id"), None, id="an unread response"),
    ],
)
def test_only_a_possible_decline_is_recorded_for_advice(error: Exception, recorded: str | None) -> None:
    assert describe_for_advice(error, OwnError("Own", is_final=True)) == (recorded and (recorded, True))


@pytest.mark.parametrize(
    ("error", "recorded"),
    [
        pytest.param(ERRORS["sdk_422"](), "ApplicationError", id="an SDK's only class"),
        pytest.param(chain("TrackerError", ERRORS["sdk_422"]()), "ApplicationError", id="under its name"),
        pytest.param(
            define("SlackApiError", response=SimpleNamespace(status_code=200))(),
            "ApplicationError",
            id="Slack",
        ),
        pytest.param(chain("Declined", ERRORS["sdk_422"]()), "Own", id="the author's verdict"),
        pytest.param(define("SoldOut", status=409)(), "Own", id="a class for one status"),
        pytest.param(define("Declined", status="failed")(), "Own", id="no HTTP status"),
    ],
)
def test_unknown_class_that_carries_a_status_is_recorded_as_a_catch_all(error, recorded):
    assert describe_for_advice(error, OwnError("Own", is_final=False)).name == recorded


def test_error_that_the_classifier_leaves_open_is_recorded_as_needing_a_listing() -> None:
    own = describe_for_advice(ERRORS["exists"](), OwnError("Exists", is_final=False), is_classified=True)
    assert own.to_facts(2) == {"error_2": ["!Exists", False]}


def test_recorded_type_has_a_bounded_length() -> None:
    assert OwnError("x" * 999, is_final=True).to_facts(1) == {"error_1": ["x" * 100, True]}


def final(name: str) -> OwnError:
    return OwnError(name, is_final=True)


def retried(name: str) -> OwnError:
    return OwnError(name, is_final=False)


@pytest.mark.parametrize(
    ("step", "errors", "options"),
    [
        # Only a lookup helps after a lost response, or with many different errors.
        ("undoable -lookup", [None, final("Declined")], "lookup="),
        ("undoable -lookup", [], "lookup="),
        ("undoable", [], ""),
        ("undoable", [*map(final, "ABCD")], ""),
        # The application's own types can be listed.
        ("undoable", [*map(final, "CABA")], "rejected=NON_RETRYABLE rejected=[A, B, C]"),
        ("undoable -lookup", [final("!Fault")], "rejected=[Fault] lookup="),
        ("undoable", [retried("Busy")], "refused=[Busy] classify_error= `rejected`"),
        ("remote", [retried("Busy")], "refused=[Busy] `rejected`"),
        ("remote", [final("A"), retried("!B")], "rejected=NON_RETRYABLE rejected=[A] rejected=[B]"),
        ("nexus", [retried("Busy")], "refused=[Busy]"),
        ("nexus", [retried("!Fault")], "refused=[Fault]"),
        ("tool", [final("Declined")], "evidence.Refused classify_error="),
        ("tool", [final("Declined"), retried("Busy")], "evidence.NothingHappened classify_error="),
        # A catch-all is never listed, and a classifier is advised only where it would help.
        ("undoable", [final("ApplicationError")], "rejected=NON_RETRYABLE"),
        ("undoable", [retried("ApplicationError")], "rejected="),
        ("undoable", [final("!ApplicationError")], "rejected="),
        ("undoable +http", [retried("!HTTPStatusError"), retried("ModelRetry")], "rejected= `from`"),
        ("undoable", [retried("HTTPStatusError")], "classify_error=http.proves rejected="),
        ("undoable", [retried("SMTPException")], "classify_error=smtp.proves rejected="),
        ("undoable", [retried("ModelRetry")], "classify_error=http.proves rejected= `from`"),
        ("undoable", [final("!Fault"), retried("HTTPStatusError")], "rejected=[Fault] rejected="),
        ("undoable +http", [retried("HTTPStatusError")], "rejected="),
        ("nexus", [retried("HTTPStatusError")], "refused="),
        ("tool", [final("ClientError")], "classify_error=aws.proves evidence.Refused"),
    ],
)
def test_step_in_doubt_names_what_would_have_settled_it(step: str, errors: Any, options: str) -> None:
    advice = format_advice(declare_step(step), errors)
    assert list_options(read_advice(advice)) == options
    assert bool(advice) is bool(options)


def test_advice_for_a_tool_names_the_error_to_replace() -> None:
    assert "Declined" in format_advice(declare_step("tool"), [final("Declined")])


@pytest.mark.parametrize(
    ("error", "options"),
    [
        ("Declined: reason: no funds", "rejected=[Declined] `refused`"),
        ("SoapFault: HTTP Error 500: no funds", "rejected=[SoapFault] `refused`"),
        ("HTTPStatusError: Client error '409 Conflict'", "rejected="),
        ("ValueError: no funds", "rejected="),
    ],
)
def test_stalled_call_names_what_would_end_its_retries(error: str, options: str) -> None:
    assert list_options(format_stall_advice(error)) == f"{options} `Tool` evidence.Refused"
    assert list_options(format_stall_advice(error, is_remote=True)) == f"{options} `refused`"


@pytest.mark.parametrize(
    "errors",
    [
        ["ReadTimeout", "KeyError: 'id'", "Failed: HTTP Error 503", "HTTPError: HTTP Error 500"],
        ["InternalFailure", "ServiceUnavailable", "ServiceFailure", "ServerError", "BadGateway"],
        ["NothingHappened", "TooLate", "LookupFailed", "InFlight", "NotFoundError"],
        ["", "the worker was stopped"],
    ],
    ids=["no answer", "an outage", "not the provider's error", "no type"],
)
def test_stalled_call_gets_no_advice_unless_it_may_have_been_declined(errors: list[str]) -> None:
    assert [error for error in errors if format_stall_advice(error)] == []


@pytest.mark.parametrize(
    ("error", "is_own"),
    [
        (ExceptionGroup("tasks", [ERRORS["http_403"]()]), True),
        (ExceptionGroup("tasks", [TimeoutError()]), False),
        (sqlite3.OperationalError("no such table"), True),
        (ApplicationError("closed", type="OperationalError"), False),
        (ApplicationError("terminating connection", type="AdminShutdown"), False),
        (ApplicationError("try later", type="ServiceUnavailable"), False),
        (RuntimeError("status = StatusCode.PERMISSION_DENIED"), True),
        (RuntimeError("status = StatusCode.DEADLINE_EXCEEDED"), False),
        (ApplicationError("the provider returned HTTP 504"), False),
        (ERRORS["wrapped_json"](), False),
        (ERRORS["http_409"](), True),
        (ERRORS["http_408"](), False),
        (ERRORS["http_303"](), False),
        (ERRORS["http_500"](), False),
    ],
)
def test_error_is_the_activitys_own_unless_it_can_stand_for_a_lost_response(error, is_own):
    assert is_own_failure(error) is is_own


def test_denial_is_recognized_without_a_status():
    messages = [
        "403 Client Error: no",
        "Client error '429 Slow",
        "error (AccessDeniedException)",
        "410 Client Error: gone",
    ]
    assert [is_denial(RuntimeError(each)) for each in messages] == [True, True, True, False]


def test_only_401_403_and_429_turn_the_caller_away():
    statuses = (401, 402, 403, 409, 410, 429, 503)
    assert [status for status in statuses if is_denial(ERRORS[f"http_{status}"]())] == [401, 403, 429]


def test_only_the_status_of_an_unsuccessful_response_is_found():
    errors = (define("ApiError", status_code=status)() for status in (200, 299, 300, 599, 600))
    assert [find_statuses(error) for error in errors] == [set(), set(), {300}, {599}, set()]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        ("read_timeout", True),
        ("gave_up", True),
        ("http_504", True),
        ("wrapped_504", True),
        ("unsent", False),
        ("lost", False),
        ("http_502", False),
        ("http_402", False),
    ],
)
def test_timeout_needs_a_request_that_was_sent_and_then_abandoned(error, expected):
    assert is_timeout(ERRORS[error]()) is expected


@pytest.mark.parametrize(
    ("kind", "errors"),
    [
        (ErrorKind.SERVER_ERROR, "http_500 http_503 wrapped_500 no_field"),
        (ErrorKind.CONFLICT, "http_409 exists"),
        (ErrorKind.DENIAL, "http_401 http_404 unproven_403"),
        (ErrorKind.DECLINE, "sdk_422"),
        (ErrorKind.OTHER, "http_303 http_408 http_425 http_429 http_502 http_504 lost odd"),
    ],
)
def test_error_of_a_call_that_may_have_acted_has_one_kind(kind, errors):
    assert {describe_call_error(ERRORS[name]()).kind for name in errors.split()} == {kind}


def test_timeout_while_handling_a_4xx_is_no_denial():
    assert describe_call_error(chain(TimeoutError(), ERRORS["http_404"]())).kind is ErrorKind.OTHER


def test_other_services_failure_carries_a_lost_response_only_in_its_own_message():
    gateway = ApplicationError("Server error '504 Gateway Timeout' for url", type="ApiError")
    assert quotes_lost_response(gateway)
    assert quotes_lost_response(ApplicationError(str(ERRORS["grpc_deadline"]()), type="_InactiveRpcError"))
    assert not quotes_lost_response(ApplicationError("Client error '422 Invalid' for url", type="ApiError"))
    assert not quotes_lost_response(chain("Declined", gateway))


@pytest.mark.parametrize(("error", "is_clients"), [("exists", True), ("declined", False), ("sdk_422", False)])
def test_listed_decline_of_a_function_tool_is_a_clients_only_if_its_class_is(error, is_clients):
    tool, raised = declare_step("undoable +lookup_by_key"), ERRORS[error]()
    refusal = ErrorTypes.read("charge", "refused", [type(raised)]).state_evidence(tool, raised)
    assert is_client_decline(tool, refusal) is is_clients
