"""Ready-made tools, with one package per external system. Each package imports only its own client.

The names in this module let your own tools read their settings and name their systems in the same way.
"""

from temporalio.workflow import unsafe

with unsafe.imports_passed_through():
    from rescind.parsing._aliases import AliasFrom
    from rescind.tools._settings import ToolSettings, load_settings
    from rescind.tools._system_names import format_address

__all__ = ["AliasFrom", "ToolSettings", "format_address", "load_settings"]
