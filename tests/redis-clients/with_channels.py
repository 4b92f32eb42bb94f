"""Django Channels for workers.py.

A worker is a server with one WebSocket, which never reconnects. A job is a message to its group.
"""

import functools
import threading
import time

import job
from asgiref.sync import async_to_sync
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from django.conf import settings
from websockets.sync.client import unix_connect

# Channels blocks for 5 s, which is also the default timeout of redis-py 8.
HOST = {"address": job.URL, "socket_timeout": None}
LAYER = {"BACKEND": "channels_redis.core.RedisChannelLayer", "CONFIG": {"hosts": [HOST]}}
settings.configure(CHANNEL_LAYERS={"default": LAYER})


class Consumer(AsyncWebsocketConsumer):
    async def connect(self):
        await self.channel_layer.group_add(self.scope["path"].strip("/"), self.channel_name)
        await self.accept()

    async def deliver(self, event):
        await self.send(str(event["number"]))


app = Consumer.as_asgi()


def worker_arguments(queue):
    options = ["--uds", job.DATA / queue, "--lifespan", "off", "--log-level", "warning"]
    return ["uvicorn", f"{__name__}:app", *options]


def receive(queue, connected):
    while not connected.is_set():
        try:
            with unix_connect(str(job.DATA / queue), f"ws://localhost/{queue}") as socket:
                connected.set()
                for number in socket:
                    job.run(number)
        except (FileNotFoundError, ConnectionRefusedError):
            time.sleep(0.1)  # the server is still starting


@functools.cache
def connect_once(queue):
    connected = threading.Event()
    threading.Thread(target=receive, args=[queue, connected], daemon=True).start()
    connected.wait()


def add(queue, number):
    connect_once(queue)
    async_to_sync(get_channel_layer().group_send)(queue, {"type": "deliver", "number": number})
