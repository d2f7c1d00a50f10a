"""The settings of a Django project with a saga. Run its commands with `python -m django` in this folder."""

import os

from psycopg.conninfo import conninfo_to_dict

OPTIONS = conninfo_to_dict(os.environ["SHOP_DSN"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": OPTIONS.pop("dbname"),
        "OPTIONS": OPTIONS,
        "CONN_MAX_AGE": None,
    }
}
ALLOWED_HOSTS = ["testserver"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.views"
SECRET_KEY = "only for tests"
