"""Clears Django's cache, which sends FLUSHDB: `python3 clear_cache.py HOST:PORT`."""

import sys

from django.conf import settings
from django.core.cache import cache

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"redis://{sys.argv[1]}"}})

cache.set("page", "cached")
assert cache.get("page") == "cached"
cache.clear()
assert cache.get("page") is None
