"""A FastAPI service with sessions, a rate limit, a cache that is filled once, and jobs: `uvicorn service:app --port 3000`."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from typing import Annotated, Any

from fastapi import Cookie, Depends, FastAPI, HTTPException, Response

from kvstore_client import AsyncKvStore

SESSION = timedelta(minutes=30)

kv = AsyncKvStore.from_env()
logins = kv.limiter("login", limit=5, window=timedelta(minutes=1))
exports = kv.queue("exports")


async def report_of(name: str) -> dict[str, str]:
    async def compute() -> dict[str, str]:
        await asyncio.sleep(0.5)  # In place of a slow query.
        return {"for": name, "made": datetime.now().isoformat()}

    return await kv.cached(f"report:{name}", compute, ttl=timedelta(minutes=5))


async def export(name: str) -> None:
    await kv.put(f"export:{name}", await report_of(name), ttl=timedelta(days=1))


@asynccontextmanager
async def with_worker(_: FastAPI) -> AsyncIterator[None]:
    stop = asyncio.Event()
    worker = asyncio.create_task(exports.work(export, stop=stop))
    yield
    stop.set()
    await worker


app = FastAPI(lifespan=with_worker)


async def user(session: Annotated[str, Cookie()] = "") -> str:
    if not (entry := await kv.touch(f"session:{session[:64]}", SESSION)):
        raise HTTPException(401, "Log in first.")
    return str(entry.value)


@app.post("/login/{name}")
async def log_in(name: str, response: Response) -> None:
    if not (hit := await logins.hit(name)):
        raise HTTPException(429, "Too many tries.", {"Retry-After": str(int(hit.retry_after) + 1)})
    # A real service checks a password here.
    session = secrets.token_urlsafe()
    await kv.put(f"session:{session}", name, ttl=SESSION)
    response.set_cookie("session", session, httponly=True, samesite="strict")


@app.post("/logout", dependencies=[Depends(user)])
async def log_out(session: Annotated[str, Cookie()]) -> None:
    await kv.delete(f"session:{session}")


@app.get("/report")
async def report(name: Annotated[str, Depends(user)]) -> dict[str, str]:
    return await report_of(name)


@app.post("/exports", status_code=202)
async def begin_export(name: Annotated[str, Depends(user)]) -> str:
    return await exports.add(name)


@app.get("/exports")
async def read_export(name: Annotated[str, Depends(user)]) -> Any:
    if not (entry := await kv.get(f"export:{name}")):
        raise HTTPException(404, "There is no export yet.")
    return entry.value
