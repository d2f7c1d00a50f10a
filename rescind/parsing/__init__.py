"""Strict JSON and YAML parsing for user and model input, with readable error messages."""

from rescind.parsing._document import Document, deeper_than, parse_document, read_document
from rescind.parsing._error_messages import ErrorExplanation, explain_validation_error, format_input_value
from rescind.parsing._input_text import STANDARD_INPUT, Unreadable
from rescind.parsing._json import from_json
from rescind.parsing._string_checks import Placeholder, placeholders, reject_lone_surrogates
from rescind.parsing._suggestions import Nearest, nearest
from rescind.parsing._validate_input import validate_new_input

# Names of earlier releases.
Said = ErrorExplanation
document = parse_document
made_to_start = validate_new_input
refuse_halves = reject_lone_surrogates
said_of = explain_validation_error
shown = format_input_value

__all__ = [
    "STANDARD_INPUT",
    "Document",
    "ErrorExplanation",
    "Nearest",
    "Placeholder",
    "Said",
    "Unreadable",
    "deeper_than",
    "document",
    "explain_validation_error",
    "format_input_value",
    "from_json",
    "made_to_start",
    "nearest",
    "parse_document",
    "placeholders",
    "read_document",
    "refuse_halves",
    "reject_lone_surrogates",
    "said_of",
    "shown",
    "validate_new_input",
]
