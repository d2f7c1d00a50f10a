from activities.crm.find import *  # noqa: D100, F403  (former import path)
