"""Strict JSON and YAML parsing for user and model input, with readable error messages."""

from rescind.parsing._decoding import STANDARD_INPUT, Unreadable
from rescind.parsing._document import Document, deeper_than, document, read_document
from rescind.parsing._error_messages import Said, said_of, shown
from rescind.parsing._json import from_json
from rescind.parsing._string_checks import Placeholder, placeholders, refuse_halves
from rescind.parsing._suggestions import Nearest, nearest
from rescind.parsing._validate_input import made_to_start

__all__ = [
    "STANDARD_INPUT",
    "Document",
    "Nearest",
    "Placeholder",
    "Said",
    "Unreadable",
    "deeper_than",
    "document",
    "from_json",
    "made_to_start",
    "nearest",
    "placeholders",
    "read_document",
    "refuse_halves",
    "said_of",
    "shown",
]
