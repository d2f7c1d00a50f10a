"""Counts the bytecodes that this process runs, by call stack. Code in C or Rust, such as Pydantic's, is not counted."""

import re
import sys
import threading
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import CodeType, FrameType
from typing import Any


@dataclass(slots=True)
class _Node:
    """A function in the tree of calls, with the bytecodes that it ran itself."""

    caller: _Node | None = None
    callees: dict[CodeType, _Node] = field(default_factory=dict[CodeType, "_Node"])
    bytecodes: int = 0

    def drain(self, stack: str) -> Iterator[tuple[str, int]]:
        if self.bytecodes:
            yield stack, self.bytecodes
            self.bytecodes = 0
        for code, callee in list(self.callees.items()):
            file = re.sub(r".*/(site-packages/|python3\.\d+/|(?=rescind/|benchmarks/))", "", code.co_filename)
            yield from callee.drain(f"{stack};{file}:{code.co_qualname}")


class BytecodeCounter:
    """Traces the thread that calls `count`, and every thread that starts after the counter was created."""

    def __init__(self) -> None:
        self._is_counting = False
        self._roots: list[_Node] = []
        threading.settrace(self._trace_first_call)

    @contextmanager
    def count(self) -> Generator[Counter[str]]:
        """Yield the bytecodes by call stack, with `;` between functions. They are filled in when the block ends."""
        stacks, previous = Counter[str](), sys.gettrace()
        self._trace_this_thread()
        self._is_counting = True
        try:
            yield stacks
        finally:
            self._is_counting = False
            sys.settrace(previous)
        for root in self._roots:
            for stack, bytecodes in root.drain(""):
                stacks[stack.removeprefix(";")] += bytecodes

    def _trace_first_call(self, frame: FrameType, event: str, arg: object) -> Any:
        return self._trace_this_thread()(frame, event, arg)

    def _trace_this_thread(self) -> Any:
        node = _Node()
        self._roots.append(node)

        def trace_frame(_: FrameType, event: str, __: object) -> Any:
            nonlocal node
            if event == "opcode":
                node.bytecodes += 1
            elif event == "return":  # also when a coroutine is suspended
                node = node.caller or node
            return trace_frame

        def trace_call(frame: FrameType, _: str, __: object) -> Any:
            nonlocal node
            frame.f_trace = None  # a coroutine keeps the function that it had when it was suspended
            if not self._is_counting:
                return None
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
            node = node.callees.get(frame.f_code) or node.callees.setdefault(frame.f_code, _Node(node))
            return trace_frame

        sys.settrace(trace_call)
        return trace_call
