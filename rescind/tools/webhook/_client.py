"""Posts to a webhook once, keeping its secret URL out of error messages."""

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import httpx
from pydantic import JsonValue

from rescind import time_left
from rescind.evidence import Evidence, NothingHappened, Refused, Unproven
from rescind.evidence.http import proves, proves_status
from rescind.tools._http import get_httpx_verify_option
from rescind.tools._system_names import format_address
from rescind.tools._urls import is_loopback

_MAX_RESPONSE_BYTES = 4096


def identify_webhook_host(url: str) -> str:
    """Name the receiver by a digest of its host, because some services put the secret in the host name."""
    host = format_address("/".join(url.split("/")[:3]))
    return f"the webhook host with the digest {hashlib.sha256(host.encode()).hexdigest()[:12]}"


@dataclass(frozen=True, slots=True)
class Webhook:
    """A webhook endpoint.

    Attributes:
        url: The secret URL.
        display_name: The webhook's name in error messages.
        setting: The environment variable that holds the URL.
        recovery_hint: What the operator should do if the outcome is unknown.
    """

    url: str
    display_name: str
    setting: str
    recovery_hint: str

    async def post(
        self,
        body: Mapping[str, JsonValue],
        headers: Mapping[str, str],
        is_success: Callable[[int, str], bool],
    ) -> int:
        """Post the body as JSON, without retries or redirects, and return the status.

        Raises:
            Refused: The message was not accepted, and the failure is permanent.
            NothingHappened: The message was not accepted, and a retry may succeed.
            Unproven: The message may have been accepted.
        """
        try:
            status, response_headers, text = await self._send(body, headers)
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            # Suppress the cause, which may contain the URL.
            raise self._build_error(
                proves(error), f"{self.display_name}: {self._format_redacted_error(error)}"
            ) from None
        if is_success(status, text):
            return status
        evidence = None if status < 300 else proves_status(status, response_headers)
        raise self._build_error(evidence, f"{self.display_name} returned {status}: {text[:200]!r}")

    async def _send(
        self, body: Mapping[str, JsonValue], headers: Mapping[str, str]
    ) -> tuple[int, httpx.Headers, str]:
        """Return the status, the headers and the start of the response body."""
        proxied = not is_loopback(self.url)
        verify = get_httpx_verify_option(self.url)
        async with (
            httpx.AsyncClient(timeout=time_left(), verify=verify, trust_env=proxied) as client,
            client.stream("POST", self.url, json=body, headers=headers) as response,
        ):
            content = b""
            async for chunk in response.aiter_raw(_MAX_RESPONSE_BYTES):
                content += chunk
                if len(content) >= _MAX_RESPONSE_BYTES:
                    break
            return response.status_code, response.headers, content.decode(errors="replace").strip()

    def _format_redacted_error(self, error: Exception) -> str:
        if isinstance(error, httpx.InvalidURL | httpx.UnsupportedProtocol):
            return f"the URL is invalid; fix it in {self.setting} and restart the worker"
        return f"{type(error).__name__}: {error}"

    def _build_error(self, evidence: Evidence | None, message: str) -> Exception:
        if evidence is None or not evidence.nothing_happened:
            return Unproven(f"{message}. The message may have been posted: {self.recovery_hint}")
        if evidence.try_again:
            return NothingHappened(f"{message}. Nothing was posted", retry_after=evidence.retry_after)
        return Refused(f"{message}. Nothing was posted")
