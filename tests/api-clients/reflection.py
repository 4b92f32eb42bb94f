"""Prints the services of the first node, as Google's reflection client finds them. It uses only `v1alpha`."""

import os
import pathlib

import grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

files = (pathlib.Path(name).read_bytes() for name in ("ca.pem", "client.key", "client.pem"))
options = [("grpc.ssl_target_name_override", os.environ["SERVER_NAME"])]
with grpc.secure_channel(os.environ["NODES"].split(",")[0], grpc.ssl_channel_credentials(*files), options) as channel:
    database = ProtoReflectionDescriptorDatabase(channel)
    database.FindFileContainingSymbol("google.rpc.ErrorInfo")  # tools need it to decode errors
    print(*database.get_services(), sep="\n")
