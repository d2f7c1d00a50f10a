"""The settings without which a worker refuses to start outside development."""

from collections.abc import Sequence

from rescind._core.contract._errors import RescindError
from rescind._core.contract._sensitive import find_sensitive_names
from rescind._core.contract._tool import AnyTool, Risk
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.encryption._config import EncryptionConfig

_NO_ALERT_CHANNEL = (
    "It has no alert channel, so nobody would learn of a saga that needs an operator. Set RESCIND_ALERT_URLS, or pass "
    "RescindPlugin(alerts=[]) if you watch `rescind unresolved` or the logs instead."
)

_UNUSED_CODEC = (
    "Its client has a payload codec, but the ledger, alerts and failure messages would have each step's arguments in "
    "plain text. Set RESCIND_ENCRYPT=0 to accept that, also for `Sensitive` fields; it changes nothing else. To apply "
    "the codec to them, make the two deploys in docs/security.md#with-your-own-payload-codec."
)


class PluginConfigurationError(RescindError):
    """The plugin is configured unsafely, or conflicts with the client or worker. No worker was started."""


def require_safeguards(
    tools: Sequence[AnyTool],
    encryption: EncryptionConfig,
    *,
    lacks_alerts: bool,
    lacks_policy: bool,
    has_codec: bool,
) -> None:
    """Raise one `PluginConfigurationError` for all missing settings, so that one deploy can add them."""
    problems = [_NO_ALERT_CHANNEL] if lacks_alerts else []
    sensitive = {
        format_tool_name(tool.name)
        for tool in tools
        if find_sensitive_names(tool.request_type, tool.result_type)
    }
    is_encryption_unstated = not (encryption.is_enabled or encryption.is_declined)
    if has_codec and is_encryption_unstated:
        problems.append(_UNUSED_CODEC)
    elif sensitive and is_encryption_unstated:
        problems.append(
            f"It has no encryption keys, so the `Sensitive` values of {', '.join(sorted(sensitive))} would be stored "
            "in plain text. Set RESCIND_ENCRYPT=0 to accept that. To encrypt them, deploy twice, because a process "
            "without the keys cannot read encrypted payloads: first give every worker and client RESCIND_KEYS and "
            "RESCIND_ENCRYPT=0, then remove RESCIND_ENCRYPT=0."
        )
    critical = {format_tool_name(tool.name) for tool in tools if tool.risk is Risk.CRITICAL}
    if critical and lacks_policy:
        problems.append(
            f"It has no operator policy, so one person could give both approvals for {', '.join(sorted(critical))}. "
            "Pass RescindPlugin(operators=False) or set RESCIND_OPERATORS=none to accept any name. Or set "
            "RESCIND_OPERATORS to a policy, with which every operator must sign each decision."
        )
    if problems:
        listed = "".join(f"\n  - {problem}" for problem in problems)
        raise PluginConfigurationError(f"This worker runs no sagas outside development:{listed}")
