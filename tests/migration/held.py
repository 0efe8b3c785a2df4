"""A relay that lets a command stall at one of its requests."""

import re
import threading

import grpc
from older import Relay, own_metadata
from servers import PATIENCE


class Held(Relay):
    """Stalls at a method until it is released: holds its requests back, holds its answers back, or refuses it.

    With "late", it passes a request on even if its caller has given up.
    """

    def __init__(self, temporal, method, stall="request", containing=b""):
        super().__init__(temporal)
        self.method, self.stall, self.containing = method, stall, containing
        self.has_arrived, self.is_released, self.has_passed = (threading.Event() for _ in range(3))

    def __exit__(self, *error):
        self.is_released.set()
        super().__exit__(*error)

    def relay(self, path, request, call):
        if not path.endswith(self.method) or self.containing not in request or self.is_released.is_set():
            return super().relay(path, request, call)
        answer = super().relay(path, request, call) if self.stall == "answer" else None
        self.time_remaining, metadata = call.time_remaining(), own_metadata(call)
        self.has_arrived.set()
        if self.stall == "refusal":
            call.abort(grpc.StatusCode.UNAVAILABLE, "the link is down")
        self.is_released.wait(PATIENCE)
        if self.stall == "late":
            try:
                return self.channel.unary_unary(path)(request, metadata=metadata)
            finally:
                self.has_passed.set()
        return super().relay(path, request, call) if answer is None else answer


class Kept(Relay):
    """Answers the first request that matches with an error, but keeps it until `pass_on`."""

    def __init__(self, temporal, method, containing=b"", code=grpc.StatusCode.INTERNAL, message="from the relay"):
        super().__init__(temporal)
        self.message = message
        self.method, self.containing, self.code, self.kept = method, containing, code, None

    def relay(self, path, request, call):
        if self.kept or not path.endswith(self.method) or not re.search(self.containing, request):
            return super().relay(path, request, call)
        self.kept = (path, request)
        return call.abort(self.code, self.message)

    def pass_on(self):
        path, request = self.kept
        self.channel.unary_unary(path)(request)
