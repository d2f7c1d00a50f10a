"""The steps that are searched: what their authors declare, and what their activities really do."""

import itertools
from fnmatch import fnmatch
from typing import NamedTuple, Self


class Declaration(NamedTuple):
    """A provider and its declaration, written as `provider/lookup/undo/trait/...`.

    Attributes:
        provider: It deduplicates by `keys`, has `nokeys`, gets or creates a `named` resource, adds to a `counter`, or
            is a `setter`, which is its own compensation.
        lookup: It searches by `key` or by `args`, there is `none`, or the step reads the `state`.
        undo: The compensation is `keyed`, is `keyless` and pays on each call, or undoes only the `remainder`. An
            `unsure` one does the last, and is declared with `undo_if_unsure`.
        traits: Any of these words:

            - `tool`: The step is a `Tool` instead of an `undoable` activity.
            - `authoritative`: The lookup is declared authoritative.
            - `explicit`: The lookup returns `Applied`, and says whether the work is `partial` even if it is not.
            - `bare`: The declaration is the one that a refusal prints for its kind of write. It lists no error, and
              does not say that its compensation undoes only the remainder.
            - `409`, `exists`, `listed-exists`: The provider refuses a repeat with a retryable 409, with a final error,
              or with one that `rejected` lists.
            - `resends`: The client sends a request again after a lost response, as boto3 does.
            - `strict`: It declines the refund of a payment that is already refunded.
            - `stores-errors`: It replays a 500 or a decline for as long as it remembers the key.
            - `expires`: The effect is a reservation that can expire, after which its release is declined.
            - `days`: The saga lasts over a day, and so does each wait for the operator. Keys can be forgotten in that
              time without a disturbance. Otherwise these waits last minutes.
            - `forgets`, `manual`: The provider always forgets the key, or an operator always does the step's work.
              That is otherwise a disturbance, so these traits combine it with a further one.
    """

    provider: str
    lookup: str
    undo: str
    traits: tuple[str, ...]

    @classmethod
    def parse(cls, name: str) -> Self:
        provider, lookup, undo, *traits = name.split("/")
        return cls(provider, lookup, undo, tuple(traits))

    def __str__(self) -> str:
        return "/".join((self.provider, self.lookup, self.undo, *self.traits))

    @property
    def is_idempotent(self) -> bool:
        return self.provider in ("keys", "named", "setter")

    @property
    def is_recorded(self) -> bool:
        """Whether 0.9.0 can run the step. It lacks `restores`."""
        return self.provider != "setter"

    @property
    def undoes_remainder(self) -> bool:
        return self.undo in ("remainder", "unsure")


class Shape(NamedTuple):
    """What Rescind cannot see of the activities, written as `writes/undo_writes/errors`.

    Attributes:
        writes: The call makes `one` write. Or it makes two, and the lookup sees only the `first` or reports `partial`
            work.
        undo_writes: The compensation makes `one` write, or `two`: a cancellation, which the lookup sees, and a refund.
        errors: The activities let the `http` client's errors through, or raise their `own` for a 4xx response.
    """

    writes: str
    undo_writes: str
    errors: str

    def __str__(self) -> str:
        return "/".join(self)


RECOMMENDED = {
    "keys/key/keyed": ("own", "http"),
    "keys/key/keyed/authoritative": ("http",),
    "nokeys/key/remainder": ("own",),
    "nokeys/args/remainder": ("http",),
    "named/args/remainder": ("http",),
    "named/args/remainder/explicit": ("own",),
    "nokeys/key/remainder/tool": ("own",),
    "setter/state/remainder": ("http",),
}
"""The declarations of `docs/providers.md` and `docs/tools.md`, and the errors with which they get two disturbances."""

_COMBINATIONS = (
    ("keys", "key args none", "keyed keyless remainder unsure"),
    ("nokeys", "key args none", "keyless remainder unsure"),
    ("named", "args", "remainder unsure"),
    ("setter", "state", "remainder"),
    ("nokeys counter", "none", "keyless", "bare"),
    ("named", "args", "remainder", "bare"),
    ("setter", "state", "remainder", "bare"),
    ("keys", "key args", "keyed keyless", "authoritative"),
    ("nokeys", "key args", "keyless", "authoritative"),
    ("keys", "key none", "keyed", "tool"),
    ("nokeys", "key none", "remainder", "tool"),
    ("keys", "key", "keyed", "explicit 409 exists listed-exists stores-errors expires strict"),
    ("named", "args", "remainder", "explicit 409 exists"),
    ("nokeys", "key", "remainder", "explicit 409 expires tool/expires"),
    ("keys", "key", "keyed keyless", "days"),
    ("keys", "key", "keyed keyless remainder", "forgets"),
    ("keys nokeys", "key", "keyless", "manual"),
    ("nokeys", "key none", "keyless", "resends"),
    ("keys", "key", "keyed", "resends"),
)
"""Each row stands for every combination of its words. A trait is searched only where it matters."""


def list_declarations(*patterns: str) -> list[Declaration]:
    """Return the declarations that match any of the shell patterns."""
    names = ["/".join(words) for row in _COMBINATIONS for words in itertools.product(*map(str.split, row))]
    return [Declaration.parse(name) for name in names if any(fnmatch(name, each) for each in patterns)]


def get_depth(declaration: Declaration, shape: Shape) -> int:
    """Return the number of disturbances in the whole search. A second one takes over ten times as long."""
    if "bare" in declaration.traits:
        return 2 if shape == ("one", "one", "http") else 1
    return 2 if shape.errors in RECOMMENDED.get(str(declaration), ()) else 1


def list_shapes(declaration: Declaration) -> list[Shape]:
    """Return the shapes of which the declaration is true."""
    traits = set(declaration.traits)
    if declaration.provider == "setter":
        return [Shape("one", "one", errors) for errors in ("own", "http")]
    # The retry of a `Tool` must complete partial work, but this provider would start a second payment.
    cannot_resume = "tool" in traits and declaration[:2] == ("nokeys", "key")
    if "manual" in traits or cannot_resume:
        writes = ["one"]
    elif traits & {"tool", "explicit"}:
        writes = ["one", "partial"]
    else:
        writes = ["one", "first"]
    undo_writes = ["one"] if traits & {"authoritative", "expires", "explicit"} else ["one", "two"]
    return [Shape(*words) for words in itertools.product(writes, undo_writes, ("own", "http"))]
