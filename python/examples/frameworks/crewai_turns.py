"""One turn at a time in a CrewAI flow. Needs no API key: python crewai_turns.py"""

# CrewAI reads its environment when it is imported.
# ruff: noqa: E402

from __future__ import annotations

import asyncio
import os
import tempfile
from functools import partial
from typing import Any

folder = tempfile.TemporaryDirectory()
os.environ.update(
    CREWAI_DISABLE_TELEMETRY="true",
    CREWAI_DISABLE_TRACKING="true",
    CREWAI_DISABLE_VERSION_CHECK="true",
    CREWAI_TRACING_ENABLED="false",
    CREWAI_STORAGE_DIR=folder.name,
    OTEL_SDK_DISABLED="true",
)

from crewai import Agent, BaseLLM, Crew, Task
from crewai.flow.flow import Flow, FlowState, start
from crewai.flow.persistence import SQLiteFlowPersistence, persist
from crewai_core.lock_store import set_lock_backend
from scenario import compare, rf, scripted_reply

set_lock_backend(lambda name, timeout: rf.lock(f"crewai/{name}", wait=timeout))


class Scripted(BaseLLM):
    def call(self, messages: Any, *args: Any, **kwargs: Any) -> str:
        return f"Final Answer: {scripted_reply(messages)}"


class History(FlowState):
    question: str = ""
    messages: list[str] = []


@persist(SQLiteFlowPersistence(f"{folder.name}/flows.db"))
class Chat(Flow[History]):
    suppress_flow_events: bool = True

    @start()
    def reply(self) -> str:
        self.state.messages.append(self.state.question)
        agent = Agent(role="assistant", goal="Reply", backstory="None", llm=Scripted(model="none"))
        task = Task(description="\n".join(self.state.messages), expected_output="A reply", agent=agent)
        self.state.messages.append(Crew(agents=[agent], tasks=[task]).kickoff().raw)
        return self.state.messages[-1]


def answer(chat: str, text: str) -> str:
    return Chat().kickoff(inputs={"id": chat, "question": text})


def answer_in_turn(chat: str, text: str) -> str:
    with rf.lock(f"chats/{chat}"):
        return answer(chat, text)


with folder:
    asyncio.run(compare(partial(asyncio.to_thread, answer), partial(asyncio.to_thread, answer_in_turn)))
