"""The view that starts the saga."""

from uuid import uuid4

from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST
from temporalio.client import WorkflowFailureError

from rescind import Grade, get_saga_report
from rescind.cli import connect
from shop.workflows import Buy


@require_POST
async def buy(request, item: str) -> JsonResponse:
    client = await connect()
    handle = await client.start_workflow(Buy.run, item, id=f"buy-{uuid4()}", task_queue="django-shop")
    try:
        return JsonResponse({"order": await handle.result()})
    except WorkflowFailureError:
        report = await get_saga_report(handle)
        if report and report.status == "undone" and not report.beside and Grade.RESIDUE not in report.grades:
            return JsonResponse({"undo": "verified" if report.is_fully_undone else "unverified"}, status=422)
        return JsonResponse({}, status=500)


urlpatterns = [path("buy/<item>", buy)]
