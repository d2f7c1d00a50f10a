"""The lists `rejected=` and `refused=` of a declaration, and whether they cover an error."""

from collections.abc import Collection
from typing import NamedTuple, cast

from temporalio.exceptions import ApplicationError

from rescind._core.adapters._catch_alls import find_catch_alls, is_for_the_model
from rescind._core.adapters._declines import NON_RETRYABLE, build_refusal, doubts_listing
from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._tool import AnyTool
from rescind.evidence import Unproven
from rescind.evidence._exception_utils import error_message, is_stand_in, iter_wrapped


class ErrorTypes(frozenset[str]):
    """The names of the errors in `refused` or `rejected`, as they appear in a failure's type."""

    has_non_retryable: bool
    listed: list[str | type]
    _identities: frozenset[str | tuple[str, str]]

    @classmethod
    def read(cls, tool: str, option: str, errors: object, *, is_retired: bool = False) -> ErrorTypes:
        """Read an option, or raise `ToolRefused` unless it lists exception types and names.

        A retired declaration is not refused for a catch-all. That is left out instead, so that the timeout of a stored
        step's compensation stays an unknown outcome.
        """
        errors = [errors] if errors == NON_RETRYABLE else errors
        if isinstance(errors, str | type):
            name = repr(errors) if isinstance(errors, str) else errors.__name__
            raise ToolRefused(tool, [f"{option} takes a list; pass {option}=[{name}]"])
        listed = list(cast("Collection[object]", errors))
        if invalid := [error for error in listed if not isinstance(error, str | type)]:
            raise ToolRefused(tool, [f"{option} lists {invalid[0]!r}; pass an exception type or its name"])
        if is_retired:
            listed = [error for error in listed if not find_catch_alls(cast("str | type", error))]
        names = {error.__name__ if isinstance(error, type) else str(error) for error in listed}
        types = cls(names - {NON_RETRYABLE})
        types.has_non_retryable = NON_RETRYABLE in names
        types.listed = cast("list[str | type]", listed)
        types._identities = frozenset(
            (error.__module__, error.__qualname__) if isinstance(error, type) else str(error)
            for error in listed
        )
        return types

    def has_class(self, error_type: type) -> bool:
        """Return whether the class or its name is listed. Another library's class of the same name is not.

        Classes are compared by their full names, because the workflow sandbox can import a class again.
        """
        return not self._identities.isdisjoint(
            [error_type.__name__, (error_type.__module__, error_type.__qualname__)]
        )

    def state_evidence(self, tool: AnyTool, error: Exception) -> Exception | None:
        """Return what an agent's function tool that lists these types in `refused` raises in place of an error.

        None means that the error is raised as it is.
        """
        listing = find_listing(error, self)
        message = error_message(error) or type(error).__name__
        if listing.option is not None and doubts_listing(tool, error):
            return Unproven(message)
        is_own_rejection = is_for_the_model(error) and not (error.__cause__ or error.__context__)
        if is_own_rejection or listing.option is not None:
            return build_refusal(message, error)
        return None


class Listing(NamedTuple):
    """The option that lists an error.

    `error_class` is the listed class, or None if the error is listed by its failure type or not at all.
    """

    option: ErrorTypes | None
    error_class: type | None = None


def find_listing(error: BaseException, *options: ErrorTypes) -> Listing:
    """Find the option that lists the error's failure type, or else its most specific class or its driver's."""
    # `rejected=[OSError]` is about the activity's errors. It says nothing about a call that Rescind timed out.
    if is_stand_in(error):
        return Listing(None)
    name = error.type if isinstance(error, ApplicationError) else None
    for types in options:
        if name in types:
            return Listing(types)
    for each in iter_wrapped(error):
        for base in type(each).__mro__:
            for types in options:
                if types.has_class(base):
                    return Listing(types, error_class=base)
    return Listing(None)
