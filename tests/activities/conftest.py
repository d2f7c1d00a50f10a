"""The fixtures that these tests share with those of the bundled tools."""

from tests.rescind.tools.conftest import sandbox, unconfigured

__all__ = ["sandbox", "unconfigured"]
