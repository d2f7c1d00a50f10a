from dataclasses import dataclass
from datetime import timedelta

from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.reports import upload_report

OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=10))


@dataclass
class Report:
    text: str
    buckets: list[str]


@workflow.defn
class PublishReport:
    @workflow.run
    async def run(self, report: Report) -> list[str]:
        urls: list[str] = []
        async with Saga(once=True) as saga:
            for bucket in report.buckets:
                path = await workflow.execute_activity(upload_report, args=[bucket, report.text], **OPTIONS)
                urls.append(f"s3://{bucket}/{path}")
            await saga.commit(final=True)
        return urls
