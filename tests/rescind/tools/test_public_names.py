"""Import paths of the example tools, including re-exports that the API snapshots do not list."""

import importlib

import pytest

RELEASED = {
    "activities.mail": "Address Email SEND_EMAIL SendEmail SentUnproven Subject correct_email send_email",
    "activities.billing": "CREATE_INVOICE CreateInvoice Invoice InvoiceUnfinished cancel_invoice "
    "create_invoice find_invoice",
    "activities.chat": "LONGEST NOTIFY Notification Notify notify",
    "activities.operations": "ALERTS NOTICES OperationsChat OperationsMail notice_in_words "
    "tell_operations_by_chat tell_operations_by_mail",
    "activities.crm": "OrderStatus SET_STATUS SetStatus StatusBefore find_status set_status set_status_back",
    "activities.crm_find": "FIND_ORDER FindOrder Order read_order",
    "activities.payments": "TRANSFER_MONEY Transfer TransferMoney find_transfer funds_are_there "
    "transfer_money",
    "activities.flights": "BOOK_FLIGHT BookFlight FlightBooking book_flight cancel_flight find_flight",
    "activities.hotels": "BOOK_ROOM BOOK_ROOM_BLIND BookRoom RoomBooking book_room book_room_blind "
    "cancel_room cancel_room_blind find_room",
    "activities.sms": "SEND_SMS SendSms Sms send_sms",
    "activities.webhook": "POST_EVENT PostEvent PostedEvent post_event",
    "activities.container": "DEPLOY_CONTAINER DeployContainer DeployedContainer RESTART deploy_container "
    "find_container restore_container",
    "activities.ecs": "DEPLOY_SERVICE DeployService DeployedService deploy_service find_service restore_service",
    "activities.files": "FileBefore WRITE_FILE WriteFile WrittenFile find_file put_file_back write_file",
    "activities.git": "Branch CREATE_BRANCH CreateBranch NoBranch RefName create_branch delete_branch find_branch",
    "activities.git_find": "FIND_BRANCH FindBranch FoundBranch read_branch",
    "activities.postgres": "ADD_COLUMN AddColumn AddedColumn Name RENAME_TABLE RenameTable RenamedTable TYPE "
    "add_column drop_column find_added_column find_renamed_table rename_table rename_table_back",
    "activities.postgres_migration": "MIGRATE Migrate Migration Touched find_migration migrate migrate_back",
    "activities.s3": "Bucket CREATE_BUCKET CreateBucket PUT_OBJECT PutObject StoredObject",
    "activities.s3_bucket": "Bucket BucketUntagged CREATE_BUCKET CreateBucket KEY_TAG NoBucket create_bucket "
    "delete_bucket find_bucket",
    "activities.s3_find": "FIND_BUCKET FindBucket FoundBucket read_bucket",
    "activities.s3_object": "MetadataName MetadataValue PUT_OBJECT PutObject StoredObject find_object put_object "
    "restore_object",
    "activities.vm": "Instance KEY_TAG LAUNCH_INSTANCE LaunchInstance SHOWN_WITHIN StillStarting find_instance "
    "launch_instance terminate_instance",
}


@pytest.mark.parametrize("module", RELEASED)
def test_names_of_a_released_version(module: str) -> None:
    imported = importlib.import_module(module)
    assert [name for name in RELEASED[module].split() if not hasattr(imported, name)] == []
