"""Keeps the host name and local paths out of a recording. Encrypted or hashed data cannot be cleaned afterwards."""

import socket
import traceback

socket.gethostname = lambda: "recorder"
traceback.format_tb = lambda *_: ["(stack trace omitted)\n"]
