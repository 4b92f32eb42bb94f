"""A gRPC client that makes pauses and watches them, through changes of the leader.

The file `go` starts the pauses, and the file `stop` ends them. A `resumed` event ends the program.
"""
import itertools
import json
import os
import pathlib
import queue
import sys
import threading
import time
import traceback
import uuid

import grpc

sys.path.append(os.environ["PROTO"])  # The definitions are compiled at import.
cluster, cluster_grpc = grpc.protos_and_services("twinsite/v1/cluster.proto")
maintenance, maintenance_grpc = grpc.protos_and_services("twinsite/v1/maintenance.proto")

ca, key, cert = (pathlib.Path(name).read_bytes() for name in ("ca.pem", "client.key", "client.pem"))
retry = {"maxAttempts": 5, "initialBackoff": "0.2s", "maxBackoff": "2s", "backoffMultiplier": 2,
         "retryableStatusCodes": ["UNAVAILABLE", "DEADLINE_EXCEEDED"]}
config = {"loadBalancingConfig": [{"round_robin": {}}], "methodConfig": [{"name": [{}], "retryPolicy": retry}]}
channel = grpc.secure_channel("ipv4:" + os.environ["NODES"], grpc.ssl_channel_credentials(ca, key, cert), [
    ("grpc.ssl_target_name_override", os.environ["SERVER_NAME"]), ("grpc.service_config", json.dumps(config))])

TRANSIENT = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED}
output = threading.Lock()


def say(**fields):
    with output:
        print(json.dumps(fields), flush=True)


def pause(reason):
    """Returns the revision of one pause. Every attempt has the same request id."""
    request = maintenance.PauseRequest(mutation={"request_id": str(uuid.uuid4())}, duration_ms=600_000, reason=reason)
    while True:
        try:
            return maintenance_grpc.MaintenanceServiceStub(channel).Pause(request, timeout=3).revision
        except grpc.RpcError as error:
            if error.code() not in TRANSIENT:
                raise
            time.sleep(0.2)


def make_pauses():
    while not os.path.exists("go"):
        time.sleep(0.05)
    for count in itertools.count(1):
        if os.path.exists("stop"):
            return say(done=True)
        next_at = time.monotonic() + 0.2
        reason = f"python-{count}"
        say(made=reason, revision=pause(reason))
        time.sleep(max(0, next_at - time.monotonic()))


def messages(stream):
    """Yields the messages of a stream, until a transient error or three seconds of silence."""
    inbox = queue.Queue()

    def receive():
        try:
            for message in stream:
                inbox.put(message)
        except grpc.RpcError:
            pass  # The stream retains its status.
        inbox.put(None)

    threading.Thread(target=receive, daemon=True).start()
    try:
        while (message := inbox.get(timeout=3)) is not None:
            yield message
    except queue.Empty:
        stream.cancel()
        return
    # OUT_OF_RANGE is fatal, because a new snapshot would skip events.
    if stream.code() not in TRANSIENT | {grpc.StatusCode.OK}:
        raise stream.exception()


def watch():
    request = cluster.WatchRequest(kinds=["paused", "resumed"])
    while True:
        for message in messages(cluster_grpc.ClusterServiceStub(channel).Watch(request)):
            kind = message.WhichOneof("message")
            if kind is None:
                continue  # A later version may send other kinds of message.
            body = getattr(message, kind)
            request.from_revision, request.generation = body.revision, body.generation
            if kind == "snapshot":
                say(ready=True)
            for event in message.change.events:
                if event.HasField("paused"):
                    say(seen=event.paused.reason, revision=body.revision)
                elif event.HasField("resumed"):
                    return say(finished=True)
        time.sleep(0.2)


def crash(failure):
    """Ends the program after an error in any thread."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = crash
threading.Thread(target=make_pauses, daemon=True).start()
watch()
channel.close()
