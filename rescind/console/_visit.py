"""One request to the console, with its session and the means to answer it."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from pydantic import BaseModel, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from rescind._core.contract._errors import format_validation_errors, truncate_text
from rescind._core.protocol._operator_input import MAX_NOTE_CHARS, MAX_OPERATOR_NAME_CHARS
from rescind._operator._errors import Stopped
from rescind.console._backend import Backend
from rescind.console._config import ConsoleConfig
from rescind.console._cookies import NOTICE_COOKIE, Notice, Session
from rescind.console._drafts import Draft
from rescind.console._rendering import TEMPLATES
from rescind.console._wording import reword_message
from rescind.identity import LoginVerifier

REFRESH_SECONDS = 10

_MAX_NOTICE_CHARS = 600
_FIELD_PROBLEMS = {
    "who": f"Enter your name, in at most {MAX_OPERATOR_NAME_CHARS} characters",
    "note": f"Shorten the note to {MAX_NOTE_CHARS:,} characters",
    "action": "Choose a decision",
}


@dataclass(frozen=True)
class Visit:
    """A request. `verifier` is None if the console has no login."""

    request: Request
    session: Session
    config: ConsoleConfig
    backend: Backend
    verifier: LoginVerifier | None
    draft: Draft = field(default_factory=Draft)

    @property
    def is_background(self) -> bool:
        """Whether nobody sees the response as a new page, because it is for a refresh by the script or for an icon."""
        return self.request.headers.get("sec-fetch-dest", "document") != "document"

    @property
    def notice(self) -> Notice | None:
        """The result of the previous decision, if that has not been shown yet."""
        return None if self.is_background else NOTICE_COOKIE.read(self.config, self.request)

    def parse[ModelT: BaseModel](self, model: type[ModelT], form: dict[str, str] | None = None) -> ModelT:
        """Validate the query parameters together with a form's fields, or raise `HTTPException`."""
        try:
            return model.model_validate({**self.request.query_params, **(form or {})})
        except ValidationError as error:
            names = {str(detail["loc"][0]) for detail in error.errors() if detail["loc"]}
            problem = ". ".join(text for name, text in _FIELD_PROBLEMS.items() if form and name in names)
            problem = problem or f"Invalid request: {'; '.join(format_validation_errors(error, 'request'))}"
            raise HTTPException(400, f"{problem}. Nothing was changed.") from None

    def render(self, template: str, status: int = 200, **context: object) -> Response:
        """Return a page, which uses up the notice."""
        notice = self.notice
        common = {
            "config": self.config,
            "session": self.session,
            "notice": Notice(text=reword_message(self.draft.problem)) if self.draft.problem else notice,
            "draft": self.draft,
            "path": self.request.url.path,
        }
        response = HTMLResponse(TEMPLATES.get_template(template).render(common | context), status)
        if notice:
            NOTICE_COOKIE.delete(self.config, response)
        return response

    async def show_draft(
        self, show_page: Callable[[Visit], Awaitable[Response]], query: str, draft: Draft, status: int
    ) -> Response | None:
        """Return the page for `query` with a refused form filled in, or None if the page does not have that form.

        A page loses the form when its subject changes, for example when another operator resolves the step. A request
        without a form's ID, such as a script's, gets None too.
        """
        if not draft.fields.get("form_id"):
            return None
        request = Request({**self.request.scope, "query_string": query.encode()})
        with suppress(Stopped):  # a preview has failed, which must not hide the reason for the refusal
            response = await show_page(replace(self, request=request, draft=draft))
            if draft.is_restored:
                response.status_code = status
                return response
        return None

    def redirect(self, path: str, notice: str, *, is_success: bool = False) -> Response:
        """Redirect to a page that shows `notice`, so that reloading it repeats nothing."""
        response = RedirectResponse(path, 303)
        content = Notice(text=truncate_text(reword_message(notice), _MAX_NOTICE_CHARS), is_success=is_success)
        NOTICE_COOKIE.write(self.config, response, content)
        return response
