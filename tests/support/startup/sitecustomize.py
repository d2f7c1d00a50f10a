"""Raises the SDK's deadlock limit in any Python program that has this folder on its `PYTHONPATH`.

The program may run in another virtual environment, so this module imports only the standard library.
`tests/support/sdk_limits.py` decides which programs get it.
"""

import sys
from importlib.machinery import PathFinder

DEADLOCK_SECONDS = 60
_SDK_MODULE = "temporalio.worker._workflow"


def raise_deadlock_limit(sdk_module, is_wanted=lambda: True):
    """Give the longer limit to each worker and replayer that is created while `is_wanted()` holds.

    The SDK has no option for it. Its `debug_mode` also moves workflow tasks to the event loop and relaxes the sandbox.
    """
    initialize = sdk_module._WorkflowWorker.__init__

    def initialize_with_limit(self, *arguments, **options):
        initialize(self, *arguments, **options)
        has_limit = self._deadlock_timeout_seconds is not None
        if has_limit and is_wanted():
            self._deadlock_timeout_seconds = DEADLOCK_SECONDS

    sdk_module._WorkflowWorker.__init__ = initialize_with_limit


class _SdkFinder:
    """Waits for the program to import the SDK, because some tests check which modules a program loads."""

    def find_spec(self, name, path, target=None):
        if name != _SDK_MODULE:
            return None
        spec = PathFinder.find_spec(name, path, target)
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            raise_deadlock_limit(module)

        spec.loader.exec_module = execute_and_patch
        return spec


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, _SdkFinder())
