"""One turn at a time in Google ADK. Needs no API key: python adk_turns.py"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncGenerator

from google.adk import Agent, Runner
from google.adk.models import BaseLlm, LlmRequest, LlmResponse
from google.adk.sessions.sqlite_session_service import SqliteSessionService
from google.genai.types import ModelContent, UserContent
from scenario import compare, rf, scripted_reply


class Scripted(BaseLlm):
    async def generate_content_async(
        self, llm_request: LlmRequest, stream: bool = False
    ) -> AsyncGenerator[LlmResponse, None]:
        texts = [part.text for content in llm_request.contents for part in content.parts]
        yield LlmResponse(content=ModelContent(await asyncio.to_thread(scripted_reply, texts)))


# ADK exports no telemetry unless the program sets up an exporter.
folder = tempfile.TemporaryDirectory()
sessions = SqliteSessionService(f"{folder.name}/sessions.db")
runner = Runner(app_name="chat", agent=Agent(name="assistant", model=Scripted(model="none")), session_service=sessions)


async def answer(chat: str, text: str) -> str:
    run = runner.run_async(user_id="user", session_id=chat, new_message=UserContent(text))
    events = [event async for event in run]
    return events[-1].content.parts[0].text


async def answer_in_turn(chat: str, text: str) -> str:
    async with rf.asynchronous.lock(f"chats/{chat}"):
        return await answer(chat, text)


async def main() -> None:
    for chat in ("plain", "locked"):
        await sessions.create_session(app_name="chat", user_id="user", session_id=chat)
    await compare(answer, answer_in_turn)


with folder:
    asyncio.run(main())
